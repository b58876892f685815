//! A blocking, pipelined connection to a Redis port.

mod connection;
mod endpoint;
mod error;

pub use connection::{Connection, Profile, REPLY_LIMITS, REPLY_TIMEOUT, is_transient};
pub use endpoint::{Endpoint, SilenceCheck};
pub use error::{Error, Result, shown};
