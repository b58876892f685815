//! The `cmsgpack` library.

use super::tree::Builder;
use super::{RESULTS_MAX, msgpack};
use crate::heap::{append, reserve_buffer};
use crate::limits::{BUFFER_BYTES_MAX, Budget, Stop, VALUE_WORK};
use crate::native::{Call, Module, Native, Shared};
use mlua::{Lua, MultiValue, Table, Value};
use rmp::encode::{self, ByteBuf};
use std::sync::Arc;

/// A table below this many others is packed as nil, as in Redis. That also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

pub(super) fn open(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    module.define("pack", |call| {
        if call.args.is_empty() {
            return Err("bad argument #0 to 'pack' (MessagePack pack needs input.)".into());
        }
        let mut out = ByteBuf::new();
        call.args.iter().try_for_each(|value| pack(&mut out, call.budget(), value, 0))?;
        call.string(out.as_slice())
    })?;
    module.define("unpack", |call| unpack(call, 0, 0))?;
    module.define("unpack_one", |call| unpack(call, 1, call.integer_or(1, 0)?))?;
    module.define("unpack_limit", |call| {
        unpack(call, call.number(1)? as i64, call.integer_or(2, 0)?)
    })?;
    module.table.raw_set("_NAME", "cmsgpack")?;
    module.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(module.table)
}

/// Unpacks up to `limit` values from `offset` on, and returns them after the next offset, which is
/// -1 at the end. If both are 0 it returns all values, and no offset.
fn unpack(call: &Call<'_>, limit: i64, offset: i64) -> Native<MultiValue> {
    let all = call.bytes(0)?;
    if limit < 0 || offset < 0 {
        let line =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(line.into());
    }
    let Some(mut input) = all.get(offset as usize..) else {
        let length = all.len();
        return Err(format!("Start offset {offset} greater than input length {length}.").into());
    };
    let is_whole = limit == 0 && offset == 0;
    let mut values = MultiValue::new();
    while !input.is_empty() && (is_whole || values.len() < limit as usize) {
        if values.len() == RESULTS_MAX {
            return Err("too many return values at once; use unpack_one or unpack_limit".into());
        }
        let mut builder = Builder::new(call, Value::Nil);
        msgpack::parse(&mut input, &mut |event| builder.take(event))?;
        values.push_back(builder.finish());
    }
    if !is_whole {
        let next = if input.is_empty() { -1.0 } else { (all.len() - input.len()) as f64 };
        values.push_front(Value::Number(next));
    }
    Ok(values)
}

/// Writing to a `ByteBuf` cannot fail, so the results of `rmp` are ignored.
fn pack(out: &mut ByteBuf, budget: &Budget, value: &Value, depth: usize) -> Native<()> {
    budget.spend(VALUE_WORK)?;
    if out.as_slice().len() > BUFFER_BYTES_MAX {
        return Err(Stop::Memory.into());
    }
    reserve_buffer(out.as_slice().len())?;
    match value {
        Value::Boolean(truth) => _ = encode::write_bool(out, *truth),
        Value::Integer(integer) => _ = encode::write_sint(out, *integer),
        Value::Number(number) if *number == 0.0 => _ = encode::write_sint(out, 0),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            _ = encode::write_f32(out, *number as f32);
        }
        Value::Number(number) => _ = encode::write_f64(out, *number),
        Value::String(text) => {
            let text = text.as_bytes();
            budget.spend(text.len())?;
            _ = encode::write_str_len(out, text.len() as u32);
            append(out.as_mut_vec(), &text)?;
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => pack_table(out, budget, table, depth + 1)?,
        _ => _ = encode::write_nil(out),
    }
    Ok(())
}

/// A table whose keys are exactly 1 to n is an array, and any other is a map.
fn pack_table(out: &mut ByteBuf, budget: &Budget, table: &Table, depth: usize) -> Native<()> {
    let (mut count, mut highest) = (0u32, 0);
    for pair in table.pairs::<Value, Value>() {
        budget.spend(VALUE_WORK)?;
        count += 1;
        highest = match pair?.0 {
            Value::Integer(index @ 1..) => highest.max(index),
            _ => i64::MAX,
        };
    }
    if highest == i64::from(count) {
        _ = encode::write_array_len(out, count);
        return (1..=count).try_for_each(|index| pack(out, budget, &table.raw_get(index)?, depth));
    }
    _ = encode::write_map_len(out, count);
    let mut written = 0;
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        pack(out, budget, &key, depth)?;
        pack(out, budget, &value, depth)?;
        written += 1;
    }
    // The collector can remove entries of a weak table between the two passes.
    if written == count { Ok(()) } else { Err("the table changed while it was packed".into()) }
}
