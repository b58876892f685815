//! The patches of `build.rs`, on a Lua without the sandbox that would hide them.

use crate::limits::MEMORY_BYTES_MAX;
use mlua::Lua;

#[test]
fn the_name_of_a_chunk_survives_collections_while_it_is_parsed() {
    // The name ends at the NUL, so the string that the parser uses is on no stack.
    let script = r#"
        local pieces, kept = {"local a", " = ", "= 1"}, {}
        local _, message = load(function()
            collectgarbage()
            for i = 1, 1000 do kept[#kept + 1] = string.format("=%09d", #kept) end
            return table.remove(pieces, 1)
        end, "=" .. "forgotten\0")
        return message"#;
    let message: String = Lua::new().load(script).eval().unwrap();
    assert!(message.starts_with("forgotten:1:"), "{message}");
}

#[test]
fn unpack_takes_the_extreme_positions() {
    let lua = Lua::new();
    for range in ["0, 2^31 - 1", "-2, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31, -1"] {
        let error = lua.load(format!("unpack({{1, 2}}, {range})")).exec().unwrap_err().to_string();
        assert!(error.contains("too many results to unpack"), "{range}: {error}");
    }
    for range in ["2^31 - 2, 2^31 - 1", "-2^31, 1 - 2^31"] {
        let count = lua.load(format!("return select('#', unpack({{1, 2}}, {range}))")).eval();
        assert_eq!(count.ok(), Some(2), "{range}");
    }
}

#[test]
fn a_long_delimiter_is_refused_before_its_length_overflows() {
    let script = r#"
        local piece, left = "return [", ...
        local equals = string.rep("=", 2^20)
        local _, message = load(function()
            local this = piece
            piece, left = left > 0 and equals or left == 0 and "=[" or nil, left - 1
            return this
        end)
        return message"#;
    let message = |mib: usize| Lua::new().load(script).call::<String>(mib).unwrap();
    assert!(message(1).contains("unfinished long string"));
    assert!(message(MEMORY_BYTES_MAX >> 20).ends_with("invalid long string delimiter"));
}
