//! Warnings for valid quantities that their author may have meant differently by a large factor:
//! bits or bytes, minutes or months. They keep their values, because existing files rely on them.

use flotilla_topology::duration::Ms;
use flotilla_topology::units::{parse_rate, parse_size};
use toml::{Table, Value};

/// How the keys of durations end.
const DURATION_KEYS: [&str; 6] =
    ["_ms", "_seconds", "_after", "_every", "keep_before_rewind", "wants.rpo"];

/// The warnings for the text of a server's file or a topology file; none if it is not TOML.
pub fn in_file(text: &str) -> Vec<String> {
    text.parse::<Table>().map(|table| in_table("", &table)).unwrap_or_default()
}

fn in_table(prefix: &str, table: &Table) -> Vec<String> {
    table.iter().flat_map(|(name, value)| in_value(&format!("{prefix}{name}"), value)).collect()
}

fn in_value(key: &str, value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => Vec::from_iter(in_string(key, text.trim())),
        Value::Table(table) => in_table(&format!("{key}."), table),
        Value::Array(entries) => entries
            .iter()
            .flat_map(|entry| match entry.get("name").and_then(Value::as_str) {
                Some(name) => in_value(&format!("{key}.{name}"), entry),
                None => in_value(key, entry),
            })
            .collect(),
        _ => Vec::new(),
    }
}

fn in_string(key: &str, text: &str) -> Option<String> {
    if key.ends_with("bandwidth") || key.contains("bandwidth_to.") {
        bit_rate(key, text).or_else(|| byte_rate(key, text, true))
    } else if key.ends_with("_bytes_per_second") {
        byte_rate(key, text, false)
    } else if DURATION_KEYS.iter().any(|end| key.ends_with(end)) {
        minutes(key, text)
    } else {
        None
    }
}

/// Splits `100 Mb/s` into `100` and `Mb/s`.
fn number_and_unit(text: &str) -> Option<(&str, &str)> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    Some((number.trim(), unit))
}

/// Warns of a rate that is read as bits but looks like bytes: `100MBps`.
pub fn bit_rate(key: &str, text: &str) -> Option<String> {
    let bits = parse_rate(text).ok()??;
    let mbit = bits as f64 / 1e6;
    (text.contains("Bp") || text.contains("BP")).then(|| {
        format!(
            "{key} (`{text}`) is read as bits, {mbit} Mbit/s: write `{mbit}mbit` for that, or \
             `{}mbit` if you mean bytes",
            mbit * 8.0
        )
    })
}

/// Warns of a rate that is read as bytes but may mean bits: `100Mb/s`. `100M` and Redis' `100mb`
/// are in doubt only if the key also `takes_bits`.
fn byte_rate(key: &str, text: &str, takes_bits: bool) -> Option<String> {
    let size = text.trim_end_matches("/sec").trim_end_matches("/s").trim_end();
    let bytes = parse_size(size).ok().filter(|bytes| *bytes > 0)?;
    let (number, unit) = number_and_unit(size)?;
    let says_bytes = unit.ends_with('B') || unit.to_ascii_lowercase().starts_with("byte");
    let says_bits = unit.ends_with('b') && (size != text || unit.starts_with(char::is_uppercase));
    if says_bytes || !(says_bits || takes_bits) {
        return None;
    }
    // Without its `b`, a prefix is a power of 1,000, as it is in a bit rate.
    let bits = parse_size(size.trim_end_matches('b')).ok()?;
    let same = match unit.as_bytes() {
        [prefix, _, ..] => format!("{number}{}iB/s", char::from(prefix.to_ascii_uppercase())),
        _ => format!("{bytes}B/s"),
    };
    let other =
        if takes_bits { format!("{}mbit", bits as f64 / 1e6) } else { format!("{}B/s", bits / 8) };
    Some(format!(
        "{key} (`{text}`) is read as bytes, {:.1} Mbit/s: write `{same}` for that, or `{other}` if \
         you mean bits",
        bytes as f64 * 8.0 / 1e6
    ))
}

/// Warns of the unit `M`, which means months in the flags of backups.
fn minutes(key: &str, text: &str) -> Option<String> {
    let (number, unit) = number_and_unit(text)?;
    (unit == "M" && text.parse::<Ms>().is_ok()).then(|| {
        format!(
            "{key} (`{text}`) is read as minutes: write `{number}min` for that, or days such as \
             `30d` if you mean months"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SNAPSHOTS: &str = "raft.snapshot_bytes_per_second";

    fn warnings(key: &str, text: &str) -> Vec<String> {
        in_file(&format!("{key} = '{text}'"))
    }

    #[test]
    fn a_warning_has_the_meaning_and_two_clear_spellings() {
        for (key, text, meaning, spellings) in [
            ("bandwidth", "100Mb/s", "bytes, 838.9 Mbit/s", ["100MiB/s", "100mbit"]),
            ("bandwidth", "1 Gb/s", "bytes, 8589.9 Mbit/s", ["1GiB/s", "1000mbit"]),
            ("bandwidth", "100MBps", "bits, 100 Mbit/s", ["100mbit", "800mbit"]),
            ("bandwidth_to.west", "1M", "bytes, 8.0 Mbit/s", ["1000000B/s", "1mbit"]),
            (SNAPSHOTS, "8mb/sec", "bytes, 67.1 Mbit/s", ["8MiB/s", "1000000B/s"]),
            ("keep_before_rewind", "1M", "minutes", ["1min", "30d"]),
        ] {
            let line = warnings(key, text).concat();
            assert!(line.starts_with(&format!("{key} (`{text}`) is read as {meaning}")), "{line}");
            for clear in spellings {
                assert!(line.contains(&format!("`{clear}`")), "{line}");
                assert!(warnings(key, clear).is_empty(), "{clear}");
            }
        }
    }

    #[test]
    fn clear_and_invalid_values_and_other_keys_have_no_warning() {
        for text in ["100Mbps", "100 MBit/s", "12MB/s", "125000", "none", "0", "", "é", "Mb/s"] {
            assert!(warnings("bandwidth", text).is_empty(), "{text}");
        }
        for (key, text) in [
            (SNAPSHOTS, "64mb"),
            ("memory", "512M"),
            ("requirepass", "100Mb/s"),
            ("audit_every", "1H30M"),
        ] {
            assert!(warnings(key, text).is_empty(), "{key}");
        }
    }

    #[test]
    fn an_entry_of_a_topology_is_named() {
        let line = in_file("[[host]]\nname = 'a'\nsettings.syncer.bandwidth = '1Gb'").concat();
        assert!(line.starts_with("host.a.settings.syncer.bandwidth (`1Gb`)"), "{line}");
    }
}
