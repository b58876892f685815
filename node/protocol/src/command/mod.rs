//! The command table and parsed client commands.
//!
//! `Spec` holds a command's static metadata: arity, key positions, where it executes, and its
//! cross-cluster semantics. `table` and `subcommands` are the only lists of commands; COMMAND, key
//! routing and the documentation are derived from them. `refused` lists the Redis commands that are
//! not supported. `Command` is a request whose name and arity have been validated.
//!
//! Commands are not executed here: the connection answers some (`server`), and groups the rest.
//!
//! `Id` gets no more variants, because programs may match on it. `MSETEX` has the `Id` of `MSETNX`,
//! and `XDELEX` and `XACKDEL` that of `XDEL`. `Spec::name` and `Spec::position` are unique.

mod access;
mod events;
mod glob;
mod keys;
mod markdown;
mod origin;
mod parse;
mod refused;
mod spec;
mod subcommands;
pub mod syntax;
mod table;
#[cfg(test)]
mod tests;

pub use access::KeyAccess;
pub use events::Events;
pub use glob::{glob_covers, glob_matches, glob_prefix, glob_steps};
pub use markdown::markdown;
pub use origin::BEYOND_REDIS;
pub use parse::{Command, CommandError};
pub use refused::{REDIS_COUNTED, REFUSED, Refused, refusal_of};
pub use spec::{Family, Flags, KeySpec, Place, Spec, Split};
pub(crate) use subcommands::SUBCOMMAND_DETAILS;
pub use subcommands::{
    SUBCOMMANDS, Subcommand, is_container, named_subcommand, subcommand, subcommands_of,
};
pub(crate) use table::ROWS;
pub use table::{Id, LaterId, TABLE, events_of, later_id, lookup};
