//! The commands that a connection answers itself, as Redis 7 does. One file per topic.

pub(super) mod acl;
pub(super) mod cluster;
mod commands;
pub(super) mod config;
mod connection;
mod info;
mod kill;
mod latency;
mod memory;
pub(super) mod password;
pub(super) mod process;
mod pubsub;
pub(super) mod regions;
pub(super) mod replication;
mod sentinel;
pub(super) mod sentinel_port;
mod sentinel_replies;
pub(super) mod slot_keys;
mod slowlog;

pub(super) use pubsub::{change_subscriptions, subscription_change};

use super::backend::ClientPort;
use super::session::Session;
use bytes::Bytes;
use flotilla_protocol::command::{
    Command, CommandError, Family, Id, Place, is_container, named_subcommand, subcommand,
    subcommands_of,
};
use flotilla_protocol::resp::Reply;

/// Whether the connection answers a command itself. For container commands that groups execute, it
/// still answers HELP and invalid subcommands.
pub(super) fn answers(command: &Command) -> bool {
    match command.spec.id {
        Id::Flotilla if regions::is_one(command) => true,
        Id::Flotilla | Id::Object | Id::Xgroup | Id::Xinfo => {
            subcommand(command.spec.id, &command.args).map_or(true, |sub| sub.name() == "help")
        }
        Id::Memory => {
            subcommand(Id::Memory, &command.args).map_or(true, |sub| sub.name() != "usage")
        }
        _ => command.spec.place == Place::Connection,
    }
}

/// Executes a command for which [`answers`] holds.
pub(super) fn execute(session: &mut Session, command: &Command) -> Reply {
    let args = &command.args;
    match command.spec.id {
        Id::Sentinel if session.is_sentinel() => sentinel_replies::sentinel(session, command),
        Id::Role if session.is_sentinel() => sentinel_replies::role(session),
        Id::Info if session.is_sentinel() => info::of_sentinel(session, command),
        Id::Ping => connection::ping(args),
        Id::Echo => Reply::Bulk(args[1].clone()),
        Id::Hello => connection::hello(session, args),
        Id::Auth => connection::auth(session, args),
        Id::Select => connection::select(session, args),
        Id::Readonly => connection::readonly(session, true),
        Id::Readwrite => connection::readonly(session, false),
        Id::Unwatch => session.transaction.unwatch(),
        Id::Quit => connection::quit(session),
        Id::Reset => connection::reset(session),
        Id::Info => info::info(session, args),
        Id::Time => time(),
        Id::Acl => container(session, command, acl::acl),
        Id::Asking => needs_cluster_port(session).err().unwrap_or(Reply::Ok),
        Id::Role => replication::role(session),
        Id::Sentinel => container(session, command, sentinel::sentinel),
        Id::Save => Reply::Ok,
        Id::BgSave => replication::background_save(args),
        Id::LastSave => Reply::Int(replication::last_save() as i64),
        Id::Lolwut => info::lolwut(args),
        Id::Slowlog => container(session, command, slowlog::slowlog),
        Id::Latency => container(session, command, latency::latency),
        Id::Memory => container(session, command, memory::memory),
        Id::Module => container(session, command, |_, _, _| Reply::Array(Vec::new())),
        Id::PubSub => container(session, command, pubsub::pubsub),
        id if command.spec.family == Family::PubSub => pubsub::in_transaction(session, id, command),
        Id::Client => container(session, command, connection::client),
        Id::Config => container(session, command, config::config),
        Id::Cluster => container(session, command, cluster::cluster),
        Id::Flotilla | Id::Object | Id::Xgroup | Id::Xinfo => {
            container(session, command, |_, name, _| {
                unreachable!("{name} of such a command is answered by groups")
            })
        }
        Id::Command if args.len() == 1 => commands::all(session),
        Id::Command => container(session, command, commands::command),
        _ => unreachable!("{} is not answered by connections", command.spec.name),
    }
}

fn time() -> Reply {
    let ms = flotilla_base::clock::wall_ms();
    let micros = ms % 1000 * 1000;
    Reply::bulks([ms / 1000, micros].map(|number| number.to_string()))
}

type Answerer = fn(&mut Session, &str, &[Bytes]) -> Reply;

/// Finds the subcommand; `answer` gets its name and all arguments.
fn container(session: &mut Session, command: &Command, answer: Answerer) -> Reply {
    match subcommand(command.spec.id, &command.args) {
        Ok(sub) if sub.name() == "help" => help(command),
        Ok(sub) => answer(session, sub.name(), &command.args),
        Err(error) => CommandError::reply(&error),
    }
}

/// The name that CLIENT LIST shows, with the subcommand.
pub(super) fn display_name(command: &Command) -> &'static str {
    let spec = command.spec;
    let name = command.args.get(1).filter(|_| is_container(spec.id));
    let sub = name.and_then(|name| named_subcommand(spec.id, name));
    sub.map_or(spec.name, |sub| sub.full_name)
}

pub(super) fn help(command: &Command) -> Reply {
    let name = command.spec.name.to_ascii_uppercase();
    let first = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let rows = subcommands_of(command.spec.id)
        .flat_map(|sub| [sub.name().to_ascii_uppercase(), format!("    {}", sub.summary)]);
    let lines = std::iter::once(first).chain(rows);
    Reply::Array(lines.map(|line| Reply::Simple(Bytes::from(line))).collect())
}

/// Refuses cluster commands on the plain port, so that clients do not auto-detect cluster mode.
fn needs_cluster_port(session: &Session) -> Result<(), Reply> {
    match session.client_port {
        ClientPort::Cluster => Ok(()),
        ClientPort::Plain => Err(Reply::error("ERR This instance has cluster support disabled")),
    }
}

/// An error that quotes a client's bytes, which need not be UTF-8.
fn error_about(before: &str, given: &[u8], after: &str) -> Reply {
    Reply::error([before.as_bytes(), given, after.as_bytes()].concat())
}

fn syntax_error() -> Reply {
    Reply::error("ERR syntax error")
}

/// A decimal integer as Redis reads it.
fn integer(arg: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(arg).ok()?;
    let plain = text.strip_prefix('-').unwrap_or(text);
    let canonical = plain == "0" && !text.starts_with('-')
        || plain.starts_with(|c: char| ('1'..='9').contains(&c));
    if canonical { text.parse().ok() } else { None }
}

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

/// Parses a timeout in milliseconds, capped at a century so that no clock overflows.
fn timeout(arg: &[u8]) -> Result<std::time::Duration, Reply> {
    const CENTURY_MS: i64 = 100 * 365 * 86_400_000;
    match integer(arg) {
        Some(ms @ 0..) => Ok(std::time::Duration::from_millis(ms.min(CENTURY_MS) as u64)),
        Some(_) => Err(Reply::error("ERR timeout is negative")),
        None => Err(Reply::error("ERR timeout is not an integer or out of range")),
    }
}

/// Redis' error for surplus arguments that a subcommand's arity allows.
fn wrong_subcommand_arity(args: &[Bytes]) -> Reply {
    let container = String::from_utf8_lossy(&args[0]).to_ascii_uppercase();
    let before = "ERR unknown subcommand or wrong number of arguments for '";
    error_about(before, &args[1], &format!("'. Try {container} HELP."))
}
