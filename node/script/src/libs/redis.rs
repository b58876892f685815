//! The `redis` library. Its [`Session`] is never locked while Lua runs.

use crate::convert::{ToLua, command_args};
use crate::digest::Digest;
use crate::host::{self, Host};
use crate::library::{Registry, registration};
use crate::limits::Stop;
use crate::native::{Call, Failure, Module, Native, Shared, field, number_of};
use bytes::Bytes;
use flotilla_protocol::resp::{Protocol, Reply};
use mlua::{Lua, Table, Value};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The Redis version that is reported to scripts.
pub const REDIS_VERSION: &str = "7.2.4";
const REDIS_VERSION_NUM: u32 = 0x07_02_04;

/// The longest message of `redis.log`. The rest is cut off.
const LOG_BYTES_MAX: usize = 4096;
/// The most messages that one sandbox logs in a second. The rest are dropped.
const LOGS_PER_SECOND_MAX: u32 = 100;

const CONSTANTS: [(&str, u32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", REDIS_VERSION_NUM),
];

/// The library's state.
#[derive(Default)]
pub(crate) struct Session {
    /// The protocol that `redis.setresp` chose.
    pub(crate) protocol: Protocol,
    /// Set while a library's own code runs.
    pub(crate) registry: Option<Registry>,
    /// When the current second of logging began, and its number of messages.
    logged: Option<(Instant, u32)>,
}

pub(super) fn open(
    lua: &Lua,
    shared: &Arc<Shared>,
    session: &Arc<Mutex<Session>>,
) -> mlua::Result<Table> {
    type Body = fn(&Call<'_>, &Mutex<Session>) -> Native<Value>;
    let module = Module::new(lua, shared)?;
    let stateful: [(_, Body); 5] = [
        ("call", |call, session| command(call, session, true)),
        ("pcall", |call, session| command(call, session, false)),
        ("setresp", setresp),
        ("log", log),
        ("register_function", register_function),
    ];
    for (name, body) in stateful {
        let session = Arc::clone(session);
        module.define(name, move |call| body(call, &session))?;
    }
    module.define("error_reply", |call| line_reply(call, "err", error_line))?;
    module.define("status_reply", |call| line_reply(call, "ok", <[u8]>::to_vec))?;
    module.define("acl_check_cmd", acl_check_cmd)?;
    module.define("sha1hex", sha1hex)?;
    module.define("set_repl", set_repl)?;
    // The log holds effects in any case, and there is no debugger.
    module.define("replicate_commands", |_| Ok(true))?;
    module.define("breakpoint", |_| Ok(false))?;
    module.define("debug", |_| Ok(()))?;
    for (name, value) in CONSTANTS {
        module.table.raw_set(name, value)?;
    }
    module.table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    Ok(module.table)
}

fn arguments(call: &Call<'_>) -> Native<Vec<Bytes>> {
    if call.args.is_empty() {
        return Err(Failure::reply("Please specify at least one argument for this redis lib call"));
    }
    command_args(&call.args)?.ok_or_else(|| {
        Failure::reply("Lua redis lib command arguments must be strings or integers")
    })
}

fn ask_host<T>(call: &Call<'_>, ask: impl FnOnce(&mut dyn Host) -> T) -> Native<T> {
    call.budget().check()?;
    let answer = call.budget().command(|| host::ask(ask));
    answer.ok_or_else(|| Failure::reply("a library can call commands only inside its functions"))
}

/// `redis.call` if it `raises` errors, else `redis.pcall`.
fn command(call: &Call<'_>, session: &Mutex<Session>, raises: bool) -> Native<Value> {
    let reply = match arguments(call) {
        Ok(args) => ask_host(call, |host| host.call(args))?.ok_or(Stop::Host)?,
        Err(Failure::Reply(line)) => Reply::error(line),
        Err(failure) => return Err(failure),
    };
    if raises && let Reply::Error(line) = &reply {
        return Err(Failure::Reply(line.to_vec()));
    }
    let protocol = session.lock().protocol;
    ToLua { lua: call.lua, budget: call.budget(), protocol }.value(&reply)
}

fn acl_check_cmd(call: &Call<'_>) -> Native<bool> {
    let args = arguments(call)?;
    let allowed = ask_host(call, |host| host.is_allowed(args))?;
    allowed.ok_or_else(|| Failure::reply("Invalid command passed to redis.acl_check_cmd()"))
}

fn setresp(call: &Call<'_>, session: &Mutex<Session>) -> Native<Value> {
    if call.args.len() != 1 {
        return Err(Failure::reply("redis.setresp() requires one argument."));
    }
    let protocol = match call.lua.coerce_number(call.value(0))?.map(|version| version as i64) {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err(Failure::reply("RESP version must be 2 or 3.")),
    };
    session.lock().protocol = protocol;
    Ok(Value::Nil)
}

/// Checks its argument and changes nothing: every replica gets every write.
fn set_repl(call: &Call<'_>) -> Native<()> {
    if call.args.len() != 1 {
        return Err(Failure::reply("redis.set_repl() requires two arguments."));
    }
    match number_of(&call.value(0)).unwrap_or(0.0) as i64 {
        0..=3 => Ok(()),
        _ => Err(Failure::reply(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn log(call: &Call<'_>, session: &Mutex<Session>) -> Native<Value> {
    if call.args.len() < 2 {
        return Err(Failure::reply("redis.log() requires two arguments or more."));
    }
    let Some(level) = call.lua.coerce_number(call.value(0))?.map(|level| level as i64) else {
        return Err(Failure::reply("First argument must be a number (log level)."));
    };
    if !(0..=3).contains(&level) {
        return Err(Failure::reply("Invalid debug level."));
    }
    let mut text = Vec::new();
    for value in call.args.iter().skip(1) {
        if let Some(word) = call.lua.coerce_string(value.clone())? {
            let space = &b" "[..usize::from(!text.is_empty())];
            let room = LOG_BYTES_MAX - text.len();
            text.extend(space.iter().chain(word.as_bytes().iter()).take(room));
        }
    }
    // Printed with escapes, so that a script cannot forge a line of the log.
    let text = String::from_utf8_lossy(&text);
    match level {
        0 | 1 if !tracing::enabled!(tracing::Level::DEBUG) => {}
        _ if !session.lock().may_log(Instant::now()) => {}
        0 | 1 => tracing::debug!(?text, "a script logged"),
        2 => tracing::info!(?text, "a script logged"),
        _ => tracing::warn!(?text, "a script logged"),
    }
    Ok(Value::Nil)
}

impl Session {
    fn may_log(&mut self, now: Instant) -> bool {
        self.logged.take_if(|(since, _)| now - *since >= Duration::from_secs(1));
        let (_, count) = self.logged.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        *count <= LOGS_PER_SECOND_MAX
    }
}

fn register_function(call: &Call<'_>, session: &Mutex<Session>) -> Native<Value> {
    let (info, callback) = registration(call)?;
    match &mut session.lock().registry {
        Some(registry) => registry.add(info, callback).map(|()| Value::Nil),
        None => Err(Failure::reply(
            "redis.register_function can only be called on FUNCTION LOAD command",
        )),
    }
}

fn sha1hex(call: &Call<'_>) -> Native<String> {
    if call.args.len() != 1 {
        return Err(Failure::reply("wrong number of arguments"));
    }
    let text = call.lua.coerce_string(call.value(0))?.map(|text| text.as_bytes());
    let text = text.as_deref().unwrap_or_default();
    call.budget().spend(text.len())?;
    Ok(Digest::of(text).to_string())
}

/// The table of `redis.error_reply` or `redis.status_reply`.
fn line_reply(call: &Call<'_>, name: &str, line: fn(&[u8]) -> Vec<u8>) -> Native<Value> {
    Ok(match (call.args.len(), call.value(0)) {
        (1, Value::String(text)) => field(call.lua, name, call.string(line(&text.as_bytes()))?)?,
        _ => field(call.lua, "err", "ERR wrong number or type of arguments")?,
    })
}

/// The first of several words is the error's code. A single word gets the code `ERR`.
fn error_line(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let end = text.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1);
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    [code, &text[..end]].concat()
}
