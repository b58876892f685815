//! Three regions add to the same keys, and end as one Redis that got all their commands.

use super::{Reference, SMALL, by_full_sync, connect, pfadd};
use crate::harness::{Demo, Redis, light, moment, run};

const REGIONS: [&str; 3] = ["east", "west", "north"];
const STEPS_PER_PHASE: usize = 60;

struct Writers {
    regions: [Redis; 3],
    reference: Reference,
    steps: usize,
}

impl Writers {
    /// The regions take turns. Multiples of 1/8 sum exactly in any order.
    fn add(&mut self) {
        for step in self.steps..self.steps + STEPS_PER_PHASE {
            let amount = (step * 37 % 101) as f64 / 8.0 - 5.0;
            let lines = [
                format!("ZINCRBY board {amount} player{}", step % 7),
                format!("ZADD board INCR {amount} player{}", step / 10),
                format!("INCRBYFLOAT float {amount}; HINCRBYFLOAT item price {amount}"),
                pfadd("sparse", step..step + 2),
                pfadd("dense", step * 20..step * 20 + 30),
            ];
            for redis in [&mut self.regions[step % 3], &mut self.reference.redis] {
                run(redis, &lines.join("; "));
            }
        }
        self.steps += STEPS_PER_PHASE;
    }

    #[track_caller]
    fn assert_equal_to_redis(&mut self, demo: &Demo) {
        demo.verify_equal();
        let reads = "ZRANGE board 0 -1 WITHSCORES; ZRANGE board 10 50 BYSCORE; ZCARD board; \
                     ZREVRANK board player3; GET float; HGETALL item";
        for redis in &mut self.regions {
            assert_eq!(run(redis, reads), run(&mut self.reference.redis, reads));
            self.reference.assert_same_hyperloglog(redis, "sparse");
            self.reference.assert_same_hyperloglog(redis, "dense");
        }
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn three_regions_equal_one_redis_after_cuts_and_a_full_sync() {
    let _machine = light();
    let demo = Demo::start(&[&SMALL[..], &["--datacenters", "east,west,north"]].concat());
    let regions = REGIONS.map(|region| connect(&demo, region));
    let mut writers = Writers { regions, reference: Reference::start(), steps: 0 };
    // The keys are created concurrently. At first, north still hears both of the others.
    for (one, other) in [("east", "west"), ("west", "north"), ("north", "east")] {
        demo.ctl(&["cut", one, other]);
        writers.add();
    }
    // Sums that round, overflow or are not a number depend on the order in Redis.
    let addends = [("0.1", "inf"), ("1e16", "-inf"), ("-1e16", "1")];
    for (redis, (inexact, infinite)) in writers.regions.iter_mut().zip(addends) {
        run(redis, &format!("ZINCRBY edges {inexact} rounded; INCRBYFLOAT rounded {inexact}"));
        run(redis, &format!("ZINCRBY edges {infinite} opposed; ZINCRBY edges 1e308 huge"));
        moment();
    }
    demo.ctl(&["heal"]);
    writers.add();
    writers.assert_equal_to_redis(&demo);

    // West gets north's totals twice: from north's log, and in east's rows.
    by_full_sync(&demo, "east", "west", || writers.add());
    writers.add();
    writers.assert_equal_to_redis(&demo);

    let reads = "ZRANGE edges 0 -1 WITHSCORES; GET rounded";
    let [east, west, north] = writers.regions.each_mut().map(|redis| run(redis, reads));
    assert!(east.starts_with("opposed -inf rounded ") && east.contains(" huge inf; "), "{east}");
    assert_eq!([&west, &north], [&east, &east]);
    demo.stop();
}
