//! Recompiles some files of Lua with changes for which it has no build option.
//!
//! The linker gets these objects before the library that `mlua-sys` builds from the same sources.
//! They define every symbol of the originals, so it never loads those.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// A file, a text in it, how often the text occurs, and its replacement.
const CHANGES: &[(&str, &str, usize, &str)] = &[
    // Hash every byte. With a sample, similar long strings all collide.
    ("lstring.c", "(l>>5)+1", 1, "1"),
    // A script has 8,000 stack slots in Redis. The rest is for the sandbox.
    ("lapi.c", "LUAI_MAXCSTACK", 2, "8500"),
    // A heap may have to wait before it grows: see `src/heap.rs`.
    (
        "lmem.c",
        "block = (*g->frealloc)(g->ud, block, osize, nsize);",
        1,
        "extern void flotilla_lua_heap_grows(size_t bytes);
         if (nsize > osize) flotilla_lua_heap_grows(g->totalbytes + (nsize - osize));
         block = (*g->frealloc)(g->ud, block, osize, nsize);",
    ),
    // CVE-2025-49844: the collector could free a chunk's name while the chunk is parsed.
    (
        "lparser.c",
        "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        1,
        "setsvalue2s(L, L->top, luaS_new(L, name));
         incr_top(L);
         luaX_setinput(L, &lexstate, z, rawtsvalue(L->top - 1));",
    ),
    ("lparser.c", "return funcstate.f;", 1, "L->top--; return funcstate.f;"),
    // CVE-2025-46817: signed overflows in `unpack`, and in the lookup of the lowest index.
    ("lbaselib.c", "n = e - i + 1;", 1, "n = (unsigned)e - (unsigned)i < INT_MAX ? e - i + 1 : 0;"),
    ("lbaselib.c", "while (i++ < e)", 1, "while (i < e && (i++, 1))"),
    ("ltable.c", "cast(unsigned int, key-1)", 1, "cast(unsigned int, key) - 1"),
    // CVE-2025-46819: the length of a long string's delimiter could overflow. No longer one than
    // this fits into a script's heap.
    (
        "llex.c",
        "count++;",
        1,
        "if (++count > (1 << 27)) luaX_lexerror(ls, \"invalid long string delimiter\", 0);",
    ),
];

/// The argument with which this program only compiles the original sources.
const PROBE: &str = "probe";

fn main() -> Result<(), Box<dyn Error>> {
    if env::args().nth(1).as_deref() == Some(PROBE) {
        lua_src::Build::new().opt_level("0").try_build(lua_src::Lua51)?;
        return Ok(());
    }
    println!("cargo:rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let sources = find_sources(&out.join(PROBE))?;
    let mut build = cc::Build::new();
    for changes in CHANGES.chunk_by(|a, b| a.0 == b.0) {
        let name = changes[0].0;
        let mut text = fs::read_to_string(sources.join(name))?;
        for (_, old, count, new) in changes {
            if text.matches(old).count() != *count {
                return Err(format!("Lua's {name} does not contain `{old}` {count} times").into());
            }
            text = text.replace(old, new);
        }
        fs::write(out.join(name), text)?;
        build.file(out.join(name));
    }
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        build.define("LUA_USE_APICHECK", None);
    }
    build.include(sources).warnings(false).link_lib_modifier("+whole-archive");
    build.compile("flotilla_lua");
    Ok(())
}

/// `lua-src` does not say where its sources are, but the compiler's dependency files do. It takes
/// compiler flags only from the environment, so it runs in a child process.
fn find_sources(scratch: &Path) -> Result<PathBuf, Box<dyn Error>> {
    if scratch.exists() {
        fs::remove_dir_all(scratch)?;
    }
    let flags = format!("{} -MMD", env::var("CFLAGS").unwrap_or_default());
    let mut probe = Command::new(env::current_exe()?);
    if !probe.arg(PROBE).env("OUT_DIR", scratch).env("CFLAGS", flags).status()?.success() {
        return Err("cannot compile Lua".into());
    }
    for entry in fs::read_dir(scratch.join("lib"))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lstring.d") {
            // A Make rule, in which spaces, `#` and `$` are escaped.
            let rule = fs::read_to_string(path)?.replace("\\ ", "\0");
            if let Some(dir) = rule.split_whitespace().find_map(|it| it.strip_suffix("lstring.c")) {
                return Ok(dir.replace('\0', " ").replace("\\#", "#").replace("$$", "$").into());
            }
        }
    }
    Err("cannot find Lua's sources: the C compiler wrote no dependency file for -MMD".into())
}
