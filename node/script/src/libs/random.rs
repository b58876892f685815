//! `math.random` and `math.randomseed`. The host seeds each call, so a simulation is repeatable.

use crate::native::{Module, Shared};
use mlua::{Lua, Table};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub(super) fn open(lua: &Lua, shared: &Arc<Shared>) -> mlua::Result<Table> {
    let module = Module::new(lua, shared)?;
    module.define("random", |call| {
        let fraction = next_fraction(call.shared);
        let (low, high) = match call.args.len() {
            0 => return Ok(fraction),
            1 => (1.0, call.number(0)?.trunc()),
            2 => (call.number(0)?.trunc(), call.number(1)?.trunc()),
            _ => return Err("wrong number of arguments".into()),
        };
        if low > high {
            return Err(call.bad(call.args.len() - 1, "interval is empty"));
        }
        Ok((fraction * (high - low + 1.0)).floor() + low)
    })?;
    module.define("randomseed", |call| {
        call.shared.random.store(call.number(0)? as i64 as u64, Relaxed);
        Ok(())
    })?;
    Ok(module.table)
}

/// A number from 0 up to but excluding 1, by SplitMix64.
fn next_fraction(shared: &Shared) -> f64 {
    const STEP: u64 = 0x9E37_79B9_7F4A_7C15;
    let mut bits = shared.random.fetch_add(STEP, Relaxed).wrapping_add(STEP);
    bits = (bits ^ bits >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    ((bits ^ bits >> 31) >> 11) as f64 / (1u64 << 53) as f64
}
