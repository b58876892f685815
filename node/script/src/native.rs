//! Rust functions that Lua calls: their arguments, their errors, and the instruction hook.
//!
//! `mlua` raises a Rust error as a userdata. The prelude passes every caught error through
//! [`caught`], so a script sees a string or an `{err = ...}` table, as in Redis.

use crate::limits::{Budget, LOAD_TIME_MAX, Stop};
use mlua::{
    BorrowedBytes, Error, HookTriggers, IntoLuaMulti, Lua, MultiValue, Table, Value, VmState,
};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

/// The chunk name of the prelude.
pub(crate) const PRELUDE_NAME: &str = "=sandbox";
/// Lua's message when an allocation fails.
pub(crate) const OUT_OF_MEMORY: &[u8] = b"not enough memory";

/// The most instructions between two runs of the hook.
const HOOK_INTERVAL_MAX: usize = 256;
/// One instruction can process the whole heap: it may compare two strings, or call `string.upper`.
/// The hook's interval times the heap's size stays below this, so the hook runs every few tenths of
/// a second at the least.
const BYTES_PER_HOOK_MAX: usize = 96 << 20;
/// How many stack frames are searched for the script's position.
const FRAMES_MAX: usize = 32;

/// The state that all native functions of one sandbox share.
pub(crate) struct Shared {
    pub(crate) budget: Budget,
    /// Counts the calls. A library resets its settings when this changes.
    pub(crate) call: AtomicU64,
    /// The state of `math.random`.
    pub(crate) random: AtomicU64,
    /// Whether this call has used `math.randomseed`.
    pub(crate) is_seeded_by_script: AtomicBool,
    hook_interval: AtomicU32,
}

impl Shared {
    pub(crate) fn new() -> Arc<Shared> {
        let budget = Budget::new(LOAD_TIME_MAX);
        Arc::new(Shared {
            budget,
            call: 0.into(),
            random: 0.into(),
            is_seeded_by_script: false.into(),
            hook_interval: 0.into(),
        })
    }

    /// Adapts the hook's interval to the size of the heap. It must be called whenever the heap may
    /// have grown a lot: after each native function, and after each cycle of the collector.
    pub(crate) fn pace(self: &Arc<Self>, lua: &Lua) -> mlua::Result<()> {
        let interval = hook_interval(lua);
        match interval == self.hook_interval.load(Relaxed) {
            true => Ok(()),
            false => self.set_hook(lua, interval),
        }
    }

    /// Sets the hook of the running coroutine, which has an interval of its own.
    pub(crate) fn rearm(self: &Arc<Self>, lua: &Lua) -> mlua::Result<()> {
        self.set_hook(lua, hook_interval(lua))
    }

    fn set_hook(self: &Arc<Self>, lua: &Lua, interval: u32) -> mlua::Result<()> {
        // Setting a hook restarts its count, which must not postpone the check for ever.
        let interval = if self.budget.check().is_ok() { interval } else { 1 };
        self.hook_interval.store(interval, Relaxed);
        let shared = Arc::clone(self);
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(interval), move |lua, _| {
            shared.budget.check().map_err(|_| stopped())?;
            shared.pace(lua).map(|()| VmState::Continue)
        })
    }
}

fn hook_interval(lua: &Lua) -> u32 {
    let interval = BYTES_PER_HOOK_MAX / lua.used_memory().max(1);
    1 << interval.clamp(1, HOOK_INTERVAL_MAX).ilog2()
}

fn stopped() -> Error {
    Error::runtime("the script was stopped")
}

/// Why a native function failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Raised as a string, after the script's position.
    Message(String),
    /// An error line with its code, raised as an `{err = ...}` table.
    Reply(Vec<u8>),
    /// A broken limit.
    Stop(Stop),
    /// An error of Lua itself.
    Lua(Error),
}

impl Failure {
    /// An error reply with the code `ERR`.
    pub(crate) fn reply(text: impl fmt::Display) -> Failure {
        Failure::Reply(format!("ERR {text}").into_bytes())
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Failure {
        Failure::Message(message)
    }
}

impl From<&str> for Failure {
    fn from(message: &str) -> Failure {
        Failure::Message(message.to_owned())
    }
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Failure {
        Failure::Stop(stop)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Lua(error)
    }
}

/// The result of a native function.
pub(crate) type Native<T> = Result<T, Failure>;

#[derive(Debug)]
struct ReplyError(Vec<u8>);

impl fmt::Display for ReplyError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        String::from_utf8_lossy(&self.0).fmt(out)
    }
}

impl std::error::Error for ReplyError {}

/// A call of a native function.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) args: MultiValue,
    name: &'static str,
}

impl Call<'_> {
    pub(crate) fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    /// An argument, counted from 0. A missing one is nil.
    pub(crate) fn value(&self, index: usize) -> Value {
        self.args.get(index).cloned().unwrap_or_default()
    }

    pub(crate) fn is_absent(&self, index: usize) -> bool {
        self.args.get(index).is_none_or(Value::is_nil)
    }

    /// A string, or a number as a string.
    pub(crate) fn bytes(&self, index: usize) -> Native<BorrowedBytes> {
        let text = self.lua.coerce_string(self.value(index))?;
        let bytes = text.ok_or_else(|| self.expected(index, "string"))?.as_bytes();
        Ok(bytes)
    }

    /// A number, or a string as a number.
    pub(crate) fn number(&self, index: usize) -> Native<f64> {
        let number = match self.args.get(index).and_then(number_of) {
            Some(number) => Some(number),
            None => {
                self.budget().check()?; // reading a long string takes time
                self.lua.coerce_number(self.value(index))?
            }
        };
        number.ok_or_else(|| self.expected(index, "number"))
    }

    /// A number without its fraction, or `default` if it is nil.
    pub(crate) fn integer_or(&self, index: usize, default: i64) -> Native<i64> {
        if self.is_absent(index) { Ok(default) } else { Ok(self.number(index)? as i64) }
    }

    /// A Lua string.
    pub(crate) fn string(&self, bytes: impl AsRef<[u8]>) -> Native<Value> {
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    /// The error for a bad argument.
    pub(crate) fn bad(&self, index: usize, why: impl fmt::Display) -> Failure {
        format!("bad argument #{} to '{}' ({why})", index + 1, self.name).into()
    }

    fn expected(&self, index: usize, wanted: &str) -> Failure {
        let got = self.args.get(index).map_or("no value", type_name);
        self.bad(index, format_args!("{wanted} expected, got {got}"))
    }
}

/// The value of a number. `mlua` presents a whole number as an integer.
pub(crate) fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// What Lua's `type` returns.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// A table that is being filled with native functions.
pub(crate) struct Module<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) table: Table,
}

impl<'a> Module<'a> {
    pub(crate) fn new(lua: &'a Lua, shared: &'a Arc<Shared>) -> mlua::Result<Module<'a>> {
        Ok(Module { lua, shared, table: lua.create_table()? })
    }

    /// Adds a function.
    pub(crate) fn define<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        body: impl Fn(&Call<'_>) -> Native<R> + Send + 'static,
    ) -> mlua::Result<()> {
        let shared = Arc::clone(self.shared);
        let function = self.lua.create_function(move |lua, args: MultiValue| {
            let result = body(&Call { lua, shared: &shared, args, name });
            shared.pace(lua)?;
            result.map_err(|failure| raise(lua, &shared.budget, failure))
        })?;
        self.table.raw_set(name, function)
    }
}

fn raise(lua: &Lua, budget: &Budget, failure: Failure) -> Error {
    match failure {
        Failure::Message(message) => Error::RuntimeError(caller_prefix(lua) + &message),
        Failure::Reply(line) => Error::external(ReplyError(line)),
        Failure::Stop(stop) => {
            budget.stop(stop);
            stopped()
        }
        Failure::Lua(error) => error,
    }
}

/// The name and the current line of a stack frame's chunk, if it has them.
fn frame(lua: &Lua, level: usize) -> Option<(String, Option<usize>)> {
    lua.inspect_stack(level, |frame| {
        (frame.source().short_src.unwrap_or_default().into_owned(), frame.current_line())
    })
}

/// `chunk:line: ` of the code that called the running native function, directly or through the
/// prelude. It is empty if the caller is a C function such as `pcall`.
fn caller_prefix(lua: &Lua) -> String {
    let mut frames = (1..FRAMES_MAX).map_while(|level| frame(lua, level));
    match frames.find(|(chunk, _)| *chunk != PRELUDE_NAME[1..]) {
        Some((chunk, Some(line))) => format!("{chunk}:{line}: "),
        _ => String::new(),
    }
}

/// The chunk and the line of the innermost code that is not part of the sandbox.
pub(crate) fn position(lua: &Lua) -> Option<(String, usize)> {
    let frames = (1..FRAMES_MAX).map_while(|level| frame(lua, level));
    let mut outside = frames.filter(|(chunk, _)| *chunk != PRELUDE_NAME[1..]);
    outside.find_map(|(chunk, line)| Some((chunk, line?)))
}

/// The innermost cause of an error.
pub(crate) fn root_cause(mut error: &Error) -> &Error {
    while let Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    error
}

/// Turns a raised value into what a script may see. Fails if the error is a broken limit.
pub(crate) fn caught(lua: &Lua, budget: &Budget, error: Value) -> Native<Value> {
    budget.stopped().map_or(Ok(()), Err)?;
    let text = match &error {
        Value::Error(error) => match root_cause(error) {
            Error::MemoryError(_) => return Err(Stop::Memory.into()),
            Error::RuntimeError(message) => message.clone().into_bytes(),
            Error::StackError => b"too many arguments or results".to_vec(),
            other => match other.downcast_ref::<ReplyError>() {
                Some(ReplyError(line)) => return Ok(field(lua, "err", lua.create_string(line)?)?),
                None => other.to_string().into_bytes(),
            },
        },
        Value::String(text) if *text.as_bytes() == *OUT_OF_MEMORY => {
            return Err(Stop::Memory.into());
        }
        Value::String(text) => match without_prelude_position(&text.as_bytes()) {
            Some(message) => {
                let prefix = position(lua).map(|(chunk, line)| format!("{chunk}:{line}: "));
                [prefix.unwrap_or_default().as_bytes(), message].concat()
            }
            None => return Ok(error.clone()),
        },
        _ => return Ok(error),
    };
    Ok(Value::String(lua.create_string(text)?))
}

fn without_prelude_position(message: &[u8]) -> Option<&[u8]> {
    let rest = message.strip_prefix(&PRELUDE_NAME.as_bytes()[1..])?.strip_prefix(b":")?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].strip_prefix(b": ")
}

/// A table with one field.
pub(crate) fn field(lua: &Lua, name: &str, value: impl mlua::IntoLua) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}
