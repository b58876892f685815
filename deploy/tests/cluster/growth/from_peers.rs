//! New copies that their peers fill, and the procedure that adds partitions region by region.

use crate::harness::{
    Demo, Load, Redis, Rounds, busy, ensure, eventually, light, refuses, run, send, show, words,
};
use flotilla_chaos::checkers::exactly_once::Outcome;
use std::time::Duration;

const CREATE: &str = "namespace create default --from-peers --partitions 4 --replicas 1";

fn await_loading(demo: &Demo, cluster: &str) -> Redis {
    demo.route_answers(cluster, "/available", 503, "LOADING");
    demo.redis(cluster, 0)
}

#[test]
fn a_new_copy_refuses_commands_until_its_peer_has_filled_it() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1"]);
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "user:1", "real"], "OK");
    send(&mut east, "CONFIG SET notify-keyspace-events Eg");
    demo.refuses(&words("namespace create typo --from-peers --cluster west"), "no peer can fill");

    demo.does(&words("link pause west --cluster east"));
    demo.does(&words("namespace drop default --yes --cluster west"));
    let create = format!("{CREATE} --cluster west");
    demo.does(&words(&create));
    let mut west = await_loading(&demo, "west");
    for line in ["SET user:1 blank NX", "GET user:1", "DBSIZE"] {
        refuses(&mut west, &words(line), "LOADING");
    }
    demo.route_answers("west", "/ready", 200, "reasons");
    demo.status_says("it waits for the data of `east`");
    assert!(demo.does(&words("namespace drop default --cluster east")).contains("LAST whole copy"));
    let plan = demo.does(&words("namespace end-loading default --cluster west"));
    assert!(plan.contains("reads may miss keys"), "{plan}");

    demo.does(&words("link resume west --cluster east"));
    let first = eventually("the new copy serves", || {
        // An idle group sends its clock only every 30 s.
        send(&mut east, "INCR clock");
        west.try_call(&words("SET user:1 blank NX"))
    });
    assert_eq!(show(&first), "nil");
    let replies = run(&mut west, "GET user:1; CONFIG GET notify-keyspace-events");
    assert_eq!(replies, "real; notify-keyspace-events gE");
    assert!(demo.does(&words(&create)).contains("already exists"));
    demo.stop();
}

/// Increments a counter wherever the home is, and checks each reply. Returns the last one.
pub fn count(addresses: [String; 2], rounds: Rounds) -> u64 {
    let (mut last, mut at) = (0, 0);
    let mut client = Redis::new(&addresses[at]);
    for _ in rounds {
        let mut unknown = 0;
        let reply = eventually("a region accepts the write", || {
            let reply = client.try_call(&["INCR", "counter"]);
            if let Err(error) = &reply {
                unknown += u64::from(Outcome::of_error(error) == Outcome::Unknown);
                at = 1 - at;
                client = Redis::new(&addresses[at]);
            }
            reply
        });
        let value: u64 = show(&reply).parse().unwrap();
        assert!((last + 1..=last + 1 + unknown).contains(&value), "{value} follows {last}");
        last = value;
        std::thread::sleep(Duration::from_millis(10));
    }
    last
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_namespace_gains_partitions_region_by_region_and_then_fails_over() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--nodes", "1", "--witness"]);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    let mut east = demo.redis("east", 0);
    east.becomes(&["MSET", "a", "1", "b", "2", "c", "3", "d", "4"], "OK");
    let library = "#!lua name=lib\nredis.register_function{function_name='seven', \
                   callback=function() return 7 end, flags={'no-writes'}}";
    east.becomes(&["FUNCTION", "LOAD", "REPLACE", library], "lib");
    let load = Load::start([["east", "west"].map(|it| demo.address(it, 0, "resp"))], count);
    load.advance(20);

    demo.moves_home(&words("namespace home default east --manual"));
    for cluster in ["east", "west"] {
        demo.does(&["namespace", "colocate", "default", "--off", "--cluster", cluster]);
    }
    for (home, standby) in [("east", "west"), ("west", "east")] {
        eventually("the home has a whole copy", || {
            let plan = demo.does(&["namespace", "drop", "default", "--cluster", standby]);
            ensure(plan.contains("has a whole copy"), plan)
        });
        demo.does(&["namespace", "drop", "default", "--yes", "--cluster", standby]);
        demo.does(&words(&format!("{CREATE} --home {home} --cluster {standby}")));
        let mut reader = await_loading(&demo, standby);
        let first = eventually("the new copy serves", || reader.try_call(&words("MGET a b c d")));
        assert_eq!(show(&first), "1 2 3 4");
        assert_eq!(send(&mut reader, "FCALL_RO seven 1 a"), "7");
        demo.wait_healthy();
        assert_eq!(demo.status_of(standby).groups_of("default").len(), 4);
        demo.moves_home(&["namespace", "home", "default", standby]);
        load.advance(20);
    }
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    load.advance(20);

    demo.ctl(&["kill", "east"]);
    load.advance(20);
    let last = load.stop()[0];
    let kept = send(&mut demo.redis("west", 0), "MGET a b c d counter");
    assert_eq!(kept, format!("1 2 3 4 {last}"));
    demo.stop();
}
