//! One Lua state with its compiled scripts, and the calls into it.
//!
//! There is no `os`, `io`, `debug` or `require`, and `loadstring` takes only text. Numbers that are
//! out of range convert as in Redis on x86-64. These differ from Redis:
//! * `tostring` of a table or function shows a serial number instead of an address.
//! * `stop`, `restart`, `setpause` and `setstepmul` of `collectgarbage` do nothing.
//! * `bad argument #N` counts the string itself in calls such as `text:find(...)`.
//! * `next` finds nothing in `_G` or a library; `pairs` does.

use crate::compile::{Compiler, load_error};
use crate::control::{CallKind, Control, TimeLimit};
use crate::convert::{ToReply, strings};
use crate::digest::Digest;
use crate::heap::{Charging, Heap};
use crate::host::{Host, with_host};
use crate::library::{Library, Registry};
use crate::libs;
use crate::libs::redis::Session;
use crate::limits::{LOAD_TIME_MAX, MEMORY_BYTES_MAX, Stop};
use crate::native::{
    Call, Failure, Module, Native, PRELUDE_NAME, Shared, caught, position, root_cause, type_name,
};
use crate::pool::{POOL, Pool};
use crate::shebang::{self, ScriptFlags};
use bytes::Bytes;
use flotilla_protocol::resp::{Protocol, Reply};
use mlua::{Error, Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The text of the compiled chunks that a sandbox keeps. Beyond it, all of them are dropped.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// What a chunk counts for in addition to its text.
const CHUNK_OVERHEAD_BYTES: usize = 1024;
/// A call is followed by a full collection if it leaves a larger heap than this, plus
/// [`HEAP_PER_TEXT_BYTE`] for the compiled chunks.
const IDLE_HEAP_BYTES_MAX: usize = 1 << 20;
const HEAP_PER_TEXT_BYTE: usize = 6;
/// The longest error message of a script. The rest is cut off.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// The input of one call.
#[derive(Debug, Clone, Copy)]
pub struct Invocation<'a> {
    /// The declared keys.
    pub keys: &'a [Bytes],
    /// The other arguments.
    pub args: &'a [Bytes],
    /// The seed of `math.random`.
    pub seed: u64,
    /// The CPU time that the call may take, not counting its slowest command.
    pub time_max: Duration,
}

struct Chunk {
    function: RegistryKey,
    flags: Option<ScriptFlags>,
}

/// An error that a script did not catch.
struct Uncaught {
    /// The error line, with its code.
    line: Vec<u8>,
    position: Option<(String, usize)>,
}

/// A Lua state. After a [`Stop`] it should be dropped, which frees its memory for other calls.
pub struct Sandbox {
    lua: Lua,
    control: Arc<Control>,
    shared: Arc<Shared>,
    session: Arc<Mutex<Session>>,
    uncaught: Arc<Mutex<Option<Uncaught>>>,
    compiler: Compiler,
    /// The read-only globals of all scripts.
    environment: Table,
    /// The prelude's entry points.
    enter_script: Function,
    enter_function: Function,
    chunks: HashMap<Digest, Chunk>,
    chunk_bytes: usize,
    may_be_kept: bool,
    /// After `lua`, so that the memory is free when it goes back to the pool.
    heap: Arc<Heap>,
}

impl Sandbox {
    /// Starts a Lua state. The error is the reply.
    pub fn new(control: Arc<Control>) -> Result<Sandbox, Reply> {
        Sandbox::start(control, &POOL).map_err(|error| load_error("cannot start Lua", error.into()))
    }

    pub(crate) fn start(control: Arc<Control>, pool: &'static Pool) -> mlua::Result<Sandbox> {
        let standard = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(standard, LuaOptions::default())?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let (shared, session, uncaught) = (Shared::new(), Arc::default(), Arc::default());
        let compiler = Compiler::new(&lua)?;
        let environment = lua.create_table()?;
        let libraries = libs::open(&lua, &shared, &session)?;
        let support = support(&lua, &shared, &uncaught, &compiler, &environment)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(PRELUDE_NAME);
        let (enter_script, enter_function) = prelude.call((&environment, libraries, support))?;
        Ok(Sandbox {
            heap: Heap::new(&lua, &shared, pool),
            lua,
            control,
            shared,
            session,
            uncaught,
            compiler,
            environment,
            enter_script,
            enter_function,
            chunks: HashMap::new(),
            chunk_bytes: 0,
            may_be_kept: true,
        })
    }

    /// Whether the node's budget has room for this state between calls. If not, it must be dropped
    /// unless a call follows at once, because other calls may be waiting for its memory.
    pub fn may_be_kept(&self) -> bool {
        self.may_be_kept
    }

    /// How long the last call or load has waited for memory.
    pub fn waited(&self) -> Duration {
        self.shared.budget.waited()
    }

    /// Whether the script or library with this digest is compiled.
    pub fn has(&self, digest: &Digest) -> bool {
        self.chunks.contains_key(digest)
    }

    /// The flags of a compiled script, if it has a shebang.
    pub fn flags(&self, digest: &Digest) -> Option<ScriptFlags> {
        self.chunks.get(digest)?.flags
    }

    /// Compiles a script. The error is the reply.
    pub fn load_script(&mut self, digest: Digest, body: &[u8]) -> Result<(), Reply> {
        let _charging = self.begin_load();
        let compiled = self.compiler.script(&self.lua, &self.shared.budget, body);
        let loaded = compiled.and_then(|(function, flags)| {
            let kept = self.keep(digest, body.len(), &function, flags);
            kept.map_err(|error| {
                let failure = self.shared.budget.stopped().map_or(error.into(), Failure::Stop);
                load_error("Error compiling script", failure)
            })
        });
        self.tidy();
        loaded
    }

    /// Compiles a library and executes it, to learn its functions. The error is the reply.
    pub fn load_library(&mut self, text: &[u8]) -> Result<Library, Reply> {
        let _charging = self.begin_load();
        let library = self.try_library(text);
        self.tidy();
        library
    }

    fn try_library(&mut self, text: &[u8]) -> Result<Library, Reply> {
        let (name, code) =
            shebang::library(text).map_err(|line| Reply::error(format!("ERR {line}")))?;
        let shared = self.shared.clone();
        let not_compiled = |failure| {
            let failure = shared.budget.stopped().map_or(failure, Failure::Stop);
            load_error("Error compiling function", failure)
        };
        let chunk = self.compiler.compile(&self.lua, &self.shared.budget, "@user_function", code);
        let chunk = chunk.map_err(not_compiled)?;
        let kept = self.keep(Digest::of(text), text.len(), &chunk, None);
        kept.map_err(|error| not_compiled(error.into()))?;
        let registry = self.register(&chunk).map_err(|failure| {
            let stop = self.shared.budget.stopped();
            load_error("Error registering functions", stop.map_or(failure, Failure::Stop))
        })?;
        if registry.0.is_empty() {
            return Err(Reply::error("ERR No functions registered"));
        }
        Ok(Library { name, functions: registry.0.into_values().map(|(info, _)| info).collect() })
    }

    fn keep(
        &mut self,
        digest: Digest,
        text_bytes: usize,
        function: &Function,
        flags: Option<ScriptFlags>,
    ) -> mlua::Result<()> {
        function.set_environment(self.environment.clone())?;
        let bytes = text_bytes + CHUNK_OVERHEAD_BYTES;
        if self.chunk_bytes + bytes > CACHE_BYTES_MAX {
            self.chunks.clear();
            self.chunk_bytes = 0;
            self.lua.expire_registry_values();
        }
        let function = self.lua.create_registry_value(function)?;
        if self.chunks.insert(digest, Chunk { function, flags }).is_none() {
            self.chunk_bytes += bytes;
        }
        Ok(())
    }

    /// Runs a compiled script. An error of the script is a reply, and its earlier commands count.
    pub fn run_script(
        &mut self,
        digest: &Digest,
        invocation: Invocation<'_>,
        host: &mut dyn Host,
    ) -> Result<Reply, Stop> {
        let _charging = self.begin(invocation.seed, invocation.time_max);
        self.shared.budget.supervise(self.control.clone(), CallKind::Script);
        let result = self
            .chunk(digest)
            .and_then(|script| self.invoke(&self.enter_script, &script, invocation, host));
        self.finish(result, digest)
    }

    /// Runs a function of a compiled library, as [`Sandbox::run_script`] does a script.
    pub fn run_function(
        &mut self,
        library: &Digest,
        name: &str,
        invocation: Invocation<'_>,
        host: &mut dyn Host,
    ) -> Result<Reply, Stop> {
        // With the seed that it was loaded with, the library registers the same functions.
        let _charging = self.begin(0, invocation.time_max);
        self.shared.budget.supervise(self.control.clone(), CallKind::Function);
        let result = self.chunk(library).and_then(|chunk| {
            let registered = self.register(&chunk)?.0.remove(&name.to_ascii_lowercase());
            let (_, function) = registered.ok_or_else(|| Failure::reply("Function not found"))?;
            libs::random::seed(&self.shared, invocation.seed);
            self.invoke(&self.enter_function, &function, invocation, host)
        });
        self.finish(result, &name)
    }

    fn chunk(&self, digest: &Digest) -> Native<Function> {
        let chunk = self.chunks.get(digest).ok_or("the script is not compiled")?;
        Ok(self.lua.registry_value(&chunk.function)?)
    }

    /// A load cannot be killed, so it never waits for memory longer than a call does by default.
    fn begin_load(&self) -> Charging {
        let charging = self.begin(0, LOAD_TIME_MAX);
        self.shared.budget.limit_wait(self.control.time_limit.duration().min(TimeLimit::DEFAULT));
        charging
    }

    fn begin(&self, seed: u64, time_max: Duration) -> Charging {
        if self.shared.budget.stopped().is_some() {
            // The last call may have been refused memory. This fails only if it did in `start`.
            let _ = self.lua.set_memory_limit(MEMORY_BYTES_MAX);
        }
        self.shared.budget.restart(time_max);
        self.shared.call.fetch_add(1, Relaxed);
        libs::random::seed(&self.shared, seed);
        self.session.lock().protocol = Protocol::Resp2;
        *self.uncaught.lock() = None;
        self.heap.charge()
    }

    /// Executes a library's code.
    fn register(&self, chunk: &Function) -> Native<Registry> {
        self.session.lock().registry = Some(Registry::default());
        let executed = self.enter(&self.enter_function, chunk, None);
        let registry = self.session.lock().registry.take();
        executed.map(|_| registry.unwrap_or_default())
    }

    fn invoke(
        &self,
        entry: &Function,
        function: &Function,
        invocation: Invocation<'_>,
        host: &mut dyn Host,
    ) -> Native<Reply> {
        let (lua, budget) = (&self.lua, &self.shared.budget);
        let input =
            (strings(lua, budget, invocation.keys)?, strings(lua, budget, invocation.args)?);
        let value = with_host(host, || self.enter(entry, function, Some(input)))?;
        let protocol = self.session.lock().protocol;
        ToReply::convert(budget, protocol, &value)
    }

    fn enter(
        &self,
        entry: &Function,
        function: &Function,
        input: Option<(Table, Table)>,
    ) -> Native<Value> {
        self.shared.pace(&self.lua)?;
        let (keys, args) = input.unzip();
        let (returned, value): (bool, Value) = entry.call((function, keys, args))?;
        self.shared.budget.stopped().map_or(Ok(()), Err)?;
        if returned {
            return Ok(value);
        }
        if let Some(uncaught) = &*self.uncaught.lock() {
            return Err(Failure::Reply(uncaught.line.clone()));
        }
        // Lua calls no handler when it is out of memory, and gives up on one that has no stack.
        caught(&self.lua, &self.shared.budget, value)?;
        Err(Stop::Recursion.into())
    }

    fn finish(&mut self, result: Native<Reply>, name: &dyn Display) -> Result<Reply, Stop> {
        self.shared.budget.end_supervision();
        let reply = match self.shared.budget.stopped().map_or(result, |stop| Err(stop.into())) {
            Ok(reply) => reply,
            Err(Failure::Stop(stop)) => {
                // The host may only have postponed the call.
                if stop == Stop::Host {
                    self.tidy();
                }
                return Err(stop);
            }
            Err(Failure::Lua(error)) => match root_cause(&error) {
                Error::MemoryError(_) => return Err(Stop::Memory),
                other => Reply::error(format!("ERR {other}")),
            },
            Err(Failure::Message(message)) => Reply::error(format!("ERR {message}")),
            Err(Failure::Reply(line)) => {
                let place = match self.uncaught.lock().take().and_then(|error| error.position) {
                    Some((chunk, number)) => format!(" script: {name}, on @{chunk}:{number}."),
                    None => format!(" script: {name}"),
                };
                Reply::error([&line[..], place.as_bytes()].concat())
            }
        };
        self.tidy();
        Ok(reply)
    }

    /// Keeps the garbage of one call from counting against the next one, or against other heaps.
    fn tidy(&mut self) {
        let used = self.lua.used_memory();
        self.may_be_kept = used <= IDLE_HEAP_BYTES_MAX + HEAP_PER_TEXT_BYTE * self.chunk_bytes
            && self.heap.rest(used);
        if !self.may_be_kept {
            if let Err(error) = self.lua.gc_collect() {
                tracing::warn!(%error, "cannot collect the garbage of a script");
            }
            self.may_be_kept = self.heap.rest(self.lua.used_memory());
        }
    }
}

/// The native functions that only the prelude calls.
fn support(
    lua: &Lua,
    shared: &Arc<Shared>,
    uncaught: &Arc<Mutex<Option<Uncaught>>>,
    compiler: &Compiler,
    environment: &Table,
) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    module.define("caught", |call| caught(call.lua, call.budget(), call.value(0)))?;
    module.define("is_stopped", |call| Ok(call.budget().stopped().is_some()))?;
    module.define("check_time", |call| Ok(call.budget().check()?))?;
    module.define("check_overflow", |call| match is_overflow(&call.value(0)) {
        true => Err(Stop::Recursion.into()),
        false => Ok(()),
    })?;
    // Every native function adapts the hook when it returns.
    module.define("pace", |_| Ok(()))?;
    module.define("rearm", |call| Ok(call.shared.rearm(call.lua)?))?;
    let uncaught = Arc::clone(uncaught);
    module.define("report", move |call| {
        // A handler that raises an error would be called again.
        match error_line(call) {
            Ok(line) => *uncaught.lock() = Some(Uncaught { line, position: position(call.lua) }),
            Err(Failure::Stop(stop)) => _ = call.budget().stop(stop),
            Err(_) => _ = call.budget().stop(Stop::Memory),
        }
        Ok(())
    })?;
    let (compiler, environment) = (compiler.clone(), environment.clone());
    module.define("loadstring", move |call| {
        let code = call.bytes(0)?;
        let name = call.bytes(if call.is_absent(1) { 0 } else { 1 })?;
        let name = String::from_utf8_lossy(&name[..name.len().min(128)]).into_owned();
        match compiler.compile(call.lua, call.budget(), &name, &code) {
            Ok(function) => {
                function.set_environment(environment.clone())?;
                Ok((Some(function), None))
            }
            Err(Failure::Message(message)) => Ok((None, Some(message))),
            Err(failure) => Err(failure),
        }
    })?;
    Ok(module.table)
}

fn is_overflow(error: &Value) -> bool {
    matches!(error, Value::String(text) if text.as_bytes().ends_with(b"stack overflow"))
}

/// The error line for the value that a script raised.
fn error_line(call: &Call<'_>) -> Native<Vec<u8>> {
    let error = caught(call.lua, call.budget(), call.value(0))?;
    // A script may raise the same words itself, but then the raising function is `error`.
    let is_explicit = || {
        let raiser = call.lua.inspect_stack(1, |frame| frame.function());
        let standard = call.lua.globals().raw_get::<Function>("error").ok();
        raiser.is_some() && raiser == standard
    };
    if is_overflow(&error) && !is_explicit() {
        return Err(Stop::Recursion.into());
    }
    let (code, text): (&[u8], _) = match &error {
        Value::Table(table) => match table.raw_get("err")? {
            Value::String(line) => (b"", line),
            _ => return Ok(b"ERR unknown error".to_vec()),
        },
        Value::Boolean(truth) => return Ok(format!("ERR {truth}").into_bytes()),
        other => match call.lua.coerce_string(other.clone())? {
            Some(text) => (b"ERR ", text),
            None => return Ok(format!("ERR {}", type_name(other)).into_bytes()),
        },
    };
    let text = text.as_bytes();
    Ok([code, &text[..text.len().min(ERROR_BYTES_MAX)]].concat())
}
