//! Times as operators read and type them.

use chrono::{DateTime, SecondsFormat};

/// Milliseconds since 1970 in RFC 3339, in UTC.
pub fn format_time(ms: u64) -> String {
    match i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => ms.to_string(),
    }
}

/// Reads an RFC 3339 time, or milliseconds since 1970. A time without a zone is refused, because
/// a wrong guess would restore the wrong hour.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let parsed = DateTime::parse_from_rfc3339(text).ok();
    let ms = parsed.and_then(|time| u64::try_from(time.timestamp_millis()).ok());
    ms.or_else(|| text.parse().ok()).ok_or_else(|| {
        "expected a time with its zone, such as 2026-03-01T14:05:00Z or \
         2026-03-01T15:05:00.250+01:00, or milliseconds since 1970"
            .to_owned()
    })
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

    proptest! {
        #![proptest_config(crate::testing::seeded())]

        #[test]
        fn a_printed_time_can_be_typed(ms in 0u64..1 << 47, garbage: String) {
            prop_assert_eq!(parse_time(&format_time(ms)), Ok(ms));
            let _ = parse_time(&garbage);
        }
    }
}
