//! The Lua sandbox in which scripts and functions run.
//!
//! The sandbox knows nothing of rows or groups: a script's commands go to a [`Host`]. Invariants:
//! * A call ends within its limit of CPU time, plus that of one Lua instruction or host command.
//! * All heaps of a process share one budget. A call waits for it no longer than its time limit.
//! * A broken limit is a [`Stop`], which no script can catch. The host discards the call's effects.
//! * A call leaves nothing behind that a later call can read. Globals and libraries are read-only,
//!   and a function's library is executed again for every call.
//! * No Rust function calls code of the script, and no parser recurses without a small bound, so
//!   Lua's own limit of 200 nested C calls bounds the native stack.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod control;
mod digest;
mod host;
mod limits;
mod pool;
mod shebang;

mod native;

mod compile;
mod convert;
mod heap;
mod library;

mod libs;

mod sandbox;

#[cfg(any(test, feature = "lab"))]
pub mod fuzz;
#[cfg(test)]
mod tests;

pub use compile::check_script;
pub use control::{CallKind, Control, TimeLimit};
pub use digest::Digest;
pub use heap::after_large_call;
pub use host::Host;
pub use library::{FunctionInfo, Library};
pub use libs::REDIS_VERSION;
pub use limits::Stop;
pub use sandbox::{Invocation, Sandbox};
pub use shebang::{ScriptFlags, is_read_only_script};
