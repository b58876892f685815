//! The `FT.*` commands: secondary indexes on hash fields.
//!
//! The client's node parses a command into a [`Request`], sends [`Call`]s to the groups of the
//! namespace, and builds the reply from their answers ([`gather`]). Clients cannot send a call:
//! these commands are refused in transactions and scripts, and the router forwards none as it came.
//!
//! * Parsing: `schema` (`FT.CREATE`), `options` (`FT.SEARCH`), `query`, and `words` under them.
//! * In a group: `call`; `filter` binds a query to an index, `plan` chooses the lists to read,
//!   `cursor` reads them, and `execute` checks, counts and orders what they yield.
//!   `join` simplifies a filter, and `order` chooses lists that are already in the reply's order.
//!   `content` loads the fields of the page.
//! * `txn::secondary` maintains the index rows.

mod call;
mod content;
mod cursor;
mod execute;
mod filter;
#[cfg(any(test, feature = "lab"))]
pub mod fuzz;
pub mod gather;
mod hits;
mod join;
mod options;
mod order;
mod plan;
mod query;
mod schema;
mod sigma;
#[cfg(test)]
mod tests;
mod words;

pub use call::Call;
pub(crate) use call::dispatch;
pub use options::Search;

use bytes::Bytes;
use flotilla_model::index::Definition;
use flotilla_protocol::command::{Command, CommandError, Id};
use flotilla_protocol::resp::Reply;
use words::{error, quoted};

/// A client's command with valid syntax.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    /// `FT.CREATE`.
    Create(Definition),
    /// `FT.DROPINDEX`.
    Drop {
        /// The index.
        name: Bytes,
        /// Whether its hashes are deleted too.
        delete_hashes: bool,
    },
    /// `FT.INFO` of this index.
    Info(Bytes),
    /// `FT._LIST`.
    List,
    /// `FT.SEARCH`.
    Search(Box<Search>),
}

impl Request {
    /// Parses an `FT.*` command. The error is its reply.
    pub fn parse(command: &Command) -> Result<Request, Reply> {
        let dropping =
            |name: &Bytes, delete_hashes| Request::Drop { name: name.clone(), delete_hashes };
        match (command.spec.id, &command.args[1..]) {
            (Id::FtCreate, args) => schema::parse(args).map(Request::Create),
            (Id::FtSearch, args) => Search::parse(args).map(|it| Request::Search(Box::new(it))),
            (Id::FtDropIndex, [name]) => Ok(dropping(name, false)),
            // Older versions of redis-py send an empty word in place of DD.
            (Id::FtDropIndex, [name, word]) if word.is_empty() => Ok(dropping(name, false)),
            (Id::FtDropIndex, [name, word]) if word.eq_ignore_ascii_case(b"DD") => {
                Ok(dropping(name, true))
            }
            (Id::FtDropIndex, [_, word]) => {
                Err(error(format!("unknown argument {} of FT.DROPINDEX", quoted(word))))
            }
            (Id::FtInfo, [name]) => Ok(Request::Info(name.clone())),
            (Id::FtList, []) => Ok(Request::List),
            _ => Err(CommandError::arity(command.spec.name).reply()),
        }
    }

    /// The reply if the index does not exist. Client libraries match on these texts of Redis.
    pub fn unknown_index(&self) -> Reply {
        match self {
            Request::Search(search) => {
                let name = &search.index[..search.index.len().min(words::QUOTED_BYTES_MAX)];
                Reply::error(format!("No such index {}", name.escape_ascii()))
            }
            Request::Drop { .. } => Reply::error("Unknown Index name"),
            _ => Reply::error("Unknown index name"),
        }
    }
}
