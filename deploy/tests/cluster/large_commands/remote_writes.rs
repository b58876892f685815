//! Large commands on a key that another region keeps writing to.

use super::{address, call, fill};
use crate::harness::{Demo, eventually, light, metric};
use std::time::Duration;

const MEMBERS: usize = 6_000;

#[test]
fn a_leaderboard_is_rolled_up_and_trimmed_while_another_region_updates_it() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let (east, mut west) = (&address(&demo, 0), demo.redis("west", 0));
    fill(east, ("ZADD board", "# m#"), MEMBERS, 1000);
    west.becomes(&["ZCARD", "board"], &MEMBERS.to_string());
    let (top, mut increments) = (format!("m{}", MEMBERS - 1), 0);
    for (line, reply) in [
        ("ZUNIONSTORE {board}week 1 board", MEMBERS),
        ("ZREMRANGEBYRANK board 0 -1001", MEMBERS - 1000),
    ] {
        std::thread::scope(|scope| {
            let large = scope.spawn(|| call(east, line));
            while !large.is_finished() {
                west.call(&["ZINCRBY", "board", "1", &top]);
                increments += 1;
                std::thread::sleep(Duration::from_millis(5));
            }
            assert_eq!(large.join().unwrap(), reply.to_string(), "{line}");
        });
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
    let score = (MEMBERS - 1 + increments).to_string();
    demo.redis("east", 0).becomes(&["ZSCORE", "board", &top], &score);
    west.becomes(&["ZCARD", "board"], "1000");
    demo.verify_equal();
    demo.stop();
}
