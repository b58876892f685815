//! The Redis wire protocol: parses requests and encodes replies. No other module reads or writes
//! RESP.
//!
//! * `RequestReader` parses commands incrementally from a growing buffer, within `Limits`.
//! * `Reply` is a command's result. `Reply::encode` is its only encoder, for both protocol
//!   versions, and `Reply::to_wire` serializes it between nodes.
//!
//! Command semantics (`command`) and sockets (`server`) are handled elsewhere.

mod double;
mod encode;
mod inline;
mod reader;
mod reply;
#[cfg(test)]
mod tests;

pub use double::format_double;
pub use encode::{encode_array_header, encode_map_header};
pub use inline::split as split_words;
pub use reader::{Limits, ProtocolError, RequestReader, UNAUTHENTICATED_REQUEST_MAX};
pub use reply::{COMMAND_REPLY_BYTES_MAX, Protocol, Reply};
