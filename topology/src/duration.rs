//! Durations in flags and configuration files: `60ms`, `1.5s`, `0`, `5min`, `1h 30m`.

use serde::{Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A duration in milliseconds, finite and not negative.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Default)]
pub struct Ms(f64);

impl Ms {
    /// `ms` milliseconds; `None` when negative, infinite or not a number.
    pub fn new(ms: f64) -> Option<Ms> {
        // Adding zero turns -0.0 into 0.0, which would be written as `-0ms` and not be read again.
        (ms.is_finite() && ms >= 0.0).then_some(Ms(ms + 0.0))
    }

    /// The duration in milliseconds.
    pub fn ms(self) -> f64 {
        self.0
    }
}

/// The text is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a duration: write a number and us, ms, s, m, h or d, as in \"60ms\"")]
pub struct DurationError(String);

impl DurationError {
    fn quoting(text: &str) -> DurationError {
        DurationError(text.chars().take(40).collect())
    }
}

impl FromStr for Ms {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Ms, DurationError> {
        // In lower case, because `humantime` takes `5M` for five months.
        let lower = text.trim().to_lowercase().replace(['µ', 'μ'], "u");
        let ms = single_term(&lower)
            .or_else(|| Some(humantime::parse_duration(&lower).ok()?.as_nanos() as f64 / 1e6));
        ms.and_then(Ms::new).ok_or_else(|| DurationError::quoting(text))
    }
}

/// A duration of any length, such as a retention time. It has the forms of [`Ms`], except that the
/// unit `M` means months: reading an existing `--keep 5M` as minutes would delete data.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// Its length.
    pub duration: Duration,
    /// A line for the operator, if the text has the unit `M`.
    pub warning: Option<String>,
}

impl FromStr for Period {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Period, DurationError> {
        let has_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
        let duration = match humantime::parse_duration(text) {
            Ok(exact) => Some(exact),
            // In a form such as `1H30M`, either meaning would be a guess.
            Err(_) if has_months => None,
            Err(_) => Duration::try_from_secs_f64(text.parse::<Ms>()?.ms() / 1000.0).ok(),
        };
        let duration = duration.ok_or_else(|| DurationError::quoting(text))?;
        let warning = has_months.then(|| {
            let (months, minutes) = (text.replace('M', "months"), text.replace('M', "min"));
            let days = duration.as_secs_f64() / 86_400.0;
            format!(
                "`{text}` means {months} here ({days:.1} days), although M means minutes in other \
                 flags and in files: write `{months}` or `{minutes}`"
            )
        });
        Ok(Period { duration, warning })
    }
}

/// Splits after the digits, and drops the space before the unit.
pub(crate) fn split_unit(text: &str) -> (&str, &str) {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    (&text[..digits], text[digits..].trim_start())
}

/// One number with a short unit. Unlike `humantime`, this takes any number of decimals.
fn single_term(text: &str) -> Option<f64> {
    let (number, unit) = split_unit(text);
    let number: f64 = number.parse().ok()?;
    match unit {
        "" if number == 0.0 => Some(0.0),
        "us" => Some(number / 1000.0),
        "ms" => Some(number),
        "s" => Some(number * 1000.0),
        "m" => Some(number * 60_000.0),
        _ => None,
    }
}

impl fmt::Display for Ms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 >= 1000.0 && self.0 % 1000.0 == 0.0 {
            write!(f, "{}s", self.0 / 1000.0)
        } else {
            write!(f, "{}ms", self.0)
        }
    }
}

impl Serialize for Ms {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn units_are_read() {
        for (text, ms) in [("60ms", 60.0), ("1.5s", 1500.0), ("250us", 0.25), ("2m", 120_000.0)] {
            assert_eq!(text.parse::<Ms>().unwrap().ms(), ms);
        }
        for text in ["1.5h", "90min", " 90 Minutes ", "1h 30m", "1H30M", "5400 sec"] {
            assert_eq!(text.parse::<Ms>().unwrap().ms(), 5_400_000.0, "{text}");
        }
        assert_eq!("0".parse::<Ms>().unwrap().ms(), 0.0);
        assert_eq!("0 s".parse::<Ms>().unwrap().ms(), 0.0);
    }

    #[test]
    fn what_is_no_duration_is_refused() {
        for text in ["", "60", "ms", "-1ms", "1e9ms", "1x", ".ms", "1.2.3s", "NaNms", "infs"] {
            assert!(text.parse::<Ms>().is_err(), "{text}");
        }
        assert!(Ms::new(f64::NAN).is_none() && Ms::new(f64::INFINITY).is_none());
    }

    #[test]
    fn a_capital_m_is_months_with_a_warning_in_a_period_and_minutes_elsewhere() {
        assert_eq!("5M".parse::<Ms>().unwrap().ms(), 300_000.0);
        let Period { duration, warning } = "5M".parse().unwrap();
        assert_eq!(duration, Duration::from_secs(5 * 2_630_016));
        assert!(warning.unwrap().starts_with("`5M` means 5months here (152.2 days)"));
        assert_eq!("5months".parse(), Ok(Period { duration, warning: None }));
        for text in ["5m", "5min", "5 Minutes", "300000MS"] {
            let duration = Duration::from_secs(300);
            assert_eq!(text.parse(), Ok(Period { duration, warning: None }), "{text}");
        }
        for text in ["1H30M", "0.1M", ".5M", "5", "", "99999999999999999999999s"] {
            assert!(text.parse::<Period>().is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(7),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_period_differs_from_other_durations_only_with_a_warning(
            text in "([0-9]{1,4}(\\.5)? ?(ns|us|ms|MS|s|m|M|Min|h|H|d|w|months|y) ?){1,3}",
        ) {
            let period = text.parse::<Period>().ok();
            if let Ok(released) = humantime::parse_duration(&text) {
                prop_assert_eq!(period.as_ref().map(|period| period.duration), Some(released));
            }
            if let Some(Period { duration, warning: None }) = period {
                let ms = text.parse::<Ms>().unwrap().ms();
                prop_assert!((duration.as_secs_f64() * 1000.0 - ms).abs() <= 1e-6 + ms * 1e-12);
            }
        }

        #[test]
        fn what_is_written_is_read_back(ms in 0.0f64..1e9) {
            let ms = Ms::new(ms).unwrap();
            let read: Ms = ms.to_string().parse().unwrap();
            prop_assert!((read.ms() - ms.ms()).abs() <= ms.ms() * 1e-15);
        }

        #[test]
        fn nothing_makes_it_panic(text in ".{0,20}") {
            let _ = (text.parse::<Ms>(), text.parse::<Period>());
        }
    }
}
