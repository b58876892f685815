//! Scripts that compete for the memory of their node.

use super::{Fixture, show};
use crate::pool::{Account, Pool};
use crate::{CallKind, Stop};
use std::time::{Duration, Instant};

const LARGE: &str =
    "local t = {} for i = 1, 100 do t[i] = ('x'):rep(1e6) .. i collectgarbage() end return #t";
const RUNAWAY: &str = "local t = {} for i = 1, 1e9 do t[i] = string.rep('x', 1e6) .. i end";

/// Takes all that large calls may have of a fixture's pool.
fn exhaust(fixture: &Fixture) -> [Account; 2] {
    let mut accounts = [fixture.pool.account(), fixture.pool.account()];
    accounts.iter_mut().for_each(|account| assert!(account.grow(128 << 20, Duration::ZERO)));
    accounts
}

fn await_waiting(pool: &Pool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while pool.waiting() == 0 {
        assert!(Instant::now() < deadline, "no call waits");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_large_script_waits_for_memory_while_short_ones_run() {
    let mut large = Fixture::new();
    let (pool, held) = (large.pool, exhaust(&large));
    let waiting = std::thread::spawn(move || (large.show(LARGE), large));
    await_waiting(pool);
    Fixture::in_pool(pool).expect(&[("return 1", ":1"), ("return #('x'):rep(3e6)", ":3000000")]);
    assert!(!waiting.is_finished());
    drop(held);
    let (reply, large) = waiting.join().unwrap();
    assert_eq!(reply, ":100");
    assert!(large.sandbox.waited() > Duration::ZERO && large.sandbox.may_be_kept());
    exhaust(&large); // it has given everything back
}

#[test]
fn a_waiting_script_can_be_killed() {
    let mut fixture = Fixture::new();
    let (pool, control, _held) = (fixture.pool, fixture.control.clone(), exhaust(&fixture));
    let waiting = std::thread::spawn(move || (fixture.run(LARGE, &[]), fixture));
    await_waiting(pool);
    while !control.kill(CallKind::Script) {
        assert!(!waiting.is_finished());
        std::thread::sleep(Duration::from_millis(5));
    }
    let (result, _fixture) = waiting.join().unwrap();
    assert_eq!((result, pool.waiting()), (Err(Stop::Killed), 0));
}

#[test]
fn every_way_to_allocate_waits_and_is_stopped_at_the_time_limit() {
    let small = "local s = ('x'):rep(5e5) local t = {} for i = 1, 60 do t[i] = s end";
    for body in [
        RUNAWAY,
        "local t = {} for i = 1, 1e7 do t[i] = i end",
        "local s = 'x' while true do pcall(function() s = s .. s end) end",
        "coroutine.wrap(function() local s = 'x' while true do s = s .. s end end)()",
        "pcall(string.rep, 'x', 3e7) return 1",
        &format!("{small} return #({})", ["s"; 60].join(" .. ")),
        &format!("{small} return #table.concat(t)"),
        &format!("{small} return #cjson.encode(t)"),
        &format!("{small} return #cmsgpack.pack(t)"),
        &format!("{small} return redis.call('count', unpack(t))"),
    ] {
        let mut fixture = Fixture::new();
        fixture.time_max = Duration::from_millis(250);
        let held = exhaust(&fixture);
        assert_eq!(fixture.run(body, &[]), Err(Stop::MemoryWait), "{body}");
        assert!(fixture.sandbox.waited() >= fixture.time_max, "{body}");
        drop(held);
        fixture.time_max = Duration::from_secs(60);
        assert_eq!(fixture.show("return #('x'):rep(2e7)"), ":20000000", "after {body}");
    }
}

#[test]
fn loading_a_library_waits_too() {
    let mut fixture = Fixture::new();
    let _held = exhaust(&fixture);
    fixture.control.time_limit.set_ms(20);
    let error = fixture.sandbox.load_library(b"#!lua name=l\nlocal s = ('x'):rep(3e7)");
    assert!(show(&error.unwrap_err()).starts_with("-TRYAGAIN"));
}

#[test]
fn runaway_scripts_are_all_refused_and_a_large_one_among_them_finishes() {
    let pool = Fixture::new().pool;
    let start = |body| std::thread::spawn(move || Fixture::in_pool(pool).run(body, &[]));
    let (runaways, large) = ([RUNAWAY; 5].map(start), start(LARGE));
    for runaway in runaways {
        assert_eq!(runaway.join().unwrap(), Err(Stop::Memory));
    }
    assert_eq!(show(&large.join().unwrap().unwrap()), ":100");
}

#[test]
fn compiled_scripts_are_kept_only_while_the_pool_has_room() {
    let mut fixture = Fixture::new();
    let mut others = fixture.pool.account();
    assert!(others.rest(64 << 20));
    assert_eq!(fixture.show("return #('x'):rep(2e7)"), ":20000000");
    assert!(fixture.sandbox.may_be_kept());
    let long = format!("return #'{}'", "x".repeat(2_000_000));
    assert_eq!(fixture.show(&long), ":2000000");
    assert!(!fixture.sandbox.may_be_kept());
    drop(others);
    assert_eq!(fixture.show(&long), ":2000000");
    assert!(fixture.sandbox.may_be_kept());
}
