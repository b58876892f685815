//! Access control lists: users, their rules in the syntax of `ACL SETUSER`, and the check of a
//! command against them. No I/O.
//!
//! Invariants:
//! * A user's [`User::rules`], applied to a new user, give the same user. They are the stored form,
//!   and name commands rather than table positions, so every release reads them alike.
//! * Only the SHA-256 hash of a password is kept.
//! * A command is allowed only if a single selector allows it with all its keys and channels.
//!
//! Not here: where users are stored, and which user a connection has (`users` and `server` in the
//! node crate).

mod catalog;
mod denied;
#[cfg(feature = "lab")]
pub mod fuzz;
mod key_access;
mod later_commands;
mod password;
mod rights;
mod rule_error;
mod selector;
#[cfg(test)]
mod tests;
mod user;

pub use crate::command::KeyAccess;
pub use catalog::{CATEGORIES, commands_in};
pub use denied::Denied;
pub use key_access::key_accesses;
pub use password::PasswordHash;
pub use rights::{Rights, namespace_named};
pub use rule_error::RuleError;
pub use selector::Selector;
pub use user::{DEFAULT_USER, User, user_name};
