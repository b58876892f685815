//! Builds Lua values from the events of a parser, without recursion.

use crate::limits::VALUE_WORK;
use crate::native::{Call, Native};
use mlua::{Table, Value};

/// What a parser of JSON or MessagePack has read. In a map, keys and values alternate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Event<'a> {
    Null,
    Bool(bool),
    Number(f64),
    String(&'a [u8]),
    BeginArray,
    BeginMap,
    End,
}

/// Receives the events of a parser.
pub(crate) type Sink<'s> = &'s mut dyn FnMut(Event<'_>) -> Native<()>;

/// Where the next value of a table goes.
enum Next {
    Index(usize),
    Key,
    ValueOf(Value),
}

/// Builds one value.
pub(super) struct Builder<'a> {
    call: &'a Call<'a>,
    null: Value,
    open: Vec<(Table, Next)>,
    root: Value,
}

impl<'a> Builder<'a> {
    /// `null` is the Lua value for [`Event::Null`].
    pub(super) fn new(call: &'a Call<'a>, null: Value) -> Builder<'a> {
        Builder { call, null, open: Vec::new(), root: Value::Nil }
    }

    pub(super) fn finish(self) -> Value {
        self.root
    }

    pub(super) fn take(&mut self, event: Event<'_>) -> Native<()> {
        self.call.budget().spend(VALUE_WORK)?;
        let value = match event {
            Event::Null => self.null.clone(),
            Event::Bool(truth) => Value::Boolean(truth),
            Event::Number(number) => Value::Number(number),
            Event::String(bytes) => {
                self.call.budget().spend(bytes.len())?;
                self.call.string(bytes)?
            }
            Event::BeginArray | Event::BeginMap => {
                let next = if event == Event::BeginArray { Next::Index(1) } else { Next::Key };
                self.open.push((self.call.lua.create_table()?, next));
                return Ok(());
            }
            Event::End => self.open.pop().map_or(Value::Nil, |(table, _)| Value::Table(table)),
        };
        let Some((table, next)) = self.open.last_mut() else {
            self.root = value;
            return Ok(());
        };
        *next = match (std::mem::replace(next, Next::Key), value) {
            (Next::Index(index), value) => {
                table.raw_seti(index, value)?;
                Next::Index(index + 1)
            }
            (Next::Key, Value::Nil) => return Err("table index is nil".into()),
            (Next::Key, Value::Number(key)) if key.is_nan() => {
                return Err("table index is NaN".into());
            }
            (Next::Key, key) => Next::ValueOf(key),
            (Next::ValueOf(key), value) => {
                table.raw_set(key, value)?;
                Next::Key
            }
        };
        Ok(())
    }
}
