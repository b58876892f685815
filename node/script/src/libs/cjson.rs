//! The `cjson` library. Its settings last until the end of the call.
//!
//! `cjson.encode` always writes a table with a key from 2^31 up as an object. Redis can drop that
//! key if there are also small ones.

use super::json;
use super::tree::Builder;
use crate::heap::append;
use crate::limits::VALUE_WORK;
use crate::native::{Call, Failure, Module, Native, Shared, number_of, type_name};
use mlua::{Function, Lua, MultiValue, Table, Value};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The deepest nesting, whatever the settings say. Each level takes two of `mlua`'s 8500 handles.
const DEPTH_MAX: i64 = 2000;
const INT_MAX: i64 = i32::MAX as i64;

#[derive(Clone, Copy)]
enum Setting {
    SparseConvert,
    SparseRatio,
    SparseSafe,
    EncodeDepth,
    DecodeDepth,
    Precision,
    KeepBuffer,
    /// 0: refuse them, 1: write them, 2: write `null`.
    EncodeInvalid,
    DecodeInvalid,
}

/// The value of each [`Setting`].
#[derive(Clone, Copy)]
struct Settings([i64; 9]);

impl Settings {
    const DEFAULT: Settings = Settings([0, 2, 10, 1000, 1000, 14, 1, 0, 1]);

    fn get(&self, setting: Setting) -> i64 {
        self.0[setting as usize]
    }
}

/// The values that a setting takes.
#[derive(Clone, Copy)]
enum Domain {
    Range(i64, i64),
    /// A boolean, or one of these words. The first two stand for false and true.
    Words(&'static [&'static str]),
}

const SWITCH: Domain = Domain::Words(&["off", "on"]);

/// The functions that read and change settings, with one setting for each argument.
const OPTIONS: [(&str, &[(Setting, Domain)]); 7] = [
    (
        "encode_sparse_array",
        &[
            (Setting::SparseConvert, SWITCH),
            (Setting::SparseRatio, Domain::Range(0, INT_MAX)),
            (Setting::SparseSafe, Domain::Range(0, INT_MAX)),
        ],
    ),
    ("encode_max_depth", &[(Setting::EncodeDepth, Domain::Range(1, INT_MAX))]),
    ("decode_max_depth", &[(Setting::DecodeDepth, Domain::Range(1, INT_MAX))]),
    ("encode_number_precision", &[(Setting::Precision, Domain::Range(1, 14))]),
    ("encode_keep_buffer", &[(Setting::KeepBuffer, SWITCH)]),
    ("encode_invalid_numbers", &[(Setting::EncodeInvalid, Domain::Words(&["off", "on", "null"]))]),
    ("decode_invalid_numbers", &[(Setting::DecodeInvalid, SWITCH)]),
];

/// The settings of one instance of the library, and the call that made them.
struct Instance(Mutex<(u64, Settings)>);

impl Instance {
    fn settings(&self, call: &Call<'_>) -> Settings {
        let (made_in, settings) = *self.0.lock();
        if made_in == call.shared.call.load(Relaxed) { settings } else { Settings::DEFAULT }
    }
}

pub(super) fn open(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    let instance = Arc::new(Instance(Mutex::new((0, Settings::DEFAULT))));
    for (name, options) in OPTIONS {
        let instance = Arc::clone(&instance);
        module.define(name, move |call| configure(call, &instance, options))?;
    }
    let decoder = Arc::clone(&instance);
    module.define("decode", move |call| decode(call, decoder.settings(call)))?;
    module.define("encode", move |call| {
        if call.args.len() != 1 {
            return Err(call.bad(0, "expected 1 argument"));
        }
        let (settings, next) = (instance.settings(call), call.lua.globals().raw_get("next")?);
        let encoder = Encoder { call, settings, next, out: Vec::new(), open: Vec::new() };
        call.string(encoder.encode(call.value(0))?)
    })?;
    module.define("new", |call| Ok(open(call.lua, call.shared)?))?;
    module.table.raw_set("null", Value::NULL)?;
    module.table.raw_set("_NAME", "cjson")?;
    module.table.raw_set("_VERSION", "2.1.0")?;
    Ok(module.table)
}

fn configure(
    call: &Call<'_>,
    instance: &Instance,
    options: &[(Setting, Domain)],
) -> Native<MultiValue> {
    if call.args.len() > options.len() {
        return Err(call.bad(options.len(), "found too many arguments"));
    }
    let (mut settings, mut values) = (instance.settings(call), MultiValue::new());
    for (index, (setting, domain)) in options.iter().enumerate() {
        let value = &mut settings.0[*setting as usize];
        match (*domain, call.value(index)) {
            (_, Value::Nil) => {}
            (Domain::Words(_), Value::Boolean(truth)) => *value = i64::from(truth),
            (Domain::Words(words), _) => {
                let given = call.bytes(index)?;
                let known = words.iter().position(|word| *word.as_bytes() == *given);
                *value = known.ok_or_else(|| call.bad(index, "invalid option"))? as i64;
            }
            (Domain::Range(low, high), _) => {
                *value = call.number(index)? as i64;
                if !(low..=high).contains(value) {
                    let why = format!("expected integer between {low} and {high}");
                    return Err(call.bad(index, why));
                }
            }
        }
        values.push_back(match domain {
            Domain::Range(..) => Value::Number(*value as f64),
            Domain::Words(_) if *value < 2 => Value::Boolean(*value == 1),
            Domain::Words(words) => call.string(words[*value as usize])?,
        });
    }
    *instance.0.lock() = (call.shared.call.load(Relaxed), settings);
    Ok(values)
}

fn decode(call: &Call<'_>, settings: Settings) -> Native<Value> {
    if call.args.len() != 1 {
        return Err(call.bad(0, "expected 1 argument"));
    }
    let depth_max = settings.get(Setting::DecodeDepth).min(DEPTH_MAX) as usize;
    let is_strict = settings.get(Setting::DecodeInvalid) == 0;
    let mut builder = Builder::new(call, Value::NULL);
    json::parse(&call.bytes(0)?, depth_max, is_strict, &mut |event| builder.take(event))?;
    Ok(builder.finish())
}

/// A table that is being written.
enum Open {
    Array { table: Table, written: usize, length: usize },
    Object { table: Table, last_key: Value },
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    /// Lua's `next`. Unlike an iterator of `mlua`, it does not borrow the table.
    next: Function,
    out: Vec<u8>,
    open: Vec<Open>,
}

impl Encoder<'_> {
    fn encode(mut self, root: Value) -> Native<Vec<u8>> {
        self.value(root)?;
        while let Some(open) = self.open.pop() {
            match open {
                Open::Array { written, length, .. } if written == length => self.put("]")?,
                Open::Array { table, written, length } => {
                    self.put(if written == 0 { "" } else { "," })?;
                    let value = table.raw_get(written + 1)?;
                    self.open.push(Open::Array { table, written: written + 1, length });
                    self.value(value)?;
                }
                Open::Object { table, last_key } => {
                    let (key, value): (Value, Value) = self.next.call((&table, &last_key))?;
                    if key.is_nil() {
                        self.put("}")?;
                        continue;
                    }
                    self.put(if last_key.is_nil() { "" } else { "," })?;
                    self.key(&key)?;
                    self.open.push(Open::Object { table, last_key: key });
                    self.value(value)?;
                }
            }
        }
        Ok(self.out)
    }

    fn put(&mut self, text: &str) -> Native<()> {
        Ok(append(&mut self.out, text.as_bytes())?)
    }

    fn string(&mut self, bytes: &[u8]) -> Native<()> {
        Ok(json::write_string(&mut self.out, bytes, self.call.budget())?)
    }

    fn key(&mut self, key: &Value) -> Native<()> {
        match (key, number_of(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(number)) => self.string(self.number(number)?.as_bytes())?,
            _ => return Err(unfit(type_name(key), "table key must be a number or string")),
        }
        self.put(":")
    }

    /// Writes a scalar, or begins a table.
    fn value(&mut self, value: Value) -> Native<()> {
        self.call.budget().spend(VALUE_WORK)?;
        match value {
            Value::Nil => self.put("null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => self.put("null"),
            Value::Boolean(truth) => self.put(if truth { "true" } else { "false" }),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(table) => self.begin(table),
            other => match number_of(&other) {
                Some(number) => self.put(&self.number(number)?),
                None => Err(unfit(type_name(&other), "type not supported")),
            },
        }
    }

    fn number(&self, number: f64) -> Native<String> {
        match self.settings.get(Setting::EncodeInvalid) {
            0 if !number.is_finite() => Err(unfit("number", "must not be NaN or Inf")),
            2 if !number.is_finite() => Ok("null".to_owned()),
            _ => Ok(json::format_number(number, self.settings.get(Setting::Precision) as usize)),
        }
    }

    fn begin(&mut self, table: Table) -> Native<()> {
        let depth = self.open.len() as i64 + 1;
        if depth > self.settings.get(Setting::EncodeDepth).min(DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        let length = self.array_length(&table)?;
        self.open.push(match length {
            0 => Open::Object { table, last_key: Value::Nil },
            _ => Open::Array { table, written: 0, length },
        });
        self.put(if length == 0 { "{" } else { "[" })
    }

    /// The highest index of a table that is written as an array, and 0 for an object.
    fn array_length(&self, table: &Table) -> Native<usize> {
        let (mut highest, mut count) = (0, 0i64);
        for pair in table.pairs::<Value, Value>() {
            self.call.budget().spend(VALUE_WORK)?;
            match pair?.0 {
                Value::Integer(index @ 1..=INT_MAX) => {
                    (highest, count) = (highest.max(index), count + 1)
                }
                _ => return Ok(0),
            }
        }
        let ratio = self.settings.get(Setting::SparseRatio);
        let is_sparse = ratio > 0
            && highest > count * ratio
            && highest > self.settings.get(Setting::SparseSafe);
        match (is_sparse, self.settings.get(Setting::SparseConvert)) {
            (false, _) => Ok(highest as usize),
            (true, 0) => Err(unfit("table", "excessively sparse array")),
            (true, _) => Ok(0),
        }
    }
}

fn unfit(kind: &str, why: &str) -> Failure {
    format!("Cannot serialise {kind}: {why}").into()
}
