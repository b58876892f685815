//! Where the commands of a script go.
//!
//! The `redis` library's functions live as long as the sandbox, but the host is borrowed for one
//! call. They find it in a scoped thread-local, which costs less than a new Lua function each time.

use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use scoped_tls_hkt::scoped_thread_local;

/// Executes the commands of a script.
pub trait Host {
    /// Executes a command. An error of the command is a reply; `None` ends the call with
    /// [`Stop::Host`](crate::Stop::Host).
    fn call(&mut self, args: Vec<Bytes>) -> Option<Reply>;

    /// Whether the caller's rights allow a command, for `redis.acl_check_cmd`. `None` if there is
    /// no such command.
    fn is_allowed(&mut self, args: Vec<Bytes>) -> Option<bool>;
}

scoped_thread_local!(static mut HOST: for<'a> &'a mut dyn Host);

/// Runs a script or a function, whose commands go to `host`.
pub(crate) fn with_host<T>(host: &mut dyn Host, run: impl FnOnce() -> T) -> T {
    HOST.set(host, run)
}

/// Calls the host of the running script. `None` if no script or function runs.
pub(crate) fn ask<T>(question: impl FnOnce(&mut dyn Host) -> T) -> Option<T> {
    HOST.is_set().then(|| HOST.with(|host| question(host)))
}
