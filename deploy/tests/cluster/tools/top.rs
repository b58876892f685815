//! `flotilla top` and the status name what is hot, and what slow commands wait for.

use crate::harness::{
    Demo, Load, Process, Redis, Rounds, TIMEOUT, busy, ensure, eventually, http_json, light,
    output_text, run, send, signal, words,
};
use serde_json::Value as Json;
use std::time::Duration;

/// Waits until what `flotilla top` says of a cluster is as wanted, and returns it.
fn top_says(demo: &Demo, cluster: &str, what: &str, is_so: impl Fn(&Json) -> bool) -> Json {
    eventually(what, || {
        let output = demo.tool(&["top", "--json", "--cluster", cluster]);
        let all: Json = serde_json::from_slice(&output.stdout).map_err(|_| output_text(&output))?;
        let top = &all["clusters"][0];
        ensure(is_so(top), top.to_string()).map(|()| top.clone())
    })
}

#[test]
fn a_hot_key_is_named_with_its_client_and_also_at_the_home() {
    let _machine = busy();
    let demo = Demo::start_with_sentinel(&["--nodes", "1", "--rtt", "20ms"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let key = "hot\x1b[2J";
    let clients = [("forwarding", "worker", key), ("resp", "reader", "cold")];
    let work = |(port, name, key): (&str, &str, &str), rounds: Rounds| {
        let mut redis = Redis::new(&demo.address("west", 0, port));
        redis.call(&["CLIENT", "SETNAME", name]);
        for round in rounds {
            match name {
                "worker" => drop(redis.try_call(&["INCR", key])),
                _ => drop(redis.try_call(&["GET", &format!("{key}{round}")])),
            }
        }
    };
    Load::during(clients, work, || {
        let is_hottest = |top: &Json| top["keys"][0]["name"] == r"hot\x1b[2J";
        let west = top_says(&demo, "west", "the key is hot, and waits for the home", |top| {
            let waits_for_home =
                |it: &Json| it["command"] == "incr" && it["waits"][0]["cause"] == "region";
            is_hottest(top) && top["slowest"].as_array().unwrap().iter().any(waits_for_home)
        });
        let clients = west["clients"].as_array().unwrap();
        let worker =
            clients.iter().find(|it| it["name"] == "127.0.0.1 worker").expect("the worker");
        assert_eq!(worker["busiest"], west["keys"][0]["busiest"]);
        let east = top_says(&demo, "east", "the home counts forwarded writes", is_hottest);
        assert_eq!(east["clients"][0]["name"], "(forwarded by west)");
        let text = demo.does(&["top"]);
        assert!(text.contains(r#""hot\x1b[2J" in default"#) && !text.contains('\x1b'), "{text}");
        let open = http_json(&demo.cluster("west")["pd"][0], "/api/v1/overview").unwrap().1;
        assert!(!open.to_string().contains("[2J") && !open.to_string().contains("worker"));
    });
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_long_script_is_named_with_its_client_and_explains_the_writes_behind_it() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    demo.wait_for_preferred_leaders();
    let leader = demo.leader_of("east", "k");
    let [caller, writer] = [1, 2].map(|next| (leader + next) % 3);
    let name = |node: usize| format!("east-n{}", node + 1);
    let mut redis =
        Redis::with_timeout(&demo.address("east", caller, "resp"), Duration::from_secs(300));
    run(&mut redis, "CONFIG SET lua-time-limit 200000; CLIENT SETNAME reports");
    let digest = redis.call(&["SCRIPT", "LOAD", "while true do end"]);
    let command = format!("evalsha {digest}");
    std::thread::scope(|scope| {
        let call = scope.spawn(|| redis.try_call(&["EVALSHA", &digest, "1", "k"]));
        demo.status_says(&format!("it is `{digest}` in namespace `default`"));
        let top = top_says(&demo, "east", "the script runs", |top| {
            top["running"][0]["command"] == *command
        });
        assert!(top["running"][0]["client"].as_str().unwrap().ends_with(" reports"), "{top}");
        let write = scope.spawn(|| demo.redis("east", writer).call(&["SET", "k", "private"]));
        top_says(&demo, "east", "a write waits", |top| top["running"][1]["command"] == "set");
        send(&mut demo.redis("east", leader), "SCRIPT KILL");
        assert!(call.join().unwrap().is_err() && write.join().unwrap() == "OK");
    });
    assert!(
        demo.log(&name(leader))
            .contains(&format!("namespace=\"default\" group=1 script=\"{digest}"))
    );
    assert!(demo.log(&name(caller)).contains(" reports\""));

    // The slow log forgets the script.
    send(&mut redis, "CONFIG SET slowlog-log-slower-than 0");
    (0..150).for_each(|_| _ = send(&mut redis, "SET k private"));
    let top = top_says(&demo, "east", "both are among the slowest", |top| {
        top["slowest"][0]["command"] == *command && top["slowest"][1]["node"] == *name(writer)
    });
    for request in [&top["slowest"][0], &top["slowest"][1]] {
        let wait = &request["waits"][0];
        assert!(wait["cause"] == "script" && wait["node"] == *name(leader), "{request}");
    }
    assert!(!top.to_string().contains("private"));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_names_a_starved_node_in_a_note_that_passes() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "3"]);
    demo.wait_for_preferred_leaders();
    // The client's node leads the group of the first key, and the starved one that of the second.
    let mut keys = (0..).map(|n| n.to_string());
    let [near, far] =
        [0, 1].map(|node| keys.find(|key| demo.leader_of("east", key) == node).unwrap());
    let (pid, address) = (demo.pid("east-n2"), demo.address("east", 0, "resp"));
    let load = Load::start([Redis::new(&address)], move |mut redis, rounds: Rounds| {
        rounds.for_each(|_| drop(redis.try_call(&["MSET", &near, "1", &far, "1"])));
    });
    let starve = |(), rounds: Rounds| {
        for _ in rounds {
            for (name, ms) in [("-STOP", 200), ("-CONT", 10)] {
                signal(name, pid);
                std::thread::sleep(Duration::from_millis(ms));
            }
        }
    };
    Load::during([()], starve, || {
        eventually("the status is healthy, and notes the CPU", || {
            let output = demo.tool(&["status"]);
            let text = output_text(&output);
            ensure(output.status.success() && text.contains("waiting for CPU on `east-n2`"), text)
        });
    });
    load.stop();
    demo.status_omits("the p99");
    demo.stop();
}

#[test]
#[ignore = "needs strace: run by make test-extra"]
fn the_status_names_a_slow_disk() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1"]);
    let load = Load::start([demo.redis("east", 0)], |mut redis, rounds: Rounds| {
        rounds.for_each(|_| _ = send(&mut redis, "INCR n"));
    });
    let strace = format!(
        "-f -qq -o /dev/null -p {} --trace=pwrite64,fdatasync \
         --inject=pwrite64,fdatasync:delay_enter=200000",
        demo.pid("east-n1")
    );
    let log = demo.file("strace.log");
    let mut strace = Process::start_program("strace".as_ref(), &words(&strace), &log);
    demo.status_says("waiting for log sync on `east-n1`");
    strace.terminate();
    load.stop();
    demo.stop();
}

#[test]
fn the_status_names_the_cap_at_which_a_link_lags() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--set-syncer", "bandwidth=1mbit"]);
    let mut redis = demo.redis("east", 0);
    for key in 0..40 {
        let value = String::from_iter((0..4096).map(|_| format!("{:x}", rand::random::<u128>())));
        redis.call(&["SET", &key.to_string(), &value]);
    }
    demo.status_says("the link to `west` lags at its bandwidth cap of 1mbit");
    demo.stop();
}

#[test]
fn the_settings_of_config_set_are_keys_of_the_file() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1"]);
    let keys = "slowlog_log_slower_than = '250ms'\nslowlog-max-len = 7\ntimeout = '2s'\n\
                latency_monitor_threshold = 9\nlatency_tracking_info_percentiles = '90'";
    demo.restart_with("east-n1", |config| config.extend(keys.parse::<toml::Table>().unwrap()));
    let mut redis = demo.redis("east", 0);
    let wanted = "latency-monitor-threshold 9 latency-tracking yes latency-tracking-info-percentiles \
                  90 slowlog-log-slower-than 250000 slowlog-max-len 7 timeout 2";
    redis.becomes(&["CONFIG", "GET", "slowlog*", "latency*", "timeout"], wanted);
    let mut idle = std::net::TcpStream::connect(demo.address("east", 0, "resp")).unwrap();
    idle.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(std::io::Read::read(&mut idle, &mut [0]).unwrap(), 0, "an idle client is closed");
    demo.stop();
}
