//! A syncer whose links together could hold far more than its `memory`.

use crate::harness::{Demo, busy, ensure, eventually, fill, words};

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_lost_peer_that_fills_the_shared_memory_is_detached_and_the_other_goes_on() {
    let _machine = busy();
    let layout = "--datacenters a,b,c --nodes 1 --partitions 16 --rtt 2ms --set-syncer memory=4MiB";
    let demo = Demo::start(&words(layout));
    demo.verify_equal();
    demo.ctl(&words("isolate c"));
    // 1.5 MB for each group, which is less than half of a link's own limit.
    fill(&mut demo.redis("a", 0), 0..24_000, 1_000);
    demo.redis("b", 0).becomes(&["DBSIZE"], "24000");
    eventually("the lost peer is detached", || {
        ensure(demo.log("a-syncer").contains("its backlog stays in the log"), "not yet")
    });
    demo.ctl(&["heal"]);
    demo.redis("c", 0).becomes(&["DBSIZE"], "24000");
    demo.verify_equal();
    demo.stop();
}
