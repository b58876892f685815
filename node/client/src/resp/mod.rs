//! The client's side of RESP2: encodes commands, and reads replies within [`ReplyLimits`].
//!
//! A malformed or oversized reply fails with `InvalidData`, and a truncated one with
//! `UnexpectedEof`. After any error, the caller must close the connection.

mod decode;
mod pipeline;
mod read;
#[cfg(test)]
mod tests;

pub use decode::ReplyLimits;
pub use pipeline::Pipeline;
pub use read::{bulk_length, copy_bulk, finish_reply, read_line, read_reply, read_reply_async};

use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// The elements of an array; none for any other reply.
pub fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

/// The bytes of a string; none for any other reply.
pub fn text(reply: &Reply) -> Bytes {
    if let Reply::Bulk(bytes) | Reply::Simple(bytes) = reply { bytes.clone() } else { Bytes::new() }
}

/// The value of a field in the reply of INFO.
pub fn info_field(info: &Reply, name: &str) -> Option<String> {
    let info = text(info);
    let info = String::from_utf8_lossy(&info);
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::to_owned)
}
