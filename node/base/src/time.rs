//! Times in flags, command arguments and keys: Unix times and ISO 8601.
//!
//! The number of digits gives the unit of a Unix time, so bounds and keys need not use the same
//! one. A number of any other length is not a time. Guessing a unit for it would take an id or a
//! date such as 20260301 for a time in 1970, and a clean of old data would delete it.

mod suffix;

use chrono::{DateTime, NaiveDate, NaiveTime, SecondsFormat};
use std::ops::RangeInclusive;
use suffix::Suffix;

/// Nanoseconds since 1970.
pub type Nanos = i128;

pub const NANOS_PER_MS: Nanos = 1_000_000;
const NANOS_PER_SECOND: Nanos = 1_000_000_000;
const NANOS_PER_HOUR: Nanos = 3_600 * NANOS_PER_SECOND;
pub const NANOS_PER_DAY: Nanos = 24 * NANOS_PER_HOUR;
/// Digits of a Unix time in seconds between the years 2001 and 2286.
const SECONDS_DIGITS: usize = 10;

/// Milliseconds since 1970 in RFC 3339, in UTC.
pub fn format_time(ms: u64) -> String {
    match i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => ms.to_string(),
    }
}

/// Parses a restore point into milliseconds since 1970. A time without a zone is refused, because
/// a wrong guess would restore the wrong hour. A number whose length gives no unit is milliseconds.
pub fn parse_time(text: &str) -> Result<u64, String> {
    // ISO 8601 allows the minus sign U+2212 in an offset.
    let ms = match read(text.replace('\u{2212}', "-").as_bytes()) {
        Some((Time { nanos, open_unit: None }, [])) => {
            u64::try_from(nanos.div_euclid(NANOS_PER_MS)).ok()
        }
        _ => text.parse().ok(),
    };
    ms.ok_or_else(|| {
        "expected a time with its zone, such as 2026-03-01T14:05:00Z or \
         2026-03-01T15:05:00.250+01:00, or seconds (10 digits) or milliseconds since 1970"
            .to_owned()
    })
}

/// The earliest and the latest reading of the time at the start of `text`. They differ if what
/// follows may belong to the time. `None` if a letter or digit follows it directly.
pub fn leading_time(text: &[u8]) -> Option<RangeInclusive<Nanos>> {
    let (Time { nanos, open_unit }, rest) = read(text)?;
    if rest.first().is_some_and(u8::is_ascii_alphanumeric) {
        return None;
    }
    let Some(unit) = open_unit else { return Some(nanos..=nanos) };
    let suffix = Suffix { text: rest, after_clock: unit < NANOS_PER_DAY };
    let (first, length) = if suffix.may_have_half_day() {
        (nanos - nanos.rem_euclid(NANOS_PER_DAY), NANOS_PER_DAY)
    } else {
        (nanos, if suffix.may_have_smaller_units() { unit } else { 1 })
    };
    // Zones range from +14:00 to -12:00.
    let (east, west) = if suffix.may_have_zone() { (14, 12) } else { (0, 0) };
    Some(first - east * NANOS_PER_HOUR..=first + length - 1 + west * NANOS_PER_HOUR)
}

/// The bound of a time range: a time, `0`, `-inf` or `+inf`.
pub fn bound(text: &[u8]) -> Option<Nanos> {
    match text {
        b"0" => Some(0),
        _ if text.eq_ignore_ascii_case(b"-inf") => Some(Nanos::MIN),
        _ if text.eq_ignore_ascii_case(b"+inf") => Some(Nanos::MAX),
        _ => read(text).filter(|(_, rest)| rest.is_empty()).map(|(time, _)| time.nanos),
    }
}

struct Time {
    nanos: Nanos,
    /// For an ISO time without a zone, which is read as UTC: the length of its last unit.
    open_unit: Option<Nanos>,
}

fn read(text: &[u8]) -> Option<(Time, &[u8])> {
    let mut input = Input(text);
    let is_date = text.get(4) == Some(&b'-');
    let time = if is_date { input.iso()? } else { Time { nanos: input.unix()?, open_unit: None } };
    Some((time, input.0))
}

/// The text that is left to read. The fields are split here because chrono's formats also accept
/// unpadded numbers and spaces, and would find times in more keys.
#[derive(Clone, Copy)]
struct Input<'t>(&'t [u8]);

impl<'t> Input<'t> {
    fn digits(&mut self) -> &'t [u8] {
        let length = self.0.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits;
        (digits, self.0) = self.0.split_at(length);
        digits
    }

    /// One of `marks` and the digits after it. Reads nothing unless their number fits.
    fn after(&mut self, marks: &[u8], fits: impl Fn(usize) -> bool) -> Option<&'t [u8]> {
        let (_, rest) = self.0.split_first().filter(|(mark, _)| marks.contains(mark))?;
        let mut rest = Input(rest);
        let digits = Some(rest.digits()).filter(|digits| fits(digits.len()))?;
        *self = rest;
        Some(digits)
    }

    fn two_digits_after(&mut self, marks: &[u8]) -> Option<Nanos> {
        self.after(marks, |length| length == 2).map(number)
    }

    /// The decimal fraction of a second; 0 if there is none.
    fn fraction(&mut self) -> Nanos {
        let digits = self.after(b".", |length| length > 0).unwrap_or_default();
        let digits = &digits[..digits.len().min(9)];
        number(digits) * Nanos::pow(10, 9 - digits.len() as u32)
    }

    fn unix(&mut self) -> Option<Nanos> {
        let padded = self.digits();
        let digits = &padded[padded.iter().position(|digit| *digit != b'0')?..];
        match digits.len().checked_sub(SECONDS_DIGITS)? {
            0 => Some(number(digits) * NANOS_PER_SECOND + self.fraction()),
            places @ (3 | 6 | 9) => Some(number(digits) * Nanos::pow(10, 9 - places as u32)),
            _ => None,
        }
    }

    fn iso(&mut self) -> Option<Time> {
        let year = number(Some(self.digits()).filter(|digits| digits.len() == 4)?);
        let (month, day) = (self.two_digits_after(b"-")?, self.two_digits_after(b"-")?);
        let date = NaiveDate::from_ymd_opt(year as i32, month as u32, day as u32)?;
        let midnight =
            Nanos::from(date.and_time(NaiveTime::MIN).and_utc().timestamp()) * NANOS_PER_SECOND;
        let Some(hour) = self.two_digits_after(b"Tt ") else {
            return Some(Time { nanos: midnight, open_unit: Some(NANOS_PER_DAY) });
        };
        let minute = self.two_digits_after(b":");
        // In `T14-15-00` the hyphens stand for colons: it is not 14:00 in the zone -15.
        if minute.is_none() && Input(self.0).two_digits_after(b"-").is_some() {
            return None;
        }
        let second = minute.and_then(|_| self.two_digits_after(b":"));
        let fraction = second.map_or(0, |_| self.fraction());
        let unit = match (minute, second) {
            (None, _) => NANOS_PER_HOUR,
            (_, None) => 60 * NANOS_PER_SECOND,
            _ => NANOS_PER_SECOND - fraction,
        };
        let (minute, second) = (minute.unwrap_or(0), second.unwrap_or(0));
        // A leap second is 60.
        if hour > 23 || minute > 59 || second > 60 {
            return None;
        }
        let before_zone = self.0.len();
        let minutes = hour * 60 + minute - self.offset_minutes()?;
        let nanos = midnight + (minutes * 60 + second) * NANOS_PER_SECOND + fraction;
        Some(Time { nanos, open_unit: (self.0.len() == before_zone).then_some(unit) })
    }

    /// The offset of the zone from UTC; 0 if there is none, and `None` if it is out of range.
    fn offset_minutes(&mut self) -> Option<Nanos> {
        if let [b'Z' | b'z', rest @ ..] = self.0 {
            self.0 = rest;
            return Some(0);
        }
        let sign = if self.0.starts_with(b"-") { -1 } else { 1 };
        let (hours, minutes) = match self.after(b"+-", |length| matches!(length, 2 | 4)) {
            None => return Some(0),
            Some(hours @ [_, _]) => (number(hours), self.two_digits_after(b":").unwrap_or(0)),
            Some(both) => (number(&both[..2]), number(&both[2..])),
        };
        (hours <= 23 && minutes <= 59).then_some(sign * (hours * 60 + minutes))
    }
}

/// The value of at most 19 digits.
fn number(digits: &[u8]) -> Nanos {
    digits.iter().fold(0, |number, digit| number * 10 + Nanos::from(digit - b'0'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_time_needs_its_zone() {
        assert_eq!(parse_time("1970-01-01T01:00:01.250+01:00"), Ok(1250));
        assert_eq!(parse_time("1250"), Ok(1250));
        for bad in ["2026-03-01T14:05:00", "yesterday", "1969-01-01T00:00:00Z", "-5", ""] {
            assert!(parse_time(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn restore_and_clean_read_a_unix_time_alike() {
        for text in ["1772373900", "1772373900000", "1772373900000000", "1772373900000000000"] {
            assert_eq!(parse_time(text).map(format_time).unwrap(), "2026-03-01T14:05:00.000Z");
            assert_eq!(bound(text.as_bytes()), Some(1_772_373_900 * NANOS_PER_SECOND));
        }
        assert_eq!(parse_time("1772373900.25"), Ok(1_772_373_900_250));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn rfc_3339_is_read_as_chrono_reads_it(
            date in "(19[67]|20[0-9])[0-9]-(0[1-9]|1[0-3])-[0-3][0-9]",
            time in "[Tt ][0-2][0-9]:[0-5][0-9]:([0-5][0-9]|6[01])(\\.[0-9]{1,12})?",
            zone in "[Zz]|[-+\u{2212}][0-2][0-9]:[0-6][0-9]",
        ) {
            let text = format!("{date}{time}{zone}");
            let expected = DateTime::parse_from_rfc3339(&text).ok();
            let expected = expected.and_then(|time| u64::try_from(time.timestamp_millis()).ok());
            prop_assert_eq!(parse_time(&text).ok(), expected);
        }

        #[test]
        fn a_printed_time_can_be_typed(ms in 0u64..1 << 47, garbage: String) {
            prop_assert_eq!(parse_time(&format_time(ms)), Ok(ms));
            let _ = parse_time(&garbage);
        }
    }
}
