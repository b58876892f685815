//! Compiles Lua text within the time limit.
//!
//! Lua's compiler takes quadratic time on some inputs, and no hook runs inside it. A long text is
//! therefore fed to it in pieces, with a look at the clock before each one.

use crate::control::TimeLimit;
use crate::heap::Heap;
use crate::limits::{Budget, LOAD_TIME_MAX, MEMORY_BYTES_MAX, Stop};
use crate::native::{Failure, Native, OUT_OF_MEMORY, Shared, root_cause};
use crate::pool::POOL;
use crate::shebang::{self, ScriptFlags};
use flotilla_protocol::resp::Reply;
use mlua::{Error, Function, Lua, LuaOptions, StdLib, Value};

const PIECE_BYTES: usize = 1024;
/// The first byte of precompiled code, which Lua 5.1 would execute without checking it.
const BYTECODE_MARK: u8 = 0x1B;

/// Lua's compiler.
#[derive(Clone)]
pub(crate) struct Compiler {
    load: Function,
}

impl Compiler {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Compiler> {
        Ok(Compiler { load: lua.globals().raw_get("load")? })
    }

    /// Compiles `code`. A syntax error is a [`Failure::Message`]. The caller must set the
    /// function's environment before it runs.
    pub(crate) fn compile(
        &self,
        lua: &Lua,
        budget: &Budget,
        name: &str,
        code: &[u8],
    ) -> Native<Function> {
        if code.first() == Some(&BYTECODE_MARK) {
            return Err("precompiled chunks are not accepted".into());
        }
        let mut pieces = code.chunks(PIECE_BYTES);
        let (function, message): (Option<Function>, Value) = lua.scope(|scope| {
            let reader = scope.create_function_mut(|lua, ()| {
                let piece = pieces.next().filter(|_| budget.check().is_ok());
                piece.map(|piece| lua.create_string(piece)).transpose()
            })?;
            // A NUL would cut the name short.
            self.load.call((reader, name.replace('\0', " ")))
        })?;
        budget.check()?;
        match (function, message) {
            (Some(function), _) => Ok(function),
            (None, Value::String(text)) if *text.as_bytes() != *OUT_OF_MEMORY => {
                Err(text.to_string_lossy().into())
            }
            (None, _) => Err(Stop::Memory.into()),
        }
    }

    /// Compiles the body of a script, and reads its shebang.
    pub(crate) fn script(
        &self,
        lua: &Lua,
        budget: &Budget,
        body: &[u8],
    ) -> Result<(Function, Option<ScriptFlags>), Reply> {
        let (flags, code) =
            shebang::script(body).map_err(|line| Reply::error(format!("ERR {line}")))?;
        match self.compile(lua, budget, "@user_script", code) {
            Ok(function) => Ok((function, flags)),
            Err(failure) => {
                let failure = budget.stopped().map_or(failure, Failure::Stop);
                Err(load_error("Error compiling script (new function)", failure))
            }
        }
    }
}

/// The reply when a script or a library cannot be loaded.
pub(crate) fn load_error(context: &str, failure: Failure) -> Reply {
    let why = match failure {
        Failure::Stop(stop @ Stop::MemoryWait) => return stop.reply(LOAD_TIME_MAX),
        Failure::Message(message) => message,
        Failure::Reply(line) => String::from_utf8_lossy(&line).into_owned(),
        Failure::Stop(stop) => stop.reason(LOAD_TIME_MAX),
        Failure::Lua(error) => match root_cause(&error) {
            Error::MemoryError(_) => Stop::Memory.reason(LOAD_TIME_MAX),
            other => other.to_string(),
        },
    };
    Reply::error(format!("ERR {context}: {why}"))
}

/// Checks that a script compiles, without running it. The error is the reply.
pub fn check_script(body: &[u8]) -> Result<(), Reply> {
    let start = || -> mlua::Result<(Lua, Compiler)> {
        let lua = Lua::new_with(StdLib::NONE, LuaOptions::default())?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let compiler = Compiler::new(&lua)?;
        Ok((lua, compiler))
    };
    let (lua, compiler) = start().map_err(|error| load_error("cannot start Lua", error.into()))?;
    let shared = Shared::new();
    shared.budget.limit_wait(TimeLimit::DEFAULT);
    let _charging = Heap::new(&lua, &shared, &POOL).charge();
    let checked = compiler.script(&lua, &shared.budget, body).map(drop);
    drop(lua); // before its memory goes back to the pool
    checked
}
