//! Consumer groups on a stream that two regions write.

use super::{REGIONS, SMALL, by_full_sync, connect};
use crate::harness::{Demo, Redis, eventually, light, run};
use std::collections::BTreeSet;

/// Adds entries to `jobs`, and returns their IDs.
fn produce(redis: &mut Redis, count: usize, bytes: usize) -> Vec<String> {
    let value = "x".repeat(bytes);
    (0..count).map(|_| redis.call(&["XADD", "jobs", "*", "f", &value])).collect()
}

/// Reads and acknowledges new entries of `jobs` until there are none, and returns their IDs.
pub fn consume(redis: &mut Redis, group: &str) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let reply = run(redis, &format!("XREADGROUP GROUP {group} bob COUNT 7 STREAMS jobs >"));
        // The key, and then the ID, the field and the value of each entry.
        let ids = Vec::from_iter(reply.split(' ').skip(1).step_by(3).map(str::to_owned));
        if ids.is_empty() {
            return all;
        }
        assert!(ids.iter().all(|id| !all.contains(id)), "{group} repeats one of {ids:?}");
        run(redis, &format!("XACK jobs {group} {}", ids.join(" ")));
        all.extend(ids);
    }
}

/// The IDs that two groups got: `single` is read only in the east, and `shared` in both regions.
#[derive(Default)]
struct Deliveries {
    single: Vec<String>,
    shared: BTreeSet<String>,
}

impl Deliveries {
    fn read(&mut self, east: &mut Redis, west: &mut Redis) {
        self.single.extend(consume(east, "single"));
        self.shared.extend(consume(east, "shared"));
        self.shared.extend(consume(west, "shared"));
    }

    /// Keeps reading while the entries arrive, and checks that each group got them all.
    #[track_caller]
    fn assert_complete(&mut self, east: &mut Redis, west: &mut Redis, added: &BTreeSet<String>) {
        eventually("both groups get every entry", || {
            self.read(east, west);
            let counts = [self.single.len(), self.shared.len()];
            let complete = counts.iter().all(|count| *count >= added.len());
            complete.then_some(()).ok_or_else(|| format!("{counts:?} of {}", added.len()))
        });
        self.single.sort();
        assert_eq!(self.single, Vec::from_iter(added.iter().cloned()));
        assert_eq!(&self.shared, added);
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn groups_get_every_entry_of_two_regions_through_a_cut_and_a_full_sync() {
    let _machine = light();
    let demo = Demo::start(&SMALL);
    let [mut east, mut west] = REGIONS.map(|region| connect(&demo, region));
    run(&mut east, "XGROUP CREATE jobs single $ MKSTREAM; XGROUP CREATE jobs shared $");
    let mut added = BTreeSet::from_iter(produce(&mut east, 10, 1));
    let mut deliveries = Deliveries::default();
    demo.verify_equal();

    // Each region reads past IDs that it does not have yet, and leaves some of its own unread.
    demo.ctl(&["cut", "east", "west"]);
    for _ in 0..5 {
        deliveries.read(&mut east, &mut west);
        added.extend(produce(&mut west, 10, 1));
        added.extend(produce(&mut east, 10, 1));
    }
    demo.ctl(&["heal"]);
    deliveries.assert_complete(&mut east, &mut west, &added);

    // 8 MiB arrive in several pieces, all below the last ID that east has delivered.
    by_full_sync(&demo, "west", "east", || {
        added.extend(produce(&mut west, 1_000, 8 << 10));
        added.extend(produce(&mut east, 10, 1));
        deliveries.single.extend(consume(&mut east, "single"));
    });
    added.extend(produce(&mut west, 10, 1));
    deliveries.assert_complete(&mut east, &mut west, &added);

    demo.verify_equal();
    for redis in [&mut east, &mut west] {
        for group in ["single", "shared"] {
            assert_eq!(consume(redis, group).join(" "), "", "{group}");
            assert_eq!(run(redis, &format!("XPENDING jobs {group} - + 10")), "", "{group}");
        }
    }
    demo.stop();
}
