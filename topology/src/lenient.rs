//! Readers for configuration values as people type them, for `#[serde(deserialize_with = "...")]`.
//!
//! Each reader fits a plain field and an `Option`. An optional field also needs
//! `#[serde(default)]`.
//!
//! | reader | accepts |
//! |---|---|
//! | [`number`] | `4`, `"4"`, `"10_000"` |
//! | [`size`] | `4096`, `"4GiB"`, `"4gb"`, `"1.5 G"` |
//! | [`rate`] | a size, with or without `/s` |
//! | [`millis`], [`fractional_millis`], [`seconds`] | a number in that unit, `"500ms"`, `"5min"` |
//! | [`duration`] | `"500ms"`, `"1h 30min"`, `0` |
//! | [`flag`] | `true`, `"yes"`, `"off"`, `1` |
//! | [`word`] | an enum's lowercase variant, in any case |
//! | [`name`] | a string, or an integer as its digits |
//! | [`list`] | an array of strings, or one string with commas |
//! | [`address`], [`addresses`] | `"host:port"`, `":port"`, `port` |
//! | [`secret`] | a string, which no error quotes |

use crate::duration::Ms;
use crate::units::{parse_number, parse_size};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use std::time::Duration;
use toml::Value;

/// The usual cause of a line that is not TOML, to append to the parser's message.
pub fn syntax_hint(line: &str) -> &'static str {
    let value = line.split_once('=').map(|(_, value)| value.trim());
    match value {
        _ if line.contains(['“', '”', '‘', '’', '„']) => {
            "; use plain quotes, not typographic ones"
        }
        _ if line.contains('\u{a0}') => "; the line has a no-break space",
        _ if line.contains('\0') => "; save the file as UTF-8",
        Some(value) if value.starts_with('"') && value.contains('\\') => {
            "; put text with backslashes in single quotes"
        }
        Some(value) if !value.starts_with(['"', '\'', '[', '{']) => {
            "; put text in quotes, also a size or a duration such as \"4GiB\""
        }
        None if !line.trim_start().starts_with(['[', '"']) => "; write `key = value`",
        _ => "",
    }
}

/// Reads any value, rewrites it in its strict form, and gives that to the field's own type.
pub fn rewritten<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
    rewrite: impl FnOnce(Value) -> Result<Value, String>,
) -> Result<T, D::Error> {
    let value = rewrite(Value::deserialize(from)?).map_err(D::Error::custom)?;
    value.try_into().map_err(|error: toml::de::Error| D::Error::custom(error.message()))
}

/// A string or a number as text.
fn text(value: &Value, expected: &str) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.trim().to_owned()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        other => Err(format!("expected {expected}, found a value of type {}", other.type_str())),
    }
}

fn integer(number: u64) -> Result<Value, String> {
    i64::try_from(number).map(Value::Integer).map_err(|_| format!("{number} is too large"))
}

/// A whole number that is not negative.
pub fn number<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| {
        integer(parse_number(&text(&value, "a number")?).map_err(|error| error.to_string())?)
    })
}

fn bytes(text: &str) -> Result<Value, String> {
    integer(parse_size(text).map_err(|error| error.to_string())?)
}

/// A number of bytes: see [`parse_size`].
pub fn size<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| bytes(&text(&value, "a size such as \"4GiB\"")?))
}

/// A number of bytes per second.
pub fn rate<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| {
        let text = text(&value, "a rate such as \"64MiB/s\"")?;
        bytes(["/s", "/sec"].iter().find_map(|per| text.strip_suffix(per)).unwrap_or(&text))
    })
}

/// A duration as a multiple of `unit_ms`, which is also the unit of a bare number.
fn in_units(value: &Value, unit_ms: f64) -> Result<f64, String> {
    let text = text(value, "a duration such as \"500ms\"")?;
    match text.replace('_', "").parse().ok().and_then(Ms::new) {
        Some(bare) => Ok(bare.ms()),
        None => Ok(text.parse::<Ms>().map_err(|error| error.to_string())?.ms() / unit_ms),
    }
}

fn whole_units(value: &Value, unit_ms: f64, unit: &str) -> Result<Value, String> {
    if matches!(value, Value::Integer(0..)) {
        return Ok(value.clone());
    }
    let units = in_units(value, unit_ms)?;
    // The tolerance is for binary fractions: 1.1 s is not exactly 1,100 ms.
    if (units - units.round()).abs() > 1e-9 * units {
        return Err(format!("{value} is not a whole number of {unit}"));
    }
    integer(units.round() as u64)
}

/// Whole milliseconds.
pub fn millis<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| whole_units(&value, 1.0, "milliseconds"))
}

/// Whole microseconds, or -1.
#[doc(hidden)]
pub fn micros<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| match value {
        _ if text(&value, "").is_ok_and(|text| text == "-1") => Ok(Value::Integer(-1)),
        _ => whole_units(&value, 0.001, "microseconds"),
    })
}

/// Milliseconds, for an `f64`.
pub fn fractional_millis<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    rewritten(from, |value| in_units(&value, 1.0).map(Value::Float))
}

/// Whole seconds.
pub fn seconds<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| whole_units(&value, 1000.0, "seconds"))
}

/// A [`Duration`]. The key names no unit, so every value but 0 needs one.
pub fn duration<'de, D: Deserializer<'de>, T: From<Duration>>(from: D) -> Result<T, D::Error> {
    let text = text(&Value::deserialize(from)?, "a duration such as \"10m\"");
    let ms: Ms = text.map_err(D::Error::custom)?.parse().map_err(D::Error::custom)?;
    Duration::try_from_secs_f64(ms.ms() / 1000.0).map(T::from).map_err(D::Error::custom)
}

/// A [`duration`], or `"never"`.
#[doc(hidden)]
pub fn duration_or_never<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    match Value::deserialize(from)? {
        Value::String(text) if text.trim().eq_ignore_ascii_case("never") => Ok(None),
        other => duration(other).map_err(|error| D::Error::custom(error.message())),
    }
}

/// A boolean.
pub fn flag<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| {
        if value.is_bool() {
            return Ok(value);
        }
        match text(&value, "true or false")?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(Value::Boolean(true)),
            "false" | "no" | "off" | "0" => Ok(Value::Boolean(false)),
            other => Err(format!("`{other:.40}` is neither true nor false")),
        }
    })
}

/// An enum whose variants have lowercase names.
pub fn word<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| Ok(text(&value, "a word in quotes")?.to_ascii_lowercase().into()))
}

/// A name, which may consist of digits.
pub fn name<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| match value {
        Value::Integer(number) => Ok(number.to_string().into()),
        other => Ok(other),
    })
}

/// The items of a list that is written as one string.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

fn items(value: Value) -> Result<Vec<String>, String> {
    let all = match value {
        Value::Array(all) => all,
        one => vec![one],
    };
    let mut items = Vec::new();
    for one in &all {
        items.extend(split_list(&text(one, "a list of strings")?).map(str::to_owned));
    }
    Ok(items)
}

/// A list of strings that contain neither commas nor spaces.
pub fn list<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| items(value).map(Value::from))
}

fn is_port(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The host and the port of an address; either may be empty.
pub fn split_address(address: &str) -> (&str, &str) {
    match address.rsplit_once(':') {
        _ if is_port(address) => ("", address),
        Some(parts) if !address.ends_with(']') => parts,
        _ => (address, ""),
    }
}

/// An address to listen on. `:port` means all interfaces, as it does elsewhere. A bare port means
/// loopback, so that a port without a password is never exposed by accident.
pub fn listen_address(text: &str) -> String {
    match split_address(text) {
        ("", port) if is_port(text) => format!("127.0.0.1:{port}"),
        ("", port) if is_port(port) => format!("0.0.0.0:{port}"),
        _ => text.to_owned(),
    }
}

/// An address that takes a missing host or port from `default`.
pub fn completed_address(text: &str, default: &str) -> String {
    let ((host, port), default) = (split_address(text), split_address(default));
    let host = if host.is_empty() { default.0 } else { host };
    format!("{host}:{}", if port.is_empty() { default.1 } else { port })
}

/// Whether the text is `host:port`.
pub fn is_address(text: &str) -> bool {
    let (host, port) = split_address(text);
    !host.is_empty() && !host.contains(['/', '@', ' ']) && port.parse::<u16>().is_ok()
}

/// An address as typed, for [`completed_address`].
pub fn partial_address<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    rewritten(from, |value| text(&value, "\"host:port\"").map(Value::from))
}

/// An address to listen on: see [`listen_address`].
pub fn address<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    rewritten(from, |value| Ok(listen_address(&text(&value, "\"host:port\"")?).into()))
}

/// A [`list`] of addresses to dial. One without a host is on this machine.
pub fn addresses<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    let complete = |item: String| match split_address(&item) {
        ("", port) => format!("127.0.0.1:{port}"),
        _ => item,
    };
    rewritten(from, |value| Ok(items(value)?.into_iter().map(complete).collect::<Vec<_>>().into()))
}

/// A password. A number is refused, because TOML does not keep how it was written.
pub fn secret<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    const NOT_TEXT: &str = "a password must be a string: put it in quotes";
    // The parser's own error quotes a number that is too large.
    match Value::deserialize(from) {
        Ok(value @ Value::String(_)) => value.try_into().map_err(|_| D::Error::custom(NOT_TEXT)),
        _ => Err(D::Error::custom(NOT_TEXT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ClusterId;

    fn value(text: &str) -> Value {
        format!("key = {text}").parse::<toml::Table>().unwrap()["key"].clone()
    }

    #[test]
    fn numbers_and_sizes_fit_every_field_type() {
        assert_eq!(number::<_, Option<usize>>(value("'4'")).unwrap(), Some(4));
        assert_eq!(number::<_, ClusterId>(value("' 7 '")).unwrap(), ClusterId(7));
        assert_eq!(number::<_, u32>(value("1e4")).unwrap(), 10_000);
        assert_eq!(size::<_, u64>(value("'4gb'")).unwrap(), 4 << 30);
        assert_eq!(rate::<_, u64>(value("'64 MiB/s'")).unwrap(), 64 << 20);
        for bad in ["300", "-1", "1.5", "'1,000'", "true", "[1]"] {
            assert!(number::<_, u8>(value(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_duration_is_converted_to_the_unit_of_its_key_and_never_rounded() {
        for (text, ms) in [("500", 500), ("'500'", 500), ("'1.1s'", 1100), ("'5min'", 300_000)] {
            assert_eq!(millis::<_, u64>(value(text)).unwrap(), ms, "{text}");
        }
        assert_eq!(seconds::<_, u64>(value("'1 day'")).unwrap(), 86_400);
        assert_eq!(fractional_millis::<_, f64>(value("'250us'")).unwrap(), 0.25);
        assert_eq!(duration::<_, Duration>(value("0")).unwrap(), Duration::ZERO);
        let error = seconds::<_, u64>(value("'1500ms'")).unwrap_err().to_string();
        assert!(error.contains("not a whole number of seconds"), "{error}");
        for bad in ["-1", "0.5", "nan", "inf", "'soon'", "'1ns'"] {
            assert!(millis::<_, u64>(value(bad)).is_err(), "{bad}");
        }
        assert!(duration::<_, Duration>(value("60")).is_err(), "the unit is not guessed");
    }

    #[test]
    fn addresses_are_completed() {
        for (text, full) in
            [("6379", "127.0.0.1:6379"), ("':6379'", "0.0.0.0:6379"), ("' [::]:6379'", "[::]:6379")]
        {
            assert_eq!(address::<_, String>(value(text)).unwrap(), full);
        }
        for text in ["'a:1, 127.0.0.1:2'", "['a:1', 2]", "'a:1 :2'"] {
            assert_eq!(addresses::<_, Vec<String>>(value(text)).unwrap(), ["a:1", "127.0.0.1:2"]);
        }
        for (text, full) in [("", "h:1"), ("2", "h:2"), ("g", "g:1"), ("[::1]", "[::1]:1")] {
            assert_eq!(completed_address(text, "h:1"), full);
        }
        assert!(["a", ":1", "a:65536", "http://a:1"].iter().all(|text| !is_address(text)));
    }

    #[test]
    fn flags_take_the_usual_words_and_a_password_is_never_quoted() {
        for (text, on) in [("true", true), ("'Yes'", true), ("'OFF'", false), ("0", false)] {
            assert_eq!(flag::<_, bool>(value(text)).unwrap(), on, "{text}");
        }
        assert!(flag::<_, bool>(value("'maybe'")).is_err());
        assert_eq!(secret::<_, String>(value("' a '")).unwrap(), " a ");
        let error = secret::<_, String>(value("123456")).unwrap_err().to_string();
        assert!(error.contains("quotes") && !error.contains("123456"), "{error}");
    }
}
