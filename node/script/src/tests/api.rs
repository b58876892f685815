//! What scripts and functions can do, and what they cannot reach.

use super::{Fixture, show};
use crate::{Digest, Invocation, REDIS_VERSION, ScriptFlags, Stop, check_script};
use bytes::Bytes;

#[test]
fn returned_values_become_replies() {
    Fixture::new().expect(&[
        ("return", "_"),
        ("return {KEYS[1], #ARGV, 3.9, -3.9, true, false, 'x', nil, 1}", "*7 key :0 :3 :-3 :1 _ x"),
        ("return {{ok='fine'}, {err='MY fault'}, {double=1.5}}", "*3 +fine -MY fault ,1.5"),
        ("return {{map={a=1}}, {set={b=true}}, type}", "*3 %1 a :1 ~1 b _"),
        ("redis.setresp(3) return {true, false}", "*2 #t #f"),
        ("return true", ":1"),
        ("return setmetatable({}, {__index=function() return 'x' end})", "*0"),
        ("return redis.error_reply('one')", "-ERR one"),
        ("return redis.error_reply('-MY two')", "-MY two"),
        ("return redis.status_reply(1)", "-ERR wrong number or type of arguments"),
    ]);
}

#[test]
fn replies_of_commands_follow_the_chosen_protocol() {
    Fixture::new().expect(&[
        ("return redis.call('set', 'a', 12).ok", "OK"),
        ("return {redis.call('get', 'a'), type(redis.call('get', 'b'))}", "*2 12 boolean"),
        ("return redis.call('echo', 0.5, 2^53, -1, 1/0)", "*4 0.5 9007199254740992 -1 inf"),
        ("return {redis.call('map'), redis.call('pairs')}", "*2 *2 m 1.5 *2 m 1.5"),
        ("redis.setresp(3) return redis.call('map').map.m.double * 2", ":3"),
        ("redis.setresp(3) return {redis.call('pairs'), redis.call('members')}", {
            "*2 *1 *2 m ,1.5 ~1 a"
        }),
        ("redis.setresp(3) return type(redis.call('get', 'b'))", "nil"),
        ("local t={} for i=1,7900 do t[i]='k'..i end return redis.call('count', unpack(t))", {
            ":7900"
        }),
        ("return {redis.acl_check_cmd('get'), redis.acl_check_cmd('set')}", "*2 :1 _"),
        ("return redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        (
            "local n = redis.REDIS_VERSION_NUM
             return string.format('%d.%d.%d', n / 65536, n / 256 % 256, n % 256)",
            REDIS_VERSION,
        ),
    ]);
}

#[test]
fn errors_name_the_script_and_the_line() {
    Fixture::new().expect(&[
        ("error('boom')", "-ERR user_script:1: boom script: SHA, on @user_script:1."),
        ("#!lua\n\nreturn redis.call('x')", "-WRONG command script: SHA, on @user_script:3."),
        ("error({err='MY own'})", "-MY own script: SHA, on @user_script:1."),
        ("error({})", "-ERR unknown error script: SHA, on @user_script:1."),
        ("error('stack overflow', 0)", "-ERR stack overflow script: SHA, on @user_script:1."),
        ("return redis.pcall('x').err", "WRONG command"),
        ("return {pcall(redis.call, 'x')}", "*2 _ WRONG command"),
        ("return {xpcall(function() redis.call('x') end, type)}", "*2 _ table"),
        ("return {pcall(function() local a = cjson.decode('') end)}", {
            "*2 _ user_script:1: Expected value but found T_END at character 1"
        }),
        ("table.insert(nil, 1)", {
            "-ERR user_script:1: bad argument #1 to 'insert' (table expected, got nil) script: \
             SHA, on @user_script:1."
        }),
        ("return (", {
            "-ERR Error compiling script (new function): user_script:1: unexpected symbol near \
             '<eof>'"
        }),
        ("#!lua flags=fast\n", "-ERR Unexpected flag in script shebang: fast"),
    ]);
    assert_eq!(check_script(b"#!lua flags=no-writes\nreturn nothing()"), Ok(()));
    assert!(check_script(b"return (").is_err());
    assert_eq!(Fixture::new().run("pcall(redis.pcall, 'abort') return 1", &[]), Err(Stop::Host));
}

#[test]
fn standard_functions_work_through_their_wrappers() {
    Fixture::new().expect(&[
        ("local t={3,1,2} table.sort(t) table.insert(t,1,0) table.insert(t,9) return t", {
            "*5 :0 :1 :2 :3 :9"
        }),
        ("local t={1,2,3} table.sort(t, function(a,b) return a>b end) return table.remove(t,1)", {
            ":3"
        }),
        ("return {unpack({1,2,3}, 2)}", "*2 :2 :3"),
        ("return table.foreachi({5,6}, function(i,v) if i==2 then return v end end)", ":6"),
        ("return loadstring('return KEYS[1]')()", "key"),
        ("local s='return 7' return load(function() local t=s s=nil return t end)()", ":7"),
        (
            "local f = coroutine.wrap(function(a) return coroutine.yield(a+1) * 2 end)
             return {f(1), f(5)}",
            "*2 :2 :10",
        ),
        ("return {coroutine.resume(coroutine.create(function() error('x', 0) end))}", "*2 _ x"),
        ("local a = {} return {tostring(a), tostring(type), tostring(a), tostring(nil)}", {
            "*4 table: 0x00000001 function: 0x00000002 table: 0x00000001 nil"
        }),
        ("local n=0 for _ in pairs(bit) do n=n+1 end return {n, type(rawget(_G,'os'))}", {
            "*2 :12 nil"
        }),
        ("return {bit.tohex(255,-4), bit.band('3',5), bit.arshift(-8,1), bit.bnot(0)}", {
            "*4 00FF :1 :-4 :-1"
        }),
        ("return {struct.unpack('>i3bc0s', struct.pack('>i3bc0s', -2, 2, 'ab', 'cd'))}", {
            "*4 :-2 ab cd :10"
        }),
        ("return cjson.encode({1, {a='/\\0\\n'}, {}, 1e100, 0.1, [7]=cjson.null})", {
            r#"[1,{"a":"\/\u0000\n"},{},1e+100,0.1,null,null]"#
        }),
        ("return {cmsgpack.unpack_one(cmsgpack.pack(1, 'x'), 1)}", "*2 :-1 x"),
    ]);
}

#[test]
fn a_script_reaches_nothing_outside_the_sandbox() {
    let mut fixture = Fixture::new();
    for name in "os io debug package require dofile loadfile module print getfenv setfenv newproxy"
        .split(' ')
    {
        for body in [format!("return {name}"), format!("return loadstring('return {name}')()")] {
            let reply = fixture.show(&body);
            assert!(reply.contains(&format!("nonexistent global variable '{name}'")), "{reply}");
        }
    }
    fixture.expect(&[("return {type(loadstring(string.dump(function() end)))}", "*1 nil")]);
    assert!(fixture.show("\x1BLua").contains("precompiled chunks are not accepted"));
}

#[test]
fn a_call_leaves_nothing_for_the_next() {
    let mut fixture = Fixture::new();
    for body in [
        "leak = 1",
        "redis = nil",
        "redis.call = nil",
        "rawset(_G, 'leak', 1)",
        "rawset(string, 'leak', 1)",
        "table.insert(math, 1)",
        "setmetatable(_G, nil)",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.leak = 1",
        "getmetatable(_G).__newindex = nil",
        "local _, state = pairs(cjson) state.leak = 1",
        "loadstring('leak = 1')()",
    ] {
        let reply = fixture.show(body);
        assert!(reply.contains("Attempt to modify a readonly table"), "{body}: {reply}");
    }
    let probe = "return {cjson.encode(1/3), true, math.random(1e9), tostring({}), #KEYS}";
    let before = fixture.show(probe);
    fixture.show(
        "cjson.encode_number_precision(2) redis.setresp(3) math.randomseed(7) tostring({})
         KEYS[2] = 'x'",
    );
    assert_eq!(fixture.show(probe), before);
    assert_eq!(Fixture::new().show(probe), before);
    fixture.seed += 1;
    assert_ne!(fixture.show(probe), before);
}

#[test]
fn a_function_starts_from_its_librarys_initial_state() {
    let mut fixture = Fixture::new();
    let text = "#!lua name=counting
        local calls = 0
        redis.register_function('Count', function(keys, args)
            calls = calls + 1
            return {calls, keys[1], redis.call('echo', args[1])}
        end)
        redis.register_function{function_name='fail', flags={'no-writes'}, description='d',
            callback=function() return KEYS end}";
    let library = fixture.sandbox.load_library(text.as_bytes()).unwrap();
    let [count, fail] = &library.functions[..] else { panic!("{library:?}") };
    assert_eq!((&library.name[..], &count.name[..]), ("counting", "Count"));
    assert_eq!((fail.flags, fail.description.clone()), (ScriptFlags::NO_WRITES, Some("d".into())));
    let mut call = |name| {
        let (keys, args) = (&[Bytes::from("k")], &[Bytes::from("a")]);
        let invocation = Invocation { keys, args, seed: 1, time_max: fixture.time_max };
        let digest = Digest::of(text.as_bytes());
        show(&fixture.sandbox.run_function(&digest, name, invocation, &mut fixture.host).unwrap())
    };
    assert_eq!([call("count"), call("COUNT")], ["*3 :1 k *1 a"; 2]);
    assert!(call("fail").ends_with("variable 'KEYS' script: fail, on @user_function:8."));
    for (code, wanted) in [
        ("", "No functions registered"),
        ("redis.call('get', 'a')", "only inside its functions"),
        ("redis.register_function('a-b', type)", "can only contain letters"),
        ("redis.register_function('a', type) redis.register_function('A', type)", "already exists"),
        ("while true do end", "time limit of 500 ms"),
    ] {
        let refused = fixture.sandbox.load_library(format!("#!lua name=l\n{code}").as_bytes());
        let refused = show(&refused.unwrap_err());
        assert!(refused.contains(wanted), "{code}: {refused}");
    }
}

#[test]
fn the_cache_of_compiled_scripts_is_bounded() {
    let mut fixture = Fixture::new();
    let body = |number: usize| format!("return {number} --{}", "x".repeat(100_000));
    for number in 0..50 {
        assert_eq!(fixture.show(&body(number)), format!(":{number}"));
    }
    let has = |number| fixture.sandbox.has(&Digest::of(body(number).as_bytes()));
    assert!(!has(0) && has(49));
}
