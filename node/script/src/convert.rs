//! Converts between replies and Lua values, by the rules of Redis.
//!
//! `protocol` is the version that the script chose with `redis.setresp`, not the client's.

use crate::heap::reserve_buffer;
use crate::limits::{BUFFER_BYTES_MAX, Budget, REPLY_DEPTH_MAX, Stop, VALUE_WORK};
use crate::native::{Native, field, number_of};
use bytes::Bytes;
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Protocol, Reply, format_double};
use mlua::{Lua, MultiValue, Table, Value};

/// The arguments of `redis.call`, or `None` if one is neither a string nor a number.
pub(crate) fn command_args(values: &MultiValue) -> Result<Option<Vec<Bytes>>, Stop> {
    let (mut args, mut bytes) = (Vec::with_capacity(values.len()), 0);
    for value in values {
        args.push(match value {
            Value::String(text) => {
                let text = text.as_bytes();
                bytes += text.len();
                if bytes > BUFFER_BYTES_MAX {
                    return Err(Stop::Memory);
                }
                reserve_buffer(bytes)?;
                Bytes::copy_from_slice(&text)
            }
            Value::Integer(integer) => integer.to_string().into(),
            Value::Number(number) => format_double(*number).into(),
            _ => return Ok(None),
        });
    }
    Ok(Some(args))
}

/// An array of strings, such as `KEYS`.
pub(crate) fn strings(lua: &Lua, budget: &Budget, all: &[Bytes]) -> Native<Table> {
    let table = lua.create_table_with_capacity(all.len(), 0)?;
    for (index, bytes) in all.iter().enumerate() {
        budget.spend(VALUE_WORK + bytes.len())?;
        table.raw_seti(index + 1, lua.create_string(bytes)?)?;
    }
    Ok(table)
}

/// Converts the replies of commands to Lua values.
pub(crate) struct ToLua<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) budget: &'a Budget,
    pub(crate) protocol: Protocol,
}

impl ToLua<'_> {
    pub(crate) fn value(&self, reply: &Reply) -> Native<Value> {
        self.budget.spend(VALUE_WORK)?;
        let (lua, resp3) = (self.lua, self.protocol == Protocol::Resp3);
        Ok(match reply {
            Reply::Ok => field(lua, "ok", "OK")?,
            Reply::Simple(line) => field(lua, "ok", self.string(line)?)?,
            Reply::Error(line) => field(lua, "err", self.string(line)?)?,
            Reply::Int(integer) => Value::Number(*integer as f64),
            Reply::Null | Reply::NullArray if resp3 => Value::Nil,
            Reply::Null | Reply::NullArray => Value::Boolean(false),
            Reply::Double(number) if resp3 => field(lua, "double", *number)?,
            Reply::Double(number) => self.string(format_double(*number).as_bytes())?,
            Reply::Bool(truth) if resp3 => Value::Boolean(*truth),
            Reply::Bool(truth) => Value::Number(f64::from(u8::from(*truth))),
            Reply::Verbatim(text) if resp3 => {
                let inner = lua.create_table()?;
                inner.raw_set("format", "txt")?;
                inner.raw_set("string", self.string(text)?)?;
                field(lua, "verbatim_string", inner)?
            }
            Reply::Bulk(bytes) | Reply::Verbatim(bytes) => self.string(bytes)?,
            Reply::Set(items) if resp3 => {
                let pairs = items.iter().map(|item| (item, &Reply::Bool(true)));
                field(lua, "set", self.map(pairs)?)?
            }
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                self.array(items.len(), items.iter().map(|item| self.value(item)))?
            }
            Reply::Map(pairs) | Reply::Keyed(pairs) if resp3 => {
                field(lua, "map", self.map(pairs.iter().map(|(key, value)| (key, value)))?)?
            }
            Reply::Pairs(pairs) if resp3 => self.pairs(pairs)?,
            Reply::Keyed(pairs) => self.pairs(pairs)?,
            Reply::Map(pairs) | Reply::Pairs(pairs) => {
                let items = pairs.iter().flat_map(|(key, value)| [key, value]);
                self.array(2 * pairs.len(), items.map(|item| self.value(item)))?
            }
        })
    }

    /// An array of arrays of two.
    fn pairs(&self, pairs: &[(Reply, Reply)]) -> Native<Value> {
        let pair = |(first, second): &(Reply, Reply)| {
            self.array(2, [self.value(first), self.value(second)].into_iter())
        };
        self.array(pairs.len(), pairs.iter().map(pair))
    }

    fn string(&self, bytes: &[u8]) -> Native<Value> {
        self.budget.spend(bytes.len())?;
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    fn array(&self, len: usize, items: impl Iterator<Item = Native<Value>>) -> Native<Value> {
        let table = self.lua.create_table_with_capacity(len, 0)?;
        for (index, item) in items.enumerate() {
            table.raw_seti(index + 1, item?)?;
        }
        Ok(Value::Table(table))
    }

    fn map<'r>(&self, pairs: impl Iterator<Item = (&'r Reply, &'r Reply)>) -> Native<Table> {
        let table = self.lua.create_table()?;
        for (key, value) in pairs {
            table.raw_set(self.value(key)?, self.value(value)?)?;
        }
        Ok(table)
    }
}

/// Converts the value that a script returns to its reply. Metatables are ignored.
pub(crate) struct ToReply<'a> {
    budget: &'a Budget,
    protocol: Protocol,
    /// The size of the reply so far. One table or string can occur in it any number of times.
    bytes: usize,
}

impl ToReply<'_> {
    pub(crate) fn convert(budget: &Budget, protocol: Protocol, value: &Value) -> Native<Reply> {
        ToReply { budget, protocol, bytes: 0 }.reply(value, 0)
    }

    fn reply(&mut self, value: &Value, depth: usize) -> Native<Reply> {
        self.count(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.copy(&text.as_bytes())?),
            Value::Boolean(truth) if self.protocol == Protocol::Resp3 => Reply::Bool(*truth),
            Value::Boolean(true) => Reply::Int(1),
            Value::Table(table) => match self.typed(table, depth)? {
                Some(reply) => reply,
                None => self.array(table, depth)?,
            },
            other => number_of(other).map_or(Reply::Null, |number| Reply::Int(truncate(number))),
        })
    }

    /// The reply of a table whose field names a type.
    fn typed(&mut self, table: &Table, depth: usize) -> Native<Option<Reply>> {
        if let Value::String(line) = table.raw_get("err")? {
            return Ok(Some(Reply::Error(self.copy(&line.as_bytes())?)));
        }
        if let Value::String(line) = table.raw_get("ok")? {
            return Ok(Some(Reply::Simple(self.copy(&line.as_bytes())?)));
        }
        if let Some(number) = number_of(&table.raw_get("double")?) {
            return Ok(Some(Reply::Double(number)));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Some(Reply::Bulk(self.copy(&digits.as_bytes())?)));
        }
        if let Value::Table(inner) = table.raw_get("verbatim_string")?
            && let Value::String(_) = inner.raw_get("format")?
            && let Value::String(text) = inner.raw_get("string")?
        {
            return Ok(Some(Reply::Verbatim(self.copy(&text.as_bytes())?)));
        }
        if let Value::Table(inner) = table.raw_get("map")? {
            let (depth, mut pairs) = (below(depth)?, Vec::new());
            for pair in inner.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pairs.push((self.reply(&key, depth)?, self.reply(&value, depth)?));
            }
            return Ok(Some(Reply::Map(pairs)));
        }
        if let Value::Table(inner) = table.raw_get("set")? {
            let depth = below(depth)?;
            let members = inner.pairs::<Value, Value>().map(|pair| self.reply(&pair?.0, depth));
            return Ok(Some(Reply::Set(members.collect::<Native<_>>()?)));
        }
        Ok(None)
    }

    /// The elements up to the first nil.
    fn array(&mut self, table: &Table, depth: usize) -> Native<Reply> {
        let depth = below(depth)?;
        let items = table.sequence_values::<Value>().map(|item| self.reply(&item?, depth));
        Ok(Reply::Array(items.collect::<Native<_>>()?))
    }

    fn copy(&mut self, bytes: &[u8]) -> Result<Bytes, Stop> {
        self.count(bytes.len())?;
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn count(&mut self, bytes: usize) -> Result<(), Stop> {
        self.bytes += bytes;
        if self.bytes > COMMAND_REPLY_BYTES_MAX {
            return Err(Stop::ReplySize);
        }
        self.budget.spend(bytes)
    }
}

fn below(depth: usize) -> Result<usize, Stop> {
    if depth < REPLY_DEPTH_MAX { Ok(depth + 1) } else { Err(Stop::ReplyDepth) }
}

/// Drops the fraction. A number out of range becomes the lowest integer, as in Redis on x86-64.
pub(crate) fn truncate(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 { number as i64 } else { i64::MIN }
}
