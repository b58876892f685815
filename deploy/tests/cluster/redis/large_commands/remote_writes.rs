//! Large commands on a key that another region keeps writing to.

use super::{address, call, fill};
use crate::harness::{Demo, busy, eventually, light, metric};
use std::time::Duration;

/// Sends a command, and calls `write` at intervals until its reply.
fn beside_writes(address: &str, line: &str, pause: Duration, mut write: impl FnMut()) -> String {
    std::thread::scope(|scope| {
        let large = scope.spawn(|| call(address, line));
        while !large.is_finished() {
            write();
            std::thread::sleep(pause);
        }
        large.join().unwrap()
    })
}

fn roll_up_and_trim(members: usize, pause: Duration) {
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let (east, mut west) = (&address(&demo, 0), demo.redis("west", 0));
    fill(east, ("ZADD board", "# m#"), members, 1000);
    west.becomes(&["ZCARD", "board"], &members.to_string());
    let (top, mut increments) = (format!("m{}", members - 1), 0);
    for (line, reply) in [
        ("ZUNIONSTORE {board}week 1 board", members),
        ("ZREMRANGEBYRANK board 0 -1001", members - 1000),
    ] {
        let found = beside_writes(east, line, pause, || {
            west.call(&["ZINCRBY", "board", "1", &top]);
            increments += 1;
        });
        assert_eq!(found, reply.to_string(), "{line}");
    }
    // Pieces of a preparation that had started again would never be installed.
    eventually("all staged pieces are installed", || {
        let [staged, installed] = ["staged", "installed"].map(|phase| -> f64 {
            let name = format!("flotilla_large_write_pieces_total{{phase=\"{phase}\"}}");
            metric(&demo.cluster("east")["nodes"][0], &name).iter().sum()
        });
        let are_all = staged > 0.0 && installed >= staged;
        are_all.then_some(()).ok_or_else(|| format!("{installed} of {staged}"))
    });
    let score = (members - 1 + increments).to_string();
    demo.redis("east", 0).becomes(&["ZSCORE", "board", &top], &score);
    west.becomes(&["ZCARD", "board"], "1000");
    demo.verify_equal();
    demo.stop();
}

fn rotate(elements: usize, pause: Duration) {
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let (east, mut west) = (&address(&demo, 0), demo.redis("west", 0));
    let numbers = |line: &str| -> Vec<usize> {
        call(east, line).split(' ').filter_map(|word| word.parse().ok()).collect()
    };
    fill(east, ("RPUSH log", "#"), elements, 1000);
    west.becomes(&["LLEN", "log"], &elements.to_string());
    let (mut next, mut seen) = (elements, Vec::new());
    let reply = beside_writes(east, "RENAME log {log}old", pause, || {
        west.call(&["RPUSH", "log", &next.to_string()]);
        next += 1;
        seen.extend(numbers("LINDEX log -1"));
    });
    assert_eq!(reply, "OK");
    west.call(&["RPUSH", "log", &next.to_string()]);
    demo.redis("east", 0).becomes(&["LINDEX", "log", "-1"], &next.to_string());
    let (old, new) = (numbers("LRANGE {log}old 0 -1"), numbers("LRANGE log 0 -1"));
    assert!(old.len() >= elements && old.iter().copied().eq(0..old.len()));
    assert!(new[0] >= old.len() && new.iter().copied().eq(new[0]..=next), "{new:?}");
    // As with any RENAME, the source's tombstone hides the pushes that were in flight at the commit.
    let hidden = old.len()..new[0];
    assert!(!seen.iter().any(|number| hidden.contains(number)), "{hidden:?} of {seen:?}");
    west.becomes(&["LLEN", "{log}old"], &old.len().to_string());
    demo.verify_equal();
    demo.stop();
}

#[test]
fn a_leaderboard_is_rolled_up_and_trimmed_while_another_region_updates_it() {
    let _machine = light();
    roll_up_and_trim(6_000, Duration::from_millis(5));
}

#[test]
fn a_log_is_rotated_while_another_region_pushes_to_it() {
    let _machine = light();
    rotate(6_000, Duration::from_millis(5));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_leaderboard_of_150_000_is_rolled_up_and_trimmed_under_ten_increments_a_second() {
    let _machine = busy();
    roll_up_and_trim(150_000, Duration::from_millis(100));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_log_of_150_000_is_rotated_under_ten_pushes_a_second() {
    let _machine = busy();
    rotate(150_000, Duration::from_millis(100));
}
