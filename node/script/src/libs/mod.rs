//! The libraries that are written in Rust. Parsers are kept apart from their Lua bindings.
//!
//! The instruction hook does not run inside C functions. Pattern matching, `string.rep` and the
//! four extra libraries are therefore written here, and check the clock themselves.

mod bit;
mod cjson;
mod cmsgpack;
pub(crate) mod json;
pub(crate) mod msgpack;
pub(crate) mod pattern;
pub(crate) mod random;
pub(crate) mod redis;
mod strings;
pub(crate) mod structs;
pub(crate) mod tree;

pub use redis::REDIS_VERSION;

use crate::native::Shared;
use mlua::{Lua, Table};
use parking_lot::Mutex;
use std::sync::Arc;

/// The most values that a function returns. It is about Redis' limit.
const RESULTS_MAX: usize = 8000;

/// All libraries by name, for the prelude.
pub(crate) fn open(
    lua: &Lua,
    shared: &Arc<Shared>,
    session: &Arc<Mutex<redis::Session>>,
) -> mlua::Result<Table> {
    lua.create_table_from([
        ("bit", bit::open(lua, shared)?),
        ("cjson", cjson::open(lua, shared)?),
        ("cmsgpack", cmsgpack::open(lua, shared)?),
        ("matcher", strings::open(lua, shared)?),
        ("random", random::open(lua, shared)?),
        ("redis", redis::open(lua, shared, session)?),
        ("struct", structs::open(lua, shared)?),
    ])
}
