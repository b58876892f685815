//! Times, arguments and cursors.

use super::options::{BulkClean, CleanCursor};
use bytes::Bytes;
use flotilla_base::time::{Nanos, bound, leading_time};
use flotilla_topology::slot::Slot;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const SECOND: Nanos = 1_000_000_000;
/// 2023-11-14T22:13:20Z.
const AT: Nanos = 1_700_000_000 * SECOND;

fn parse(line: &str) -> Result<BulkClean, String> {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    BulkClean::parse(&words)
}

#[test]
fn every_form_of_a_time_gives_the_same_instant() {
    for text in [
        "1700000000",
        "1700000000000",
        "1700000000000000",
        "1700000000000000000",
        "00000000001700000000",
        "1700000000.000",
        "2023-11-14T22:13:20",
        "2023-11-14 22:13:20.000z",
        "2023-11-14T23:13:20+01:00",
        "2023-11-14T16:43:20-0530",
        "2023-11-15T00:13:20+02",
    ] {
        assert_eq!(bound(text.as_bytes()), Some(AT), "{text}");
        for suffix in [":web1", "/cpu", ".json"] {
            assert_eq!(leading_time(format!("{text}{suffix}").as_bytes()), Some(AT..=AT), "{text}");
        }
    }
    assert_eq!(bound(b"1700000000.25"), Some(AT + SECOND / 4));
    assert_eq!(bound(b"2023-11-14T22:13"), Some(AT - 20 * SECOND));
    assert_eq!(bound(b"2023-11-14T22"), Some(AT - 800 * SECOND));
    assert_eq!(bound(b"2000-02-29"), Some(951_782_400 * SECOND));
    assert_eq!(bound(b"1969-12-31"), Some(-86_400 * SECOND));
}

#[test]
fn ids_compact_dates_and_impossible_dates_are_not_times() {
    for text in [
        "",
        "42",
        "20260301",
        "202603011405",
        "20260301140500",
        "1700000000abc",
        "99999999999999999999999999999999999999999999",
        "2026-03",
        "2026-13-01",
        "2026-00-01",
        "2100-02-29",
        "2026-03-01T24:00",
        "2026-03-01T140500",
        "2026-03-01T14-15-00",
        "2026-03-01T14:05+25:00",
    ] {
        assert_eq!(leading_time(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn arguments_that_cannot_work_are_refused_with_their_cause() {
    for (line, cause) in [
        ("PREFIX ", "the prefix is empty"),
        ("PREFIX  FROM a", "the prefix is empty"),
        ("PREFIX", "starts with PREFIX"),
        ("DRYRUN", "starts with PREFIX"),
        ("PREFIX p TO ", "TO is empty"),
        ("PREFIX p FROM  TO b", "FROM is empty"),
        ("PREFIX p FROM 9 TO 10", "the key range is empty"),
        ("PREFIX p FROM a FROM b", "FROM is given twice"),
        ("PREFIX p TIME 0", "TIME lacks an argument"),
        ("PREFIX p TIME 0 yesterday", "'yesterday' is not a time"),
        ("PREFIX p TIME 0 20260301", "FROM and TO"),
        ("PREFIX p TIME 0 2026-03-01:x", "is not a time"),
        ("PREFIX p WRITTEN +inf -inf", "the time range is empty"),
        ("PREFIX p FIELD 2", "need TIME"),
        ("PREFIX p TIME 0 +inf FIELD 0", "FIELD must be"),
        ("PREFIX p TIME 0 +inf SEPARATOR ::", "one byte"),
        ("PREFIX p CURSOR 16384-", "invalid cursor"),
        ("PREFIX p CURSOR 1-6", "invalid cursor"),
        ("PREFIX p DRY\r\nRUN", "at 'DRY\\r\\nRUN'"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(cause), "{line}: {error}");
    }
}

fn selects(range: &str, name: &str) -> Option<bool> {
    parse(&format!("ALLKEYS TIME {range}")).unwrap().time.unwrap().selects(name.as_bytes())
}

#[test]
fn a_key_is_kept_while_any_reading_of_its_time_is_outside_the_range() {
    let in_utc = ":14:05|-14|_14-05-00|/14|.1405|/hour=14|_T14|:web1:14| 2:05pm| 02:05 PM|--14";
    let in_zones = " 06:05:00 -0800|T06:05:00 PST|T06:05_pst|T06:05[America/Los_Angeles]|T06:05-8|\
                    T06:05:00,250-08:00|T06:05 UTC-8|T06:05\u{2212}08:00| 02:05 p.m.|T23:05 +09";
    for rest in in_utc.split('|').chain(in_zones.split('|')) {
        let name = format!("2026-03-01{rest}");
        assert_eq!(selects("-inf 2026-03-01T13:00:00Z", &name), None, "{name}");
        assert_eq!(selects("2026-03-01T15:00:00Z +inf", &name), None, "{name}");
        assert_eq!(selects("2026-02-28 2026-03-03", &name), Some(true), "{name}");
        assert_eq!(selects("-inf 2026-02-28", &name), Some(false), "{name}");
    }
    for (range, name, selected) in [
        ("2026-03-01 2026-03-02", "2026-03-01_14-05-00", Some(true)),
        ("2026-03-01 2026-03-02", "2026-03-01:4711:web-1", Some(true)),
        ("2026-03-01 2026-03-02", "2026-03-01_22-05-00-0800", None),
        ("-inf 2026-03-01T13", "2026-03-01:web1", Some(true)),
        ("-inf 2026-03-01T13", "2026-03-01 12:59:59 UTC", Some(true)),
        ("-inf 2026-03-01T13", "2026-03-01T12:59:59/7", Some(true)),
        ("-inf 2026-03-01T12:30", "2026-03-01T12.45", None),
    ] {
        assert_eq!(selects(range, name), selected, "{name}");
    }
}

#[test]
fn likely_mistakes_are_refused_and_similar_selections_are_not() {
    let check = |line| parse(line).unwrap().check_plausible(1_772_373_900_000);
    for (line, cause) in [
        ("PREFIX cpu: TIME -inf 2026030114", "ends at 2034-"),
        ("PREFIX cpu: WRITTEN 0 2026030114000", "also reads as a date"),
        ("PREFIX cpu: TIME 0 2603011405", "also reads as a date"),
        ("PREFIX cpu: TIME 0 2503202614", "also reads as a date"),
        ("PREFIX cpu: WRITTEN 0 2026030114 TIME 0 2100-01-01", "ends at 2034-"),
        ("PREFIX 20 FROM 2020 TO 2021", "FROM repeats the prefix"),
        ("PREFIX 2026 TO 2026-03", "TO repeats the prefix"),
        ("PREFIX cpu: TO cpu:", "TO repeats the prefix"),
        ("PREFIX cpu: TO cpu:1772373900", "write '1772373900'"),
        ("PREFIX cpu: FROM cpu:web", "FROM repeats the prefix"),
        ("PREFIX cpu: TO 2026-03-01 TIME 2026-01-01 +inf", "--before"),
        ("PREFIX cpu: TO 20260301 TIME 2026-01-01 +inf", "--before"),
        ("PREFIX cpu: TO 2026-03 TIME 2026-01-01 +inf", "--before"),
        ("PREFIX cpu: TO 2026/03/01 TIME 2026-01-01 +inf", "--before"),
        ("PREFIX cpu: TO yesterday TIME 2026-01-01 +inf", "--before"),
        ("PREFIX cpu: FROM 2026-01-01 TIME -inf 2026-03-01", "--since"),
    ] {
        assert!(check(line).unwrap_err().contains(cause), "{line}");
    }
    for line in [
        "PREFIX cpu: TIME -inf +inf",
        "PREFIX booking: TIME 2030-01-01 2031-01-01",
        "PREFIX log: TIME 0 9999999999",
        "PREFIX log: TIME 0 9999999999999",
        "PREFIX log: TIME 0 2000000000",
        "PREFIX log: TIME 0 2147483647",
        "PREFIX log: TIME 0 4102444800",
        "PREFIX log: TIME 0 1701011200",
        "PREFIX log: TIME 2026-01-01 2100-01-01",
        "PREFIX log: WRITTEN 2026-01-01 2100-01-01",
        "PREFIX 20 FROM 20 TO 21",
        "PREFIX 20 FROM 19 TO 20",
        "PREFIX a TO ab",
        "PREFIX cpu: TO 1772373900 TIME 2026-01-01 +inf",
        "PREFIX cpu: TO web2 TIME 2026-01-01 +inf FIELD 2",
        "PREFIX day: TO 20260301 WRITTEN 2026-01-01 +inf",
        "PREFIX cpu: TO 2026-03-01",
        "PREFIX cpu: TO 2026-03-02 TIME -inf 2026-03-01",
    ] {
        assert_eq!(check(line), Ok(()), "{line}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_cursor_survives_its_text(slot in 0..16_384u16, key: Vec<u8>) {
        let cursor = CleanCursor { slot: Slot(slot), key: key.into() };
        let clean = parse("allkeys CURSOR 0 to x").unwrap();
        prop_assert_ne!(cursor.to_text(), "0");
        let step = BulkClean::parse(&clean.arguments_at(&cursor)).unwrap();
        prop_assert_eq!(step, BulkClean { cursor: Some(cursor), ..clean });
    }

    #[test]
    fn the_days_of_a_year_follow_each_other(year in 0..9999u32) {
        let day = |year: u32, month: u32, day: u32| {
            bound(format!("{year:04}-{month:02}-{day:02}").as_bytes())
        };
        let dates = (0..=13).flat_map(|month| (0..=32).map(move |day| (month, day)));
        let days = dates.filter_map(|(month, date)| day(year, month, date));
        let days: Vec<_> = days.chain(day(year + 1, 1, 1)).collect();
        prop_assert!(matches!(days.len(), 366 | 367));
        prop_assert!(days.windows(2).all(|pair| pair[1] - pair[0] == 86_400 * SECOND));
    }

    #[test]
    fn the_true_time_is_among_the_readings(
        (hour, minute) in (0..24, 0..60),
        (first, between, last) in ("[-T _/:.]", "[-_/:.]?", "[ _]?"),
        zone in "([-+](0[0-9]|1[0-2]):?00)?",
    ) {
        let name = format!("2026-03-01{first}{hour:02}{between}{minute:02}{last}{zone}");
        let time = bound(format!("2026-03-01T{hour:02}:{minute:02}{zone}").as_bytes()).unwrap();
        prop_assert!(leading_time(name.as_bytes()).is_none_or(|it| it.contains(&time)), "{}", name);
    }

    #[test]
    fn a_bound_is_also_a_time_in_a_key(text in "(2026-03-01T)?[0-9:.+Z-]{0,24}") {
        let in_key = leading_time(text.as_bytes());
        if let Some(time) = bound(text.as_bytes()).filter(|_| text != "0") {
            prop_assert_eq!(in_key, Some(time..=time));
        }
    }
}
