//! A split without its PD, of skewed keys, and of a namespace that is over its size limit.

use super::command::{Diagnosis, Splitting};
use crate::harness::{
    Connection, Demo, Redis, ensure, eventually, light, noise, output_text, send, words,
};
use std::time::Duration;

const ONE_NODE: &str = "--datacenters east --nodes 1 --partitions 1";
/// redis-py resends a command after this time.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_loss_of_pd_stops_writes_only_after_the_freeze_and_then_before_a_client_resends() {
    let _machine = light();
    let demo = Demo::start(&words(ONE_NODE));
    let diagnosis = Diagnosis(&demo);
    demo.restart_with_rtt("east-n1", 500);
    let mut redis = Redis::with_timeout(&demo.address("east", 0, "resp"), CLIENT_TIMEOUT);
    redis.becomes(&["SET", "n", "0"], "OK");

    let mut command = Splitting::start(&demo, 2, Some("paused"));
    demo.ctl(&["kill", "east-pd"]);
    command.resume();
    command.says("waiting for PD, while the old groups serve");
    assert_eq!(send(&mut redis, "INCR n"), "1");
    demo.ctl(&["restart", "east-pd"]);
    command.finish();

    let mut command = Splitting::start(&demo, 4, Some("frozen"));
    demo.ctl(&["kill", "east-pd"]);
    command.resume();
    for request in [&["INCR", "n"][..], &["EVAL", "return redis.call('incr', KEYS[1])", "1", "n"]] {
        let refusal = redis.try_call(request).unwrap_err();
        assert!(refusal.starts_with("TRYAGAIN") && refusal.contains("only PD"), "{refusal}");
    }
    command.says("serves nothing until a PD is back");
    demo.ctl(&["restart", "east-pd"]);
    command.finish();
    assert_eq!(send(&mut redis, "INCR n"), "2");
    drop(diagnosis);
    demo.stop();
}

#[test]
fn only_the_subscribers_from_before_a_swap_are_disconnected() {
    let _machine = light();
    let demo = Demo::start(&words(ONE_NODE));
    let (diagnosis, address) = (Diagnosis(&demo), demo.address("east", 0, "resp"));
    let mut redis = demo.redis("east", 0);
    redis.becomes(&["SET", "k", "v"], "OK");
    let mut subscriber = Connection::subscribed(&address, "SUBSCRIBE news");
    for partitions in [2, 4, 8] {
        let mut command = Splitting::start(&demo, partitions, None);
        assert!(command.run_to_end().0.success());
        let mut earlier = subscriber;
        subscriber = Connection::subscribed(&address, "SUBSCRIBE news");
        assert_eq!(earlier.frame(), "(closed)");
        redis.call(&["PUBLISH", "news", "hello"]);
        assert_eq!(subscriber.frame(), "message news hello");
    }
    drop(diagnosis);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_plan_names_a_hot_tag_and_the_size_limit_holds_through_the_split() {
    let _machine = light();
    let demo = Demo::start(&words(ONE_NODE));
    let (diagnosis, mut redis) = (Diagnosis(&demo), demo.redis("east", 0));
    redis.becomes(&["SET", "k", "v"], "OK");
    for number in 0..600 {
        redis
            .send(&[b"SET".to_vec(), format!("{{a}}:{number}").into_bytes(), noise(4096)])
            .unwrap();
    }
    // A node flushes when it stops.
    crate::harness::signal("-TERM", demo.pid("east-n1"));
    eventually("the node stops", || ensure(demo.ctl(&["status"]).contains("EXITED"), "it runs"));
    demo.ctl(&["restart", "east-n1"]);
    demo.does(&words("namespace alter default --max-size 1MiB"));
    eventually("the plan warns", || {
        let plan = output_text(&demo.tool(&words("namespace split default --partitions 3")));
        ensure(plan.contains("warning: the new group for slots 10922-16383 gets "), plan)
    });
    let is_refused = |redis: &mut Redis| {
        let reply = redis.try_call(&["SET", "more", "v"]);
        ensure(reply.as_ref().is_err_and(|it| it.starts_with("OOM")), reply)
    };
    redis.reconnect();
    eventually("the limit is exceeded", || is_refused(&mut redis));
    Splitting::start(&demo, 3, None).finish();
    // Longer than PD keeps its decision without sizes.
    let began = std::time::Instant::now();
    while began.elapsed() < Duration::from_secs(25) {
        is_refused(&mut redis).unwrap();
        std::thread::sleep(Duration::from_millis(50));
    }
    drop(diagnosis);
    demo.stop();
}
