//! PING, HELLO, AUTH, SELECT, CLIENT, READONLY, QUIT, RESET.

use super::super::backend::ClientPort;
use super::super::session::{DEFAULT_NAMESPACE, Session, Silence};
use super::{error_about, integer, kill, needs_cluster_port, replication, syntax_error};
use crate::server::blocked::Ended;
use bytes::Bytes;
use flotilla_protocol::command::CommandError;
use flotilla_protocol::resp::{Protocol, Reply};

/// The length limit of a client name or library name.
const NAME_BYTES_MAX: usize = 256;

const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

pub(super) fn ping(args: &[Bytes]) -> Reply {
    match args {
        [_] => Reply::status("PONG"),
        [_, message] => Reply::Bulk(message.clone()),
        _ => CommandError::arity("ping").reply(),
    }
}

pub(super) fn quit(session: &mut Session) -> Reply {
    session.closing = true;
    Reply::Ok
}

pub(super) fn reset(session: &mut Session) -> Reply {
    session.reset();
    Reply::status("RESET")
}

pub(super) fn readonly(session: &mut Session, readonly: bool) -> Reply {
    if let Err(reply) = needs_cluster_port(session) {
        return reply;
    }
    session.readonly = readonly;
    session.record.update(|state| state.readonly = readonly);
    Reply::Ok
}

pub(super) fn auth(session: &mut Session, args: &[Bytes]) -> Reply {
    let (user, password) = match args {
        [_, _] if session.default_is_nopass() => {
            return Reply::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        [_, password] => (&b"default"[..], password),
        [_, user, password] => (&user[..], password),
        _ => return syntax_error(),
    };
    session.authenticate(user, password).err().unwrap_or(Reply::Ok)
}

/// The arguments of HELLO.
#[derive(Default)]
struct Hello<'a> {
    protocol: Option<Protocol>,
    auth: Option<(&'a Bytes, &'a Bytes)>,
    name: Option<&'a Bytes>,
}

impl<'a> Hello<'a> {
    fn parse(args: &'a [Bytes]) -> Result<Hello<'a>, Reply> {
        let mut hello = Hello::default();
        let Some(version) = args.get(1) else { return Ok(hello) };
        hello.protocol = Some(match integer(version) {
            None => {
                let line = "ERR Protocol version is not an integer or out of range";
                return Err(Reply::error(line));
            }
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
        });
        let mut rest = &args[2..];
        while let [option, more @ ..] = rest {
            rest = match more {
                [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                    hello.auth = Some((user, password));
                    rest
                }
                [name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                    hello.name = Some(name);
                    rest
                }
                _ => {
                    return Err(error_about("ERR Syntax error in HELLO option '", option, "'"));
                }
            };
        }
        Ok(hello)
    }
}

pub(super) fn hello(session: &mut Session, args: &[Bytes]) -> Reply {
    let hello = match Hello::parse(args) {
        Ok(hello) => hello,
        Err(reply) => return reply,
    };
    if let Some((user, password)) = hello.auth
        && let Err(reply) = session.authenticate(user, password)
    {
        return reply;
    }
    if !session.authenticated {
        return Reply::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        );
    }
    if let Some(name) = hello.name {
        if !is_name(name) {
            return Reply::error(BAD_NAME);
        }
        session.record.update(|state| state.name = owned(name));
    }
    if let Some(protocol) = hello.protocol {
        session.protocol = protocol;
        session.record.update(|state| state.protocol = protocol);
    }
    about(session)
}

/// The reply to HELLO.
fn about(session: &Session) -> Reply {
    let version = if session.protocol == Protocol::Resp3 { 3 } else { 2 };
    let mode = super::info::mode(session);
    let role = if replication::is_replica(session) { "replica" } else { "master" };
    let fields = [
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(session.shared.redis_version().to_owned())),
        ("proto", Reply::Int(version)),
        ("id", Reply::Int(session.record.id as i64)),
        ("mode", Reply::bulk(mode)),
        ("role", Reply::bulk(role)),
        ("modules", Reply::Array(vec![])),
    ];
    let fields = fields.into_iter().filter(|(name, _)| *name != "role" || !session.is_sentinel());
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).collect())
}

/// SELECT takes a namespace name. 0 means the default namespace, and a number that names no
/// namespace gets Redis' usual error.
pub(super) fn select(session: &mut Session, args: &[Bytes]) -> Reply {
    let given = &args[1];
    let account = session.login.account().clone();
    let name = crate::server::login::selected_by(&account.user, given);
    let Ok(name) = std::str::from_utf8(name) else {
        return Reply::error("ERR a namespace name may contain only a-z A-Z 0-9 . _ -");
    };
    // Many clients ignore a failed SELECT and go on in database 0. Before the first namespace
    // exists it therefore succeeds, and the commands after it report whether the database exists.
    let backend = &session.shared.backend;
    let may_exist =
        flotilla_topology::database::database_number(name).is_some() && session.awaits_namespaces();
    if name != DEFAULT_NAMESPACE && !may_exist && backend.namespace(name).is_none() {
        if integer(given).is_some() && session.client_port == ClientPort::Cluster {
            return Reply::error("ERR SELECT is not allowed in cluster mode");
        }
        if integer(given).is_some() {
            return Reply::error("ERR DB index is out of range");
        }
        return session.no_namespace(name);
    }
    if let Err(refusal) = session.check_routing(name) {
        return refusal;
    }
    session.earlier_namespaces.insert(session.namespace.clone());
    session.written.leave(&session.namespace);
    session.namespace = name.to_owned();
    session.record.update(|state| state.namespace = name.to_owned());
    Reply::Ok
}

pub(super) fn client(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    match name {
        "id" => Reply::Int(session.record.id as i64),
        "getname" => {
            let name = session.record.state().name;
            if name.is_empty() { Reply::Null } else { Reply::Bulk(name) }
        }
        "caching" => super::pubsub::caching(session, &args[2]),
        "getredir" => super::pubsub::redirect(session),
        "tracking" => Reply::error("ERR CLIENT TRACKING cannot be part of a transaction"),
        "trackinginfo" => super::pubsub::tracking_info(session),
        "setname" => set_name(session, &args[2]),
        "setinfo" => set_info(session, &args[2], &args[3]),
        "info" => {
            let line = [session.record.line(), b"\n".to_vec()].concat();
            Reply::Verbatim(Bytes::from(line))
        }
        "list" => list(session, &args[2..]),
        "reply" => reply(session, &args[2]),
        "unblock" => unblock(session, args),
        "kill" => kill::kill(session, args),
        "pause" => kill::pause(session, args),
        "unpause" => {
            session.shared.pause.lift();
            Reply::Ok
        }
        "no-touch" => no_touch(session, &args[2]),
        // Nothing is ever evicted here.
        "no-evict" => match args[2].to_ascii_lowercase().as_slice() {
            b"on" | b"off" => Reply::Ok,
            _ => syntax_error(),
        },
        _ => unreachable!("client|{name} is in the table"),
    }
}

/// No access times are kept, so this only changes the flag in CLIENT LIST.
fn no_touch(session: &Session, mode: &Bytes) -> Reply {
    let on = mode.eq_ignore_ascii_case(b"on");
    if !on && !mode.eq_ignore_ascii_case(b"off") {
        return syntax_error();
    }
    session.record.update(|state| state.no_touch = on);
    Reply::Ok
}

fn is_name(name: &[u8]) -> bool {
    name.len() <= NAME_BYTES_MAX && name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// Copies the bytes, because a slice would keep the whole input buffer alive.
fn owned(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn set_name(session: &Session, name: &Bytes) -> Reply {
    if !is_name(name) {
        return Reply::error(BAD_NAME);
    }
    session.record.update(|state| state.name = owned(name));
    Reply::Ok
}

fn set_info(session: &Session, option: &Bytes, value: &Bytes) -> Reply {
    let lower = option.to_ascii_lowercase();
    let lib_name = lower == b"lib-name";
    if !lib_name && lower != b"lib-ver" {
        return error_about("ERR Unrecognized option '", option, "'");
    }
    if !is_name(value) {
        let option = if lib_name { "lib-name" } else { "lib-ver" };
        let line = format!("ERR {option} cannot contain spaces, newlines or special characters.");
        return Reply::error(line);
    }
    session.record.update(|state| match lib_name {
        true => state.lib_name = owned(value),
        false => state.lib_ver = owned(value),
    });
    Reply::Ok
}

fn reply(session: &mut Session, mode: &Bytes) -> Reply {
    session.silence = match mode.to_ascii_lowercase().as_slice() {
        b"on" => Silence::Off,
        b"off" => Silence::On,
        b"skip" if session.silence == Silence::On => Silence::On,
        b"skip" => Silence::Next,
        _ => return syntax_error(),
    };
    Reply::Ok
}

/// CLIENT UNBLOCK. Returns 1 even if the blocked client is being served concurrently.
fn unblock(session: &Session, args: &[Bytes]) -> Reply {
    let ended = match args {
        [_, _, _] => Ended::TimedOut,
        [_, _, _, reason] if reason.eq_ignore_ascii_case(b"timeout") => Ended::TimedOut,
        [_, _, _, reason] if reason.eq_ignore_ascii_case(b"error") => Ended::Unblocked,
        [_, _, _, _] => {
            return Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        }
        _ => return super::wrong_subcommand_arity(args),
    };
    let Some(id) = integer(&args[2]) else {
        return Reply::error("ERR value is not an integer or out of range");
    };
    let record = u64::try_from(id).ok().and_then(|id| session.shared.clients.find(id));
    Reply::Int(i64::from(record.is_some_and(|record| record.end_wait(ended))))
}

fn list(session: &Session, filter: &[Bytes]) -> Reply {
    let mut records = session.shared.clients.all();
    match filter {
        [] => {}
        [option, kind] if option.eq_ignore_ascii_case(b"type") => match kill::client_kind(kind) {
            Ok(kind) => records.retain(|record| record.kind() == kind),
            Err(reply) => return reply,
        },
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids: Option<Vec<i64>> = ids.iter().map(|id| integer(id)).collect();
            let Some(ids) = ids else { return Reply::error("ERR Invalid client ID") };
            records.retain(|record| ids.contains(&(record.id as i64)));
        }
        _ => return syntax_error(),
    }
    let mut text = Vec::new();
    for record in records {
        text.extend_from_slice(&record.line());
        text.push(b'\n');
    }
    Reply::Verbatim(Bytes::from(text))
}
