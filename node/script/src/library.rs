//! Function libraries: what `redis.register_function` collects while a library's code runs.

use crate::native::{Call, Failure, Native};
use crate::shebang::{self, ScriptFlags};
use bytes::Bytes;
use mlua::{Function, Table, Value};
use std::collections::BTreeMap;

/// The most functions of one library.
const FUNCTIONS_MAX: usize = 1024;
/// The longest description of a function.
const DESCRIPTION_BYTES_MAX: usize = 4096;

/// What a library defines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    /// The name in its shebang.
    pub name: String,
    /// Its functions, ordered by name.
    pub functions: Vec<FunctionInfo>,
}

/// A registered function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FunctionInfo {
    /// Its name as registered. Calls ignore the case.
    pub name: String,
    /// The description, if one was given.
    pub description: Option<Bytes>,
    /// Its flags.
    pub flags: ScriptFlags,
}

/// The functions registered so far, by their names in lower case.
#[derive(Default)]
pub(crate) struct Registry(pub(crate) BTreeMap<String, (FunctionInfo, Function)>);

impl Registry {
    pub(crate) fn add(&mut self, info: FunctionInfo, callback: Function) -> Native<()> {
        if self.0.len() == FUNCTIONS_MAX {
            let line = format!("a library may have at most {FUNCTIONS_MAX} functions");
            return Err(Failure::reply(line));
        }
        let key = info.name.to_ascii_lowercase();
        if self.0.contains_key(&key) {
            return Err(Failure::reply("Function already exists in the library"));
        }
        self.0.insert(key, (info, callback));
        Ok(())
    }
}

/// Reads the arguments of `redis.register_function`.
pub(crate) fn registration(call: &Call<'_>) -> Native<(FunctionInfo, Function)> {
    let text = match (call.args.len(), call.value(0), call.value(1)) {
        (1, Value::Table(named), _) => return named_registration(&named),
        (1, ..) => {
            "calling redis.register_function with a single argument is only applicable to Lua \
             table (representing named arguments)."
        }
        (2, Value::String(name), Value::Function(callback)) => {
            let name = shebang::name(&name.as_bytes()).map_err(Failure::reply)?;
            let flags = ScriptFlags::default();
            return Ok((FunctionInfo { name, description: None, flags }, callback));
        }
        (2, Value::String(_), _) => "second argument to redis.register_function must be a function",
        (2, ..) => "first argument to redis.register_function must be a string",
        _ => "wrong number of arguments to redis.register_function",
    };
    Err(Failure::reply(text))
}

fn named_registration(named: &Table) -> Native<(FunctionInfo, Function)> {
    let (mut name, mut callback, mut description) = (None, None, None);
    let mut flags = ScriptFlags::default();
    let must_be = |argument: &str, what: &str| {
        Failure::reply(format!("{argument} given to redis.register_function must be {what}"))
    };
    for pair in named.pairs::<Value, Value>() {
        let (Value::String(key), value) = pair? else {
            let line = "named argument key given to redis.register_function is not a string";
            return Err(Failure::reply(line));
        };
        match (&key.as_bytes().to_ascii_lowercase()[..], value) {
            (b"function_name", Value::String(text)) => name = Some(text),
            (b"function_name", _) => return Err(must_be("function_name argument", "a string")),
            (b"description", Value::String(text))
                if text.as_bytes().len() <= DESCRIPTION_BYTES_MAX =>
            {
                description = Some(Bytes::copy_from_slice(&text.as_bytes()));
            }
            (b"description", _) => {
                let what = format!("a string of at most {DESCRIPTION_BYTES_MAX} bytes");
                return Err(must_be("description argument", &what));
            }
            (b"callback", Value::Function(function)) => callback = Some(function),
            (b"callback", _) => return Err(must_be("callback argument", "a function")),
            (b"flags", Value::Table(names)) => flags = flags_of(&names)?,
            (b"flags", _) => {
                return Err(Failure::reply(
                    "flags argument to redis.register_function must be a table representing \
                     function flags",
                ));
            }
            _ => return Err(Failure::reply("unknown argument given to redis.register_function")),
        }
    }
    let missing =
        |what| Failure::reply(format!("redis.register_function must get a {what} argument"));
    let name = name.ok_or_else(|| missing("function name"))?;
    let callback = callback.ok_or_else(|| missing("callback"))?;
    let name = shebang::name(&name.as_bytes()).map_err(Failure::reply)?;
    Ok((FunctionInfo { name, description, flags }, callback))
}

fn flags_of(names: &Table) -> Native<ScriptFlags> {
    names.sequence_values::<Value>().try_fold(ScriptFlags::default(), |flags, name| {
        let known = match name? {
            Value::String(name) => flags.with(&name.as_bytes().to_ascii_lowercase()),
            _ => None,
        };
        known.ok_or_else(|| Failure::reply("unknown flag given"))
    })
}
