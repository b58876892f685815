//! Clients keep their connections and their guarantees while the home moves.

use super::{
    REGIONS, assert_begins, assign_home, await_blocked, await_standby, await_writes, connect,
    counters, pipelined, set_noise,
};
use crate::harness::{Connection, Demo, busy, words};

/// The connections of one region that send nothing during a switchover.
struct Bystanders {
    region: &'static str,
    idle: Connection,
    subscriber: Connection,
    watcher: Connection,
    blocked: [Connection; 3],
}

impl Bystanders {
    fn open(demo: &Demo, region: &'static str) -> Bystanders {
        let (mut idle, mut watcher) = (connect(demo, region), connect(demo, region));
        assert_eq!(idle.call(&format!("XGROUP CREATE s:{region} g 0 MKSTREAM")), "OK");
        assert_eq!(watcher.call(&format!("WATCH w:{region}")), "OK");
        let address = demo.address(region, 0, "forwarding");
        let subscriber = Connection::subscribed(&address, &format!("SUBSCRIBE {region}"));
        let pops = ["BLPOP q:# 0", "BZPOPMIN z:# 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s:# >"];
        let blocked = pops.map(|pop| {
            let mut worker = connect(demo, region);
            worker.send_line(&pop.replace('#', region));
            worker
        });
        await_blocked(demo, region, blocked.len());
        Bystanders { region, idle, subscriber, watcher, blocked }
    }

    fn are_still_connected(&mut self) {
        assert_begins(&self.idle.call("ROLE"), "master");
        assert_eq!(self.idle.call(&format!("PUBLISH {} moved", self.region)), "1");
        assert_eq!(self.subscriber.frame(), format!("message {} moved", self.region));
    }

    fn have_lost_their_watch(&mut self) {
        let transaction = format!("MULTI; INCR w:{}; EXEC", self.region);
        assert_eq!(pipelined(&mut self.watcher, &transaction), "OK; QUEUED; nil");
        assert_eq!(self.watcher.call(&format!("WATCH w:{}", self.region)), "OK");
        assert_eq!(pipelined(&mut self.watcher, &transaction), "OK; QUEUED; 1");
    }

    fn pop_at_the_new_home(&mut self) {
        let named = |text: &str| text.replace('#', self.region);
        assert_eq!(pipelined(&mut self.idle, &named("RPUSH q:# job; ZADD z:# 1 job")), "1; 1");
        let entry = format!("s:# {} f v", self.idle.call(&named("XADD s:# * f v")));
        let popped = self.blocked.each_mut().map(Connection::frame);
        assert_eq!(popped, ["q:# job", "z:# job 1", &entry].map(named));
        assert_eq!(pipelined(&mut self.idle, &named("EXISTS q:#; EXISTS z:#")), "0; 0");
    }
}

#[test]
fn counters_stay_exact_and_connections_open_across_a_switchover() {
    let _machine = busy();
    // With Sentinel ports, a node closes all clients of its plain port when the home leaves.
    let demo = Demo::start_with_sentinel(&words("--nodes 2 --partitions 4 --rtt 40ms"));
    assign_home(&demo);
    demo.ctl(&words("wan east west --rate 4mbit"));
    let bystanders = REGIONS.map(|region| Bystanders::open(&demo, region));
    counters::stay_exact_during(&demo, || {
        demo.moves_home(&words("switchover --to west"));
    });
    await_standby(&demo, "east", "default", "west");
    for mut clients in bystanders {
        clients.are_still_connected();
        clients.have_lost_their_watch();
        clients.pop_at_the_new_home();
    }
    demo.verify_equal();
    demo.stop();
}

/// The command splits west, moves the home there, splits east, and moves the home back.
#[test]
#[ignore = "slow: run by make test-extra"]
fn counters_stay_exact_while_both_regions_split() {
    let _machine = busy();
    let demo = Demo::start(&words("--nodes 2 --partitions 1 --rtt 20ms"));
    assign_home(&demo);
    counters::stay_exact_during(&demo, || {
        let split = "namespace split default --partitions 4 --all-clusters --yes --timeout 90s";
        demo.does_when_possible(&words(split));
    });
    demo.verify_equal();
    demo.stop();
}

/// The new home does not pass on what the former one wrote, so its own marks do not cover that.
#[test]
#[ignore = "slow: run by make test-extra"]
fn a_third_region_waits_for_the_writes_of_the_former_home() {
    let _machine = busy();
    let demo = Demo::start(&words("--nodes 1 --rtt 10ms --datacenters east,west,north"));
    assign_home(&demo);
    await_standby(&demo, "north", "default", "east");
    await_writes(&demo, "north");
    let [mut east, mut north] = ["east", "north"].map(|region| connect(&demo, region));

    // The ballast takes 16 s to reach north.
    demo.ctl(&words("wan east north --rate 1mbit"));
    for number in 0..16 {
        set_noise(&mut east, &format!("{{b}}ballast:{number}"), 128 << 10);
    }
    assert_eq!(east.call("SET b last"), "OK");
    std::thread::scope(|scope| {
        scope.spawn(|| demo.moves_home(&words("switchover --to west --force")));
        demo.redis("west", 0).becomes(&["SET", "opened", "v"], "OK");
        assert_eq!(north.call("GET b"), "nil", "the link must still lag");
        await_writes(&demo, "north");
        assert_eq!(north.call("GET b"), "last");
    });
    demo.ctl(&words("wan east north --rate none"));
    demo.verify_equal();
    demo.stop();
}
