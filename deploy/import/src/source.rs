//! Reads from the source: a file, a server, or the masters of a Redis Cluster.

pub(crate) mod input;
pub(crate) mod layout;
pub(crate) mod oversized;
pub(crate) mod replica;
pub(crate) mod touched;
