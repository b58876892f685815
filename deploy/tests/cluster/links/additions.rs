//! Additions from several regions to one score, float, expiring field, HyperLogLog or stream.

pub mod groups;
mod older_peer;
mod three_regions;
mod tools;

use crate::harness::{
    Demo, FAR, Redis, RedisServer, Server, eventually, json, light, metric, moment, run, show,
};
use flotilla_chaos::resp::Value;
use std::ops::Range;

const REGIONS: [&str; 2] = ["east", "west"];
pub const SMALL: [&str; 6] = ["--nodes", "1", "--partitions", "1", "--rtt", "10ms"];

/// Connects to a region, and waits until it knows that its peers are at format level 4. Consumer
/// groups are refused until then.
pub fn connect(demo: &Demo, region: &str) -> Redis {
    let (mut redis, key) = (demo.redis(region, 0), format!("probe:{region}"));
    redis.becomes_despite(
        &["XGROUP", "CREATE", &key, "g", "0", "MKSTREAM"],
        "OK",
        &["format level"],
    );
    redis.call(&["DEL", &key]);
    redis
}

/// Runs each region's commands in a cut, with later timestamps in the west, and lets them merge.
pub fn write_concurrently(demo: &Demo, east: &str, west: &str) {
    demo.verify_equal();
    demo.ctl(&["cut", "east", "west"]);
    run(&mut demo.redis("east", 0), east);
    moment();
    run(&mut demo.redis("west", 0), west);
    demo.ctl(&["heal"]);
    demo.verify_equal();
}

/// Makes the writes of `write` in `from` reach `to` by a full sync. Returns once rows have arrived.
fn by_full_sync(demo: &Demo, from: &str, to: &str, write: impl FnOnce()) {
    let syncer = demo.cluster(to)["syncers"][0].clone();
    let rows = || metric(&syncer, "flotilla_merge_received_rows_total").iter().sum::<f64>();
    let link = |action: &str| demo.does(&["link", action, to, "--cluster", from]);
    link("pause");
    eventually("the link is paused", || {
        let links = json(demo.tool(&["link", "list", "--json"]));
        let mut all = links.as_array().unwrap().iter();
        let paused = all.any(|it| it["from"] == from && it["to"] == to && it["state"] == "paused");
        paused.then_some(()).ok_or_else(|| links.to_string())
    });
    let before = rows();
    write();
    link("merge");
    link("resume");
    eventually("the full sync sends rows", || {
        (rows() > before).then_some(()).ok_or_else(|| demo.does(&["link", "list"]))
    });
}

/// The command that adds these numbers to a HyperLogLog.
fn pfadd(key: &str, members: Range<usize>) -> String {
    format!("PFADD {key} {}", Vec::from_iter(members.map(|it| it.to_string())).join(" "))
}

/// A real Redis, which a test gives the commands of all regions.
struct Reference {
    redis: Redis,
    _server: RedisServer,
    _dir: tempfile::TempDir,
}

impl Reference {
    fn start() -> Reference {
        let dir = tempfile::tempdir().unwrap();
        let server = RedisServer::start("redis-server", dir.path(), &[]);
        Reference { redis: server.client(0), _server: server, _dir: dir }
    }

    /// Checks the count at `other`, and that Redis finds its own registers in the string there.
    #[track_caller]
    fn assert_same_hyperloglog(&mut self, other: &mut Redis, key: &str) {
        let Ok(Value::Bulk(string)) = other.try_call(&["GET", key]) else {
            panic!("{key} is not a string");
        };
        assert_eq!(show(&self.redis.send(&[&b"SET"[..], b"copy", &string[..]]).unwrap()), "OK");
        let count = self.redis.call(&["PFCOUNT", key]);
        assert_eq!(other.call(&["PFCOUNT", key]), count, "{key}");
        assert_eq!(self.redis.call(&["PFCOUNT", "copy"]), count, "the cached count of {key}");
        let [expected, found] = [key, "copy"].map(|it| self.redis.call(&["PFDEBUG", "GETREG", it]));
        assert!(found == expected, "the registers of {key} differ");
    }
}

#[test]
fn additions_of_two_regions_all_count_and_a_group_needs_no_home() {
    let _machine = light();
    let demo = Demo::start_with_sentinel(&["--nodes", "1", "--rtt", "20ms"]);
    let [mut east, mut west] = REGIONS.map(|region| connect(&demo, region));
    run(&mut east, &format!("HSETEX quota PXAT {FAR} FIELDS 1 used 0"));
    west.becomes(&["HGET", "quota", "used"], "0");
    std::thread::scope(|scope| {
        for (redis, members) in [(&mut east, 0..200), (&mut west, 200..400)] {
            scope.spawn(move || {
                for member in members {
                    run(redis, "ZINCRBY board 1 ann; INCRBYFLOAT float 1; HINCRBYFLOAT item f 1");
                    run(redis, &format!("HINCRBY quota used 1; PFADD visitors {member}"));
                }
            });
        }
    });

    run(&mut east, "SET mixed 10; HSET session deleted old updated old untouched old");
    run(&mut east, "XGROUP CREATE jobs workers $ MKSTREAM; XADD jobs 1-1 f v");
    let consume = "XREADGROUP GROUP workers ann STREAMS jobs >; XACK jobs workers 1-1";
    assert_eq!(run(&mut east, consume), "jobs 1-1 f v; 1");
    write_concurrently(
        &demo,
        "INCRBYFLOAT mixed 0.5; HDEL session deleted; HSET session updated new",
        "INCRBY mixed 5; HGETEX session EX 9000 FIELDS 3 deleted updated untouched",
    );

    let mut reference = Reference::start();
    run(&mut reference.redis, &pfadd("visitors", 0..400));
    for redis in [&mut east, &mut west] {
        let sums = "ZSCORE board ann; GET float; HGET item f; HGET quota used; GET mixed";
        assert_eq!(run(redis, sums), "400; 400; 400; 400; 15.5");
        assert_eq!(run(redis, "HPEXPIRETIME quota FIELDS 1 used"), FAR.to_string());
        reference.assert_same_hyperloglog(redis, "visitors");
        assert_eq!(run(redis, "HMGET session deleted updated untouched"), "nil new old");
        for ttl in run(redis, "HTTL session FIELDS 2 updated untouched").split(' ') {
            assert!((8000..=9001).contains(&ttl.parse::<i64>().unwrap()), "{ttl}");
        }
        assert_eq!(run(redis, consume), "nil; 0");
    }
    demo.stop();
}
