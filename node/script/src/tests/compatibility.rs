//! Results that were read from Redis 7.0, and Valkey's name for its library.

use super::{Fixture, show};

#[test]
fn large_numbers_and_seeds_give_the_results_of_redis() {
    Fixture::new().expect(&[
        ("return bit.tobit(2166136261*16777619)", ":547457956"),
        ("return bit.band(12345678*2654435761, 1023)", ":158"),
        ("return cjson.encode({[1798509098893]=5})", r#"{"1798509098893":5}"#),
        ("return (pcall(cjson.encode, {[2^31-1]=5}))", "_"),
        ("local r = math.random math.randomseed(42) return {r(100), r(100), r(100)}", {
            "*3 :75 :35 :12"
        }),
    ]);
}

#[test]
fn a_command_takes_7999_unpacked_values() {
    let body = "local t = {} for i = 1, 7999 do t[i] = 'v' .. i end
                return redis.call('count', KEYS[1], unpack(t))";
    assert_eq!(Fixture::new().show(body), ":8000");
}

#[test]
fn server_is_another_name_for_redis() {
    assert_eq!(Fixture::new().show("return {server == redis, server.call('count')}"), "*2 :1 :0");
}

/// The order of a table shows the hashes of its keys. Lua's own sample skips the digit.
#[test]
fn long_strings_are_hashed_whole() {
    let body = "local t, order = {}, ''
                for i = 1, 8 do t[('k'):rep(40) .. i .. 'z'] = i end
                for _, i in pairs(t) do order = order .. i end
                return order";
    assert_eq!(Fixture::new().show(body), "74165823");
}

#[test]
fn a_shebang_may_have_quotes() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.show("#!lua flags='no-writes'\nreturn 1"), ":1");
    for (word, wanted) in [
        ("name=\"a\"", "a"),
        ("name='b'", "b"),
        ("\"name=c\"", "c"),
        ("name=\"d", "-ERR Invalid library metadata"),
        ("name=\"e\"x", "-ERR Invalid library metadata"),
    ] {
        let text = format!("#!lua {word}\nredis.register_function('f', type)");
        let loaded = fixture.sandbox.load_library(text.as_bytes());
        assert_eq!(loaded.map_or_else(|error| show(&error), |library| library.name), wanted);
    }
}
