//! Parsers for durations, sizes, percentages and bit rates: `150ms`, `4GiB`, `1%`, `100mbit`.

use crate::duration::{Ms, split_unit};
use std::time::Duration;

/// The text is not a quantity of the expected kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text:.40}` is not {expected}")]
pub struct UnitError {
    text: String,
    expected: &'static str,
}

/// A count with its noun: `1 replica`, `3 replicas`.
#[doc(hidden)]
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Parses a duration of up to a week: `60ms`, `1.5s`, `5min`, `1h 30m`.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    // The limit keeps the callers' arithmetic far from overflow.
    duration_up_to(text, 7.0 * 86_400.0, "a duration up to 7 days")
}

/// Parses a network delay. Ten minutes one way is beyond every network.
pub fn parse_delay(text: &str) -> Result<Duration, UnitError> {
    duration_up_to(text, 600.0, "a duration up to 600s")
}

fn duration_up_to(text: &str, max: f64, limit: &'static str) -> Result<Duration, UnitError> {
    let bad = |expected| UnitError { text: text.into(), expected };
    let ms: Ms = text.parse().map_err(|_| bad("a duration such as 60ms, 1.5s, 5min or 1h"))?;
    let seconds = ms.ms() / 1000.0;
    if seconds > max { Err(bad(limit)) } else { Ok(Duration::from_secs_f64(seconds)) }
}

/// Parses a whole number: `4`, `10_000`. Commas are refused, since they may mean a fraction.
pub fn parse_number(text: &str) -> Result<u64, UnitError> {
    let bad = |_| UnitError { text: text.into(), expected: "a whole number of at least 0" };
    text.trim().replace('_', "").parse().map_err(bad)
}

/// Parses a number of bytes: `4096`, `4GiB`, `1.5 gb`, `512Mi`, in any case. The units are those of
/// Redis: `kb`, `mb`, `gb` and `tb` are powers of 1,024, like `kib` and `ki`, and `k`, `m`, `g` and
/// `t` are powers of 1,000.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let bad = || UnitError { text: text.into(), expected: "a size such as 4096, 64MiB or 4GiB" };
    let lower = text.trim().to_ascii_lowercase().replace('_', "");
    let (number, unit) = split_unit(&lower);
    let factor = match unit.as_bytes() {
        b"" | b"b" | b"byte" | b"bytes" => 1,
        [prefix, rest @ ..] => {
            let power = b"kmgt".iter().position(|known| known == prefix).ok_or_else(bad)?;
            let base: u64 = match rest {
                b"" => 1000,
                b"b" | b"i" | b"ib" => 1024,
                _ => return Err(bad()),
            };
            base.pow(power as u32 + 1)
        }
    };
    if let Ok(whole) = number.parse::<u64>() {
        return whole.checked_mul(factor).ok_or_else(bad);
    }
    // A fraction of a byte is a forgotten unit or a separator of thousands.
    let bytes = number.parse::<f64>().map_err(|_| bad())? * factor as f64;
    if factor > 1 && bytes < u64::MAX as f64 { Ok(bytes.round() as u64) } else { Err(bad()) }
}

/// Parses a size into whole MiB, which is also the unit of a bare number.
pub fn parse_mebibytes(text: &str) -> Result<u64, UnitError> {
    parse_number(text).or_else(|_| match parse_size(text)? {
        bytes if bytes % (1 << 20) == 0 => Ok(bytes >> 20),
        _ => Err(UnitError { text: text.into(), expected: "a whole number of MiB" }),
    })
}

/// Parses a percentage from `0%` to `100%`, and returns its number.
pub fn parse_percent(text: &str) -> Result<f64, UnitError> {
    const EXPECTED: &str = "a percentage between 0% and 100%";
    let percent = scaled(text, &[("%", 1.0)], EXPECTED).ok().filter(|percent| *percent <= 100.0);
    percent.ok_or_else(|| UnitError { text: text.into(), expected: EXPECTED })
}

/// Parses a probability: `1%`, `0.1%`, `0`. The result is between 0 and 1.
pub fn parse_share(text: &str) -> Result<f64, UnitError> {
    const EXPECTED: &str = "a percentage between 0% and 100%, such as 0.1%";
    let number = scaled(text.strip_suffix('%').unwrap_or(text), &[("", 0.01)], EXPECTED)
        .map_err(|_| UnitError { text: text.into(), expected: EXPECTED })?;
    if number > 1.0 {
        return Err(UnitError { text: text.into(), expected: EXPECTED });
    }
    Ok(number)
}

/// Parses a bandwidth into bits per second: `100mbit`, `1gbit`, `500kbit`; `0` or `none` means
/// without a limit.
pub fn parse_rate(text: &str) -> Result<Option<u64>, UnitError> {
    const UNITS: &[(&str, f64)] = &[("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)];
    let lower = text.trim().to_ascii_lowercase().replace("bps", "bit");
    if matches!(lower.as_str(), "0" | "none") {
        return Ok(None);
    }
    let bits =
        scaled(lower.trim_end_matches("/s"), UNITS, "a rate such as 100mbit, 1gbit or none")?;
    if bits < 8_000.0 {
        return Err(UnitError { text: text.into(), expected: "a rate of at least 8kbit, or none" });
    }
    Ok(Some(bits as u64))
}

fn scaled(text: &str, units: &[(&str, f64)], expected: &'static str) -> Result<f64, UnitError> {
    let bad = || UnitError { text: text.to_owned(), expected };
    let (number, unit) = split_unit(text.trim());
    let number: f64 = number.parse().map_err(|_| bad())?;
    let (_, factor) = units.iter().find(|(name, _)| *name == unit).ok_or_else(bad)?;
    Ok(number * factor)
}

/// A size for people, in MiB or GiB.
pub fn format_size(bytes: u64) -> String {
    match bytes as f64 / f64::from(1 << 20) {
        mib if mib < 1024.0 => format!("{mib:.1} MiB"),
        mib => format!("{:.1} GiB", mib / 1024.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn sizes_have_the_units_of_redis() {
        for text in ["4GiB", "4gb", "4 GB", " 4Gi ", "4096MiB", "4_294_967_296", "4.0gib"] {
            assert_eq!(parse_size(text), Ok(4 << 30), "{text}");
        }
        assert_eq!((parse_size("4g"), parse_size("1.5k")), (Ok(4_000_000_000), Ok(1500)));
        assert_eq!(
            ["512", "1.5GiB", "1k"].map(|it| parse_mebibytes(it).ok()),
            [Some(512), Some(1536), None]
        );
        for text in ["", "GiB", "-1", "1.5", "1,5GiB", "4GiBs", "4x", "50%", "99999999tb", "1e3"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

        #[test]
        fn a_size_is_its_number_times_its_unit(
            number in 0u64..1 << 20,
            power in 0usize..4,
            suffix in "[iI]?[bB]",
            space in " ?",
        ) {
            let text = format!("{number}{space}{}{suffix}", ["k", "M", "g", "T"][power]);
            prop_assert_eq!(parse_size(&text), Ok(number << (10 * (power + 1))));
        }

        #[test]
        fn no_text_makes_a_parser_panic(text in "[0-9._ ]{0,24}(\\PC|[kmgtibsh%]){0,4}") {
            let _ = (parse_size(&text), parse_number(&text), parse_percent(&text));
            let _ = (parse_duration(&text), parse_rate(&text));
        }
    }

    #[test]
    fn quantities_are_read_as_operators_write_them() {
        assert_eq!(parse_duration("150ms"), Ok(Duration::from_millis(150)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("200us"), Ok(Duration::from_micros(200)));
        assert_eq!(parse_duration("1 h"), Ok(Duration::from_secs(3600)));
        assert!(parse_delay("1h").is_err());
        assert_eq!(parse_rate("100 Mbit/s"), parse_rate("100Mbps"));
        assert_eq!(parse_share("1%"), Ok(0.01));
        assert_eq!(parse_share("0"), Ok(0.0));
        assert_eq!(parse_rate("100mbit"), Ok(Some(100_000_000)));
        assert_eq!(parse_rate("none"), Ok(None));
    }

    #[test]
    fn what_is_no_quantity_is_refused() {
        for text in ["", "ms", "-1ms", "5", "1x", "1e9s", "999999s", "1..2ms"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        for text in ["", "%", "101%", "-1%", "x"] {
            assert!(parse_share(text).is_err(), "{text}");
        }
        for text in ["", "5", "mbit", "1kbit", "-1mbit"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
