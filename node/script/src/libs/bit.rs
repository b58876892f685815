//! The `bit` library: operations on 32-bit integers, with signed results.

use crate::native::{Call, Module, Native, Shared};
use mlua::{Lua, Table};
use std::sync::Arc;

type Binary = fn(u32, u32) -> u32;

pub(super) fn open(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    module.define("tobit", |call| Ok(bits(call, 0)? as i32))?;
    module.define("bnot", |call| Ok(!bits(call, 0)? as i32))?;
    module.define("bswap", |call| Ok(bits(call, 0)?.swap_bytes() as i32))?;
    let folds: [(_, Binary); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in folds {
        module.define(name, move |call| {
            let mut result = bits(call, 0)?;
            for index in 1..call.args.len() {
                result = operation(result, bits(call, index)?);
            }
            Ok(result as i32)
        })?;
    }
    let shifts: [(_, Binary); 5] = [
        ("lshift", u32::wrapping_shl),
        ("rshift", u32::wrapping_shr),
        ("arshift", |value, by| (value as i32).wrapping_shr(by) as u32),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, operation) in shifts {
        module.define(name, move |call| Ok(operation(bits(call, 0)?, bits(call, 1)?) as i32))?;
    }
    module.define("tohex", |call| {
        let value = bits(call, 0)?;
        let width = if call.is_absent(1) { 8 } else { bits(call, 1)? as i32 };
        let all = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
        Ok(all[8 - width.unsigned_abs().min(8) as usize..].to_owned())
    })?;
    Ok(module.table)
}

/// An argument as in Redis: the low bits of the float that results from adding 2^52 + 2^51. Up to
/// 2^51 that rounds and reduces modulo 2^32. Beyond it does not, and stored hashes depend on that.
fn bits(call: &Call<'_>, index: usize) -> Native<u32> {
    const BIAS: f64 = (3u64 << 51) as f64;
    Ok((call.number(index)? + BIAS).to_bits() as u32)
}
