//! The fuzz target for the replies of Redis servers.

use crate::resp::{ReplyLimits, read_reply, read_reply_async};
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use futures::FutureExt;

/// Low enough for mutations to reach each limit.
const LIMITS: ReplyLimits =
    ReplyLimits { line_bytes: 64, bulk_bytes: 256, depth: 3, total_bytes: 1024 };

/// All targets of this crate.
pub fn targets() -> Vec<Target> {
    let replies = ["*3\r\n$1\r\n0\r\n*2\r\n:-1\r\n$-1\r\n+OK\r\n", "-ERR no\r\n", "$2\r\nab\r\n"];
    vec![Target::of_bytes("client-reply", replies.map(Bytes::from).into(), read)]
}

fn read(bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let reply = read_reply(&mut &bytes[..], LIMITS).ok();
    let asynchronous = read_reply_async(&mut &bytes[..], LIMITS).now_or_never();
    assert_eq!(reply, asynchronous.and_then(Result::ok), "the two readers disagree");
    reply.map(|_| bytes.clone()).ok_or(DecodeError { expected: "a RESP2 reply", offset: 0 })
}

#[cfg(test)]
mod tests {
    #[test]
    fn mutated_replies_are_refused_or_read_consistently() {
        let run = flotilla_base::fuzz::Fuzzer::new(super::targets())
            .and_then(|fuzzer| fuzzer.run(1, 0..20_000));
        assert_eq!(run.err(), None);
    }
}
