//! Fuzz targets for the parsers that scripts and their clients can reach.

use crate::libs::pattern::{Capture, Matcher};
use crate::libs::structs::Format;
use crate::libs::tree::{Event, Sink};
use crate::libs::{json, msgpack};
use crate::limits::Budget;
use crate::native::Native;
use crate::shebang;
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use std::time::Duration;

/// How long a pattern may backtrack. Whether it finishes does not change the target's result.
const MATCH_TIME_MAX: Duration = Duration::from_millis(10);

/// The targets of this crate.
pub fn targets() -> Vec<Target> {
    vec![
        target(
            "JSON of cjson",
            &[br#"{"a":[1,-2.5e3,true,null,{}],"\u00e9\ud83d\ude00\n":[]}"#, b" [0x1F,-inf,nan] "],
            |text| is_one_value(|sink| json::parse(text, 1000, false, sink)),
        ),
        target(
            "MessagePack of cmsgpack",
            &[
                b"\x82\xA1a\x93\x01\xFF\xC0\xD9\x01b\xDC\0\x02\xC3\xCA\x3F\xC0\0\0",
                b"\xDF\0\0\0\x01\xCF\0\0\x01\0\0\0\0\0\xD1\xFF\x38",
            ],
            |mut input| is_one_value(|sink| msgpack::parse(&mut input, sink)),
        ),
        target("format of struct", &[b">!4bBhHi3I16 <lLTfdxc12c0s"], |text| {
            let padded = |offset: usize| {
                Format::new(text).all(|field| field.is_ok_and(|it| it.padding(offset) < 32))
            };
            padded(0) && padded(7)
        }),
        target(
            "Lua pattern and text",
            &[b"^(%a+)=()(%b{})%s*[^%d-]-%1?$\nkey={a{b}} xkey?", b"%f[%w]((a*)(.))%3+\n aabb+"],
            is_searched,
        ),
        target(
            "shebang",
            &[b"#!lua flags=no-writes,allow-oom\nreturn 1", b"#!LUA name=my_lib1\r\nlocal a"],
            |text| {
                let script = shebang::script(text).ok().map(|(_, code)| code);
                let code = script.or(shebang::library(text).ok().map(|(_, code)| code));
                code.inspect(|code| assert!(text.ends_with(code))).is_some()
            },
        ),
    ]
}

/// A format that is only read. `accepts` asserts what must hold for the result.
fn target(name: &'static str, corpus: &[&'static [u8]], accepts: fn(&[u8]) -> bool) -> Target {
    let corpus = corpus.iter().map(|bytes| Bytes::from_static(bytes)).collect();
    Target::of_bytes(name, corpus, move |bytes| match accepts(bytes) {
        true => Ok(bytes.clone()),
        false => Err(DecodeError { expected: name, offset: 0 }),
    })
}

/// Whether a parser accepts its input. If so, its events must describe exactly one value.
fn is_one_value(parse: impl FnOnce(Sink<'_>) -> Native<()>) -> bool {
    // For the top level and each open table: whether it is a map, and its number of values.
    let mut open = vec![(false, 0)];
    let parsed = parse(&mut |event| {
        if event == Event::End {
            let (is_map, values) = open.pop().expect("the top level is never closed");
            assert!(!is_map || values % 2 == 0, "a key has no value");
            return Ok(());
        }
        open.last_mut().expect("the top level is never closed").1 += 1;
        if matches!(event, Event::BeginArray | Event::BeginMap) {
            open.push((event == Event::BeginMap, 0));
        }
        Ok(())
    });
    assert!(parsed.is_err() || open == [(false, 1)], "{open:?}");
    parsed.is_ok()
}

/// Searches the rest of the input for the pattern in its first line.
fn is_searched(input: &[u8]) -> bool {
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return false };
    let (pattern, text, budget) = (&input[..end], &input[end + 1..], Budget::new(MATCH_TIME_MAX));
    let mut matcher = Matcher::new(text, pattern, true, &budget);
    if let Ok(Some(found)) = matcher.search(0) {
        assert!(found.start <= found.end && found.end <= text.len(), "{found:?}");
        for capture in matcher.captures() {
            let (start, end) = match capture {
                Capture::Text(range) => (range.start, range.end),
                Capture::Position(offset) => (*offset, *offset),
            };
            assert!(found.start <= start && start <= end && end <= found.end, "{capture:?}");
        }
    }
    true
}
