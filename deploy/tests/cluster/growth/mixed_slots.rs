//! Requests that mix slots are counted, and stop a split that is not forced.

use crate::harness::{Demo, ensure, eventually, light, metric, select};

#[test]
fn requests_that_mix_slots_are_counted_and_a_split_needs_force() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1"]);
    demo.does(&["namespace", "create", "jobs", "--colocated", "--replicas", "1"]);
    let mut redis = select(demo.redis("east", 0), "jobs");
    let plan_says = |words: &str| {
        eventually(words, || {
            let plan = demo.does(&["namespace", "colocate", "jobs", "--off", "--dry-run"]);
            ensure(plan.contains(words), &plan)
        });
    };
    redis.becomes(&["MSET", "a", "1", "b", "2"], "OK");
    redis.call(&["COPY", "a", "{a}copy"]);
    plan_says("no request has mixed slots in `jobs`");

    redis.call(&["RENAME", "a", "c"]);
    redis.call(&["RENAME", "c", "a"]);
    redis.call(&["WATCH", "a", "b"]);
    redis.call(&["MULTI"]);
    redis.call(&["INCR", "a"]);
    assert_eq!(redis.call(&["EXEC"]), "2");
    assert_eq!(redis.call(&["EVAL", "return redis.call('get', 'b')", "1", "a"]), "2");
    let commands = "(RENAME 2, EVAL 1, EXEC 1, WATCH 1)";
    plan_says(commands);
    let counts = metric(&demo.cluster("east")["nodes"][0], "flotilla_mixed_slots_total");
    assert_eq!((counts.len(), counts.iter().sum::<f64>()), (4, 5.0));

    let split = ["namespace", "split", "jobs", "--partitions", "2", "--yes"];
    demo.refuses(&split, commands);
    demo.does(&[&split[..], &["--force"]].concat());
    redis.becomes(&["MGET", "a", "b"], "2 2");
    let refused = redis.try_call(&["RENAME", "a", "c"]).unwrap_err();
    assert!(refused.starts_with("CROSSSLOT"), "{refused}");
    demo.stop();
}
