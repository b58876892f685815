//! Properties of the parsers. Lua's own functions serve as the reference where they exist.

use super::Fixture;
use crate::libs::json::format_number;
use crate::{Digest, ScriptFlags, shebang};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use mlua::Lua;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use std::cell::RefCell;

fn check<S: Strategy>(cases: u32, strategy: S, test: impl Fn(S::Value)) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let passing = |value| {
        test(value);
        Ok(())
    };
    TestRunner::new_with_rng(config, random).run(&strategy, passing).unwrap();
}

fn text_of(fixture: &RefCell<Fixture>, body: &str, args: &[&str]) -> String {
    let args: Vec<Bytes> = args.iter().map(|arg| Bytes::from(arg.to_string())).collect();
    match fixture.borrow_mut().run(body, &args) {
        Ok(Reply::Bulk(text)) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn patterns_match_as_in_lua() {
    const BODY: &str = "
        local text, pattern, out = ARGV[1], ARGV[2], {}
        local function note(ok, ...)
            out[#out + 1] = ok and table.concat({...}, ',') or 'error'
        end
        note(pcall(string.find, text, pattern))
        note(pcall(string.find, text, pattern, -2, true))
        note(pcall(string.match, text, pattern, 2))
        note(pcall(string.gsub, text, pattern, '<%0%1%%>'))
        note(pcall(string.gsub, text, pattern, {a = 'A', b = false}, 2))
        note(pcall(string.gsub, text, pattern, function(...) return select('#', ...) end))
        note(pcall(function()
            local all = {}
            for first, second in text:gmatch(pattern) do all[#all + 1] = first .. (second or '') end
            return unpack(all)
        end))
        return table.concat(out, ' | ')";
    let parts = "a b 1 . %a %d %S %p [ab] [^a] []] [a-] [%d-b] ( ) () (a*) (.-) * + - ? ^ $ %1 \
                 %b() %f[%a] % [";
    let part = prop::sample::select(parts.split(' ').collect::<Vec<_>>());
    let pattern = prop::collection::vec(part, 0..6).prop_map(|parts| parts.concat());
    let (fixture, lua) = (RefCell::new(Fixture::new()), Lua::new());
    let reference = lua.load(BODY).into_function().unwrap();
    check(3000, ("[ab1() \\]^-]{0,8}", pattern), |(text, pattern)| {
        // Lua reports an unfinished capture only if the replacement uses it.
        if pattern.matches('(').count() != pattern.matches(')').count() {
            return;
        }
        lua.globals().set("ARGV", [&text[..], &pattern[..]]).unwrap();
        let wanted: String = reference.call(()).unwrap();
        assert_eq!(text_of(&fixture, BODY, &[&text, &pattern]), wanted, "{text:?} {pattern:?}");
    });
}

#[test]
fn numbers_are_formatted_as_in_c() {
    let lua = Lua::new();
    let format = lua.load("return string.format(...)").into_function().unwrap();
    let number = prop_oneof![any::<f64>(), -1e6..1e6, (0..1i64 << 53).prop_map(|it| it as f64)];
    check(2000, (number, 1..=14usize), |(number, digits)| {
        let wanted: String = format.call((format!("%.{digits}g"), number)).unwrap();
        assert_eq!(format_number(number, digits), wanted);
    });
}

/// A Lua expression for a value that JSON and MessagePack can both hold.
fn expression() -> impl Strategy<Value = String> {
    let string = || {
        let escape = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("\\{byte}")).collect();
        prop::collection::vec(any::<u8>(), 0..40)
            .prop_map(escape)
            .prop_map(|text: String| format!("'{text}'"))
    };
    let scalar = prop_oneof![
        any::<bool>().prop_map(|truth| truth.to_string()),
        (any::<i64>(), 18..64u32).prop_map(|(bits, shift)| (bits >> shift).to_string()),
        any::<i16>().prop_map(|eighths| format!("{eighths}/8")),
        string(),
    ];
    scalar.prop_recursive(4, 40, 18, move |inner| {
        let field = (string(), inner.clone()).prop_map(|(key, value)| format!("[{key}]={value}"));
        prop_oneof![prop::collection::vec(inner, 0..18), prop::collection::vec(field, 0..18)]
            .prop_map(|items| format!("{{{}}}", items.join(",")))
    })
}

#[test]
fn values_survive_json_and_messagepack() {
    const BODY: &str = "
        local function same(a, b)
            if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
            for key, value in pairs(a) do if not same(value, b[key]) then return false end end
            for key in pairs(b) do if a[key] == nil then return false end end
            return true
        end
        local value = loadstring('return ' .. ARGV[1])()
        local json, packed = cjson.encode(value), cmsgpack.pack(value)
        assert(same(value, cjson.decode(json)), json)
        assert(same(value, cmsgpack.unpack(packed)))
        assert(#packed == 1 or not pcall(cmsgpack.unpack, packed:sub(1, -2)))
        assert(type(value) ~= 'table' or not pcall(cjson.decode, json:sub(1, -2)))
        return 'same'";
    let fixture = RefCell::new(Fixture::new());
    check(200, expression(), |value| assert_eq!(text_of(&fixture, BODY, &[&value]), "same"));
}

#[test]
fn integers_survive_struct() {
    const BODY: &str = "
        local packed = struct.pack(ARGV[1], 7, ARGV[2])
        local _, value, after = struct.unpack(ARGV[1], packed)
        assert(#packed == struct.size(ARGV[1]) and after == #packed + 1)
        return string.format('%d', value)";
    let fixture = RefCell::new(Fixture::new());
    check(300, ("[<>]?(![1248])?bx?", 1..=6u32, any::<i64>()), |(prefix, size, bits)| {
        let (signed, unsigned) = (bits >> (64 - 8 * size), bits as u64 >> (64 - 8 * size));
        for (option, value) in [('i', signed.to_string()), ('I', unsigned.to_string())] {
            let format = format!("{prefix}{option}{size}");
            assert_eq!(text_of(&fixture, BODY, &[&format, &value]), value, "{format}");
        }
    });
}

#[test]
fn shebangs_and_digests_are_read_back() {
    check(100, (0..32u8, "[a-zA-Z0-9_]{1,9}", "[ -~\n]{0,20}"), |(bits, name, code)| {
        let (flags, code) = (ScriptFlags(bits), format!("\n{code}"));
        let script = format!("#!lua flags={}{code}", flags.names().collect::<Vec<_>>().join(","));
        assert_eq!(shebang::script(script.as_bytes()), Ok((Some(flags), code.as_bytes())));
        let library = format!("#!lua name={name}{code}");
        assert_eq!(shebang::library(library.as_bytes()), Ok((name, code.as_bytes())));
        let digest = Digest::of(code.as_bytes());
        assert_eq!(Digest::parse(digest.to_string().to_uppercase().as_bytes()), Some(digest));
    });
}
