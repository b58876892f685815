//! What the split of two regions costs their link, in bytes and in lag.
//!
//! `FLOTILLA_LINKED_SPLIT_MIB` sets the smaller size (20). The other is ten times as large.

use super::command::{Diagnosis, REGIONS, Splitting, total};
use crate::harness::{Demo, Load, Rounds, TIMEOUT, alone, fill, send, words};
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 1024;
/// The keys that are written before the peer must have them, so that the link stays on the log.
const KEYS_PER_STEP: usize = 4096;
/// Enough keys to reach every group.
const PROBES: u64 = 16;
const PROBE_PAUSE: Duration = Duration::from_millis(20);
const POLL_PAUSE: Duration = Duration::from_millis(2);
const BASELINE: Duration = Duration::from_secs(10);
/// The lag is also watched for this long after the split.
const AFTERMATH: Duration = Duration::from_secs(2);
const PERCENT_MAX: f64 = 5.0;
const DIRECTIONS: [[&str; 2]; 2] = [["east", "west"], ["west", "east"]];

/// The longest time from a write's reply until the other region shows it, for each direction.
fn highest_lags(demo: &Demo, phase: &str, steps: impl FnOnce()) -> Vec<Duration> {
    let probe = |[from, to]: [&str; 2], rounds: Rounds| {
        let (mut writer, mut reader) = (demo.redis(from, 0), demo.redis(to, 0));
        let mut highest = Duration::ZERO;
        for round in rounds {
            let (key, value) = (format!("{phase}:{from}:{}", round % PROBES), round.to_string());
            writer.call(&["SET", &key, &value]);
            let written = Instant::now();
            while reader.call(&["GET", &key]) != value {
                assert!(written.elapsed() < TIMEOUT, "{key} does not reach {to}");
                std::thread::sleep(POLL_PAUSE);
            }
            highest = highest.max(written.elapsed());
            std::thread::sleep(PROBE_PAUSE);
        }
        highest
    };
    Load::during(DIRECTIONS, probe, steps)
}

fn link_bytes(demo: &Demo) -> u64 {
    total(demo, "syncers", "flotilla_link_sent_bytes_total")
        + total(demo, "syncers", "flotilla_merge_sent_bytes_total")
}

fn measure(mib: usize) {
    let demo = Demo::start_timed(&words("--nodes 1 --partitions 1 --rtt 60ms"));
    let (diagnosis, bytes) = (Diagnosis(&demo), mib << 20);
    let keys = bytes / VALUE_BYTES;
    for (first, region) in (0..keys).step_by(KEYS_PER_STEP).zip(REGIONS.iter().cycle()) {
        let mut redis = demo.redis(region, 0);
        fill(&mut redis, first..keys.min(first + KEYS_PER_STEP), VALUE_BYTES);
        assert_eq!(send(&mut redis, "WAITDC 1 8000"), "1");
    }
    let usual = highest_lags(&demo, "usual", || std::thread::sleep(BASELINE));
    let before = link_bytes(&demo);
    assert!(before >= bytes as u64, "the metrics count only {before} bytes of the data");
    let during = highest_lags(&demo, "split", || {
        let cost = Splitting::start_in(&demo, &REGIONS, 4, None).finish();
        println!("{mib} MiB: both regions are split in {:.1?}", cost.time);
        std::thread::sleep(AFTERMATH);
    });
    let sent = link_bytes(&demo) - before;
    let percent = 100.0 * sent as f64 / bytes as f64;
    println!("{mib} MiB: the link carried {sent} bytes, {percent:.3} % of the data");
    for (([from, to], during), usual) in DIRECTIONS.into_iter().zip(during).zip(usual) {
        println!(
            "{mib} MiB, {from} to {to}: highest lag {during:.0?}; without a split {usual:.0?}"
        );
    }
    assert!(percent < PERCENT_MAX);
    demo.verify_equal();
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_split_of_both_regions_sends_under_five_percent_of_the_data() {
    let _machine = alone();
    let mib =
        std::env::var("FLOTILLA_LINKED_SPLIT_MIB").map_or(20, |it| it.parse().expect("a number"));
    measure(mib);
    measure(10 * mib);
}
