//! Scripts that must be stopped.

use super::{Fixture, show};
use crate::{CallKind, Stop, TimeLimit, check_script};
use flotilla_base::threads::cpu_time;
use std::time::Duration;

/// Each of these would run for minutes or for ever.
#[test]
fn slow_scripts_are_stopped_at_the_time_limit() {
    let sparse = "local t = {} for i = 20, 0, -1 do t[2^i] = 1 end";
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end)",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do coroutine.wrap(function() end)() end",
        "local function f() return f() end f()",
        "while true do redis.call('get', 'a') end",
        "string.find(('a'):rep(60), ('a*'):rep(30) .. 'b')",
        "string.gsub(('a'):rep(60), ('a-'):rep(30) .. 'b', '')",
        "for _ in ('a'):rep(60):gmatch(('a?'):rep(60) .. 'b') do end",
        "string.find(('a'):rep(8e6), ('a'):rep(4e6) .. 'b', 1, true)",
        "string.find(('('):rep(1e6), '%b()')",
        "local s = '\\0' for i = 1, 23 do s = s .. s end while s <= s do end",
        "local s = ('x'):rep(8e6) while true do s:upper() end",
        "local s, t = ('\\0'):rep(1e6), {} for i = 1, 1e4 do t[i] = s end table.sort(t)",
        &format!("{sparse} while true do table.insert(t, -1e6, nil) end"),
        "local t = {} for i = 1, 99 do t[i] = t end cmsgpack.pack(t)",
        "local t = {} for i = 1, 99 do t = {t, t} end cjson.encode(t)",
        "local s = ('/'):rep(3e7) while true do cjson.encode(s) end",
        "while true do collectgarbage() end",
        "loadstring('while true do ' .. ('do break end '):rep(1e5) .. ' end')",
    ] {
        let mut fixture = Fixture::new();
        fixture.time_max = Duration::from_millis(50);
        let began = cpu_time();
        assert_eq!(fixture.run(body, &[]), Err(Stop::Time), "{body}");
        let took = cpu_time() - began;
        assert!(took < Duration::from_secs(5), "{body}: {took:?}");
    }
}

#[test]
fn only_cpu_time_counts() {
    let mut fixture = Fixture::new();
    fixture.time_max = Duration::from_millis(100);
    assert_eq!(fixture.show("for i = 1, 15 do redis.call('sleep') end return 1"), ":1");
}

#[test]
fn no_time_limit_exceeds_an_hour() {
    let limit = TimeLimit::default();
    for (ms, seconds) in [(7000, 7), (0, 3600), (u64::MAX, 3600)] {
        limit.set_ms(ms);
        assert_eq!((limit.ms(), limit.duration().as_secs()), (ms, seconds));
    }
}

#[test]
fn a_kill_cannot_be_caught_and_spares_the_next_call() {
    let mut fixture = Fixture::new();
    let control = fixture.control.clone();
    assert!(!control.kill(CallKind::Script));
    let killer = std::thread::spawn(move || {
        while !matches!(control.long_call(), Some((CallKind::Script, _))) {
            std::thread::sleep(Duration::from_millis(5));
            assert!(!control.kill(CallKind::Function));
        }
        assert!(control.kill(CallKind::Script));
    });
    let endless = "while true do pcall(function() while true do end end) end";
    assert_eq!(fixture.run(endless, &[]), Err(Stop::Killed));
    killer.join().unwrap();
    assert!(!fixture.control.kill(CallKind::Script));
    assert_eq!(fixture.control.long_call(), None);
    assert_eq!(fixture.show("return 1"), ":1");
}

#[test]
fn a_body_that_compiles_slowly_is_refused() {
    let body = format!("while true do {} end", "do break end ".repeat(120_000));
    assert!(show(&check_script(body.as_bytes()).unwrap_err()).contains("time limit of 500 ms"));
}

#[test]
fn scripts_that_allocate_too_much_are_stopped() {
    let big = "local s = ('x'):rep(2^24)";
    for body in [
        "local s = 'x' while true do s = s .. s end",
        "local s = 'x' while true do pcall(function() s = s .. s end) end",
        "local s = 'x' xpcall(function() while true do s = s .. s end end, type) return 1",
        "pcall(string.rep, 'x', 2^40) return 1",
        &format!("{big} local t = {{}} while true do t[#t+1] = s .. #t end"),
        &format!("{big} table.concat({{1,2,3,4,5,6,7,8,9,10,11}}, s)"),
        &format!("{big} cmsgpack.pack(s, s, s, s, s)"),
        &format!("{big} struct.pack('sssss', s, s, s, s, s)"),
        &format!("{big} redis.call('echo', s, s, s, s, s)"),
        &format!("{big} s:rep(5)"),
    ] {
        assert_eq!(Fixture::new().run(body, &[]), Err(Stop::Memory), "{body}");
    }
    let mut fixture = Fixture::new();
    let large_reply = format!("{big} return {{s, s, s, s}}");
    assert_eq!(fixture.run(&large_reply, &[]), Err(Stop::ReplySize));
    assert_eq!(fixture.run("local t = {} t[1] = t return t", &[]), Err(Stop::ReplyDepth));
    // The garbage of earlier calls does not count.
    for _ in 0..4 {
        assert_eq!(fixture.show("return #('x'):rep(6e7)"), ":60000000");
    }
}

#[test]
fn recursion_is_stopped_within_a_small_native_stack() {
    let cases = || {
        for body in [
            "local function f() return 1 + f() end f()",
            "local function f() ('a'):gsub('a', f) end f()",
            "local function f() table.sort({1, 2}, f) end f()",
            "local function f() coroutine.wrap(f)() end f()",
            "coroutine.wrap(function() local function f() f() end f() end)()",
            "local t = setmetatable({}, {__index = function(t, k) return t[k] + 1 end}) return t.a",
        ] {
            assert_eq!(Fixture::new().run(body, &[]), Err(Stop::Recursion), "{body}");
        }
        Fixture::new().expect(&[
            ("local function f() pcall(f) end f() return 1", ":1"),
            ("return (xpcall(cjson.decode, cjson.decode))", "_"),
            ("return #cjson.encode(cjson.decode(('['):rep(1000) .. 1 .. (']'):rep(1000)))", {
                ":2001"
            }),
            ("return (pcall(cmsgpack.unpack, ('\\145'):rep(1e5)))", "_"),
            ("return type(loadstring('return ' .. ('('):rep(1e4)))", "nil"),
            ("return #('a'):rep(1e5):match(('a'):rep(1e5))", ":100000"),
        ]);
    };
    // A quarter of what the threads of a node have.
    let thread = std::thread::Builder::new().stack_size(512 << 10).spawn(cases).unwrap();
    thread.join().unwrap();
}

#[test]
fn huge_ranges_are_errors() {
    Fixture::new().expect(&[
        ("return (pcall(unpack, {}, -2^31, 2^31 - 1))", "_"),
        ("return (pcall(unpack, {}, 0, 2^31 - 1))", "_"),
        ("return (pcall(table.insert, {}, -2^31, 1))", "_"),
        ("return (pcall(struct.unpack, 'b', 'a', 2^63))", "_"),
        ("return (pcall(cmsgpack.unpack, ('\\1'):rep(1e4)))", "_"),
        ("return #(''):rep(2^40) + #bit.tohex(1, -2^31)", ":8"),
    ]);
}
