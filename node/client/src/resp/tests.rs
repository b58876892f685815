use super::*;
use bytes::BytesMut;
use flotilla_protocol::resp::Protocol;
use futures::FutureExt;
use proptest::prelude::*;
use std::io::{BufReader, ErrorKind};

const LIMITS: ReplyLimits =
    ReplyLimits { line_bytes: 64, bulk_bytes: 1 << 10, depth: 8, total_bytes: 1 << 20 };

/// Reads with both readers, which must agree. The blocking one gets a byte at a time.
fn read(bytes: &[u8], limits: ReplyLimits) -> Result<Reply, ErrorKind> {
    let blocking = read_reply(&mut BufReader::with_capacity(1, bytes), limits);
    let asynchronous = read_reply_async(&mut &bytes[..], limits).now_or_never().unwrap();
    let blocking = blocking.map_err(|error| error.kind());
    assert_eq!(blocking, asynchronous.map_err(|error| error.kind()));
    blocking
}

fn replies() -> impl Strategy<Value = Reply> {
    let scalar = prop_oneof![
        "[ -~]{0,20}".prop_map(|line| Reply::Simple(line.into())),
        "[ -~]{0,20}".prop_map(|line| Reply::Error(line.into())),
        any::<i64>().prop_map(Reply::Int),
        any::<Vec<u8>>().prop_map(|bytes| Reply::Bulk(bytes.into())),
        Just(Reply::Null),
        Just(Reply::NullArray),
    ];
    scalar.prop_recursive(4, 32, 4, |item| prop::collection::vec(item, 0..4).prop_map(Reply::Array))
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn an_encoded_command_is_read_back_and_a_part_of_it_is_not(
        args in prop::collection::vec(any::<Vec<u8>>().prop_map(Bytes::from), 1..6),
        cut: prop::sample::Index,
    ) {
        let mut pipeline = Pipeline::default();
        pipeline.push_with(&[], &args);
        let bytes = pipeline.bytes();
        prop_assert_eq!(read(bytes, LIMITS), Ok(Reply::bulks(args)));
        prop_assert!(read(&bytes[..cut.index(bytes.len())], LIMITS).is_err());
    }

    #[test]
    fn a_reply_is_read_exactly_to_its_end(reply in replies(), cut: prop::sample::Index) {
        let mut bytes = BytesMut::new();
        reply.encode(Protocol::Resp2, &mut bytes);
        let part = &bytes[..cut.index(bytes.len())];
        prop_assert_eq!(read(part, LIMITS), Err(ErrorKind::UnexpectedEof));
        prop_assert_eq!(read(&bytes, LIMITS), Ok(reply.clone()));

        bytes.extend_from_slice(b"+next");
        let mut input = &bytes[..];
        let line = read_line(&mut input, LIMITS).unwrap();
        prop_assert_eq!(finish_reply(&mut input, &line, LIMITS).unwrap(), reply);
        prop_assert_eq!(input, b"+next");
    }

    #[test]
    fn both_readers_agree_on_garbage(text in "([-+:$*x]-?[0-3]{0,2}\r?\n?){0,12}") {
        let _ = read(text.as_bytes(), LIMITS);
    }
}

#[test]
fn oversized_replies_are_refused_before_memory_is_taken() {
    let deep = "*1\r\n".repeat(LIMITS.depth + 1);
    let wide = format!("*9000000000\r\n{}", ":1\r\n".repeat(LIMITS.total_bytes / 8));
    for reply in ["$9000000000\r\n", &deep, &wide, &"+".repeat(70_000)] {
        assert_eq!(read(reply.as_bytes(), LIMITS), Err(ErrorKind::InvalidData), "{reply:.20}");
    }
}

#[test]
fn limits_are_exact_and_line_breaks_are_checked() {
    let limits = ReplyLimits::scalar(5, 3);
    assert_eq!(read(b"+OK\r\n", limits), Ok(Reply::Simple("OK".into())));
    assert_eq!(read(b"$3\r\nabc\r\n", limits), Ok(Reply::Bulk("abc".into())));
    for reply in ["+OK!\r\n", "$4\r\n", "*0\r\n", "+OK\n", "$1\r\nabc", "\r\n", ":x\r\n"] {
        assert_eq!(read(reply.as_bytes(), limits), Err(ErrorKind::InvalidData), "{reply:?}");
    }
}

#[test]
fn a_bulk_string_can_be_streamed_after_a_keepalive() {
    let (mut input, mut out) = (&b"\n$3\r\nabc\r\n"[..], Vec::new());
    assert!(read_line(&mut input, LIMITS).unwrap().is_empty());
    assert_eq!(bulk_length(&read_line(&mut input, LIMITS).unwrap()), Some(3));
    copy_bulk(&mut input, 3, &mut out).unwrap();
    assert!(out == b"abc" && input.is_empty());
    assert!(copy_bulk(&mut &b"ab"[..], 3, &mut out).is_err());
}

#[test]
fn a_login_names_the_user_only_if_there_is_one() {
    assert_eq!(Pipeline::login(None, b"p").bytes(), b"*2\r\n$4\r\nAUTH\r\n$1\r\np\r\n");
    let with_user = Pipeline::login(Some(b"u"), b"p");
    assert_eq!(with_user.bytes(), Pipeline::of(&[b"AUTH", b"u", b"p"]).bytes());
}
