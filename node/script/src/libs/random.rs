//! `math.random` and `math.randomseed`. The host seeds each call, so a simulation is repeatable.
//!
//! The generator is POSIX's `lrand48`, so a script's own seed gives the same numbers as in Redis.
//!
//! Unlike in Redis, the bounds of `math.random` may exceed 32 bits.

use crate::convert::truncate;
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
        let seed = truncate(call.number(0)?) as u32;
        call.shared.random.store(u64::from(seed) << 16 | 0x330E, Relaxed);
        call.shared.is_seeded_by_script.store(true, Relaxed);
        Ok(())
    })?;
    Ok(module.table)
}

/// Seeds a call. The host's seeds are close to each other, so SplitMix64 spreads them.
pub(crate) fn seed(shared: &Shared, seed: u64) {
    let mut bits = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
    bits = (bits ^ bits >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    shared.random.store(bits ^ bits >> 31, Relaxed);
    shared.is_seeded_by_script.store(false, Relaxed);
}

/// A number from 0 up to but excluding 1.
fn next_fraction(shared: &Shared) -> f64 {
    const STATES: u64 = 1 << 48;
    const REDIS_VALUES: u64 = i32::MAX as u64;
    let state = shared.random.load(Relaxed).wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) % STATES;
    shared.random.store(state, Relaxed);
    match shared.is_seeded_by_script.load(Relaxed) {
        true => ((state >> 17) % REDIS_VALUES) as f64 / REDIS_VALUES as f64,
        // Random ids would soon collide with Redis' 31 bits.
        false => state as f64 / STATES as f64,
    }
}
