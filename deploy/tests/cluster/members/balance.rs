//! PD evens out the bytes of nodes whose groups differ in size.

use crate::harness::{Demo, busy, eventually, metric, show};
use flotilla_topology::api::{GroupInfo, Status};
use flotilla_topology::slot::Slot;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value as Json;
use std::time::{Duration, Instant};

/// The sizes of twelve groups. Four more stay empty.
const SIZES_MIB: [u64; 12] = [80, 56, 40, 32, 24, 20, 16, 14, 12, 12, 10, 10];
const VALUES_PER_MIB: u64 = 16;
/// Nodes measure their sizes three times in this period.
const REST: Duration = Duration::from_secs(30);

fn status(demo: &Demo) -> Status {
    let all: Json = demo.status_json();
    serde_json::from_value(all["clusters"][0].clone()).unwrap()
}

/// Fails unless the nodes' own metrics show them within 20 % of each other.
fn check_even(demo: &Demo) -> Result<(), String> {
    let nodes = demo.cluster("east")["nodes"].as_array().unwrap().clone();
    let stored = |node: &Json| metric(node, "flotilla_namespace_bytes").iter().sum::<f64>() as u64;
    let mut bytes: Vec<u64> = nodes.iter().map(stored).collect();
    bytes.sort_unstable();
    (bytes[0] > 0 && bytes[4] * 5 <= bytes[0] * 6).then_some(()).ok_or_else(|| format!("{bytes:?}"))
}

/// Writes incompressible values in turns, so that the same part of each group stays in memory.
fn fill(demo: &Demo, groups: &[GroupInfo]) {
    let tag = |group: &GroupInfo| {
        let mut tags = (0..10_000).map(|n| format!("{{{n}}}"));
        tags.find(|tag| group.slots.contains(Slot::of(tag.as_bytes()))).unwrap()
    };
    let tags: Vec<String> = groups.iter().map(tag).collect();
    let (mut redis, mut random) = (demo.redis("east", 0), StdRng::seed_from_u64(1));
    let mut value = vec![0u8; (1 << 20) / VALUES_PER_MIB as usize];
    for turn in 0..2 * VALUES_PER_MIB {
        for (tag, mib) in tags.iter().zip(SIZES_MIB) {
            for n in 0..mib / 2 {
                random.fill_bytes(&mut value);
                let key = format!("{tag}:{turn}:{n}");
                let reply = redis.send(&[&b"SET"[..], key.as_bytes(), &value[..]]).unwrap();
                assert_eq!(show(&reply), "OK");
            }
        }
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn five_nodes_with_very_different_groups_even_out_their_bytes_and_then_nothing_moves() {
    let _machine = busy();
    let buffers = "storage.write_buffer_bytes=8MiB";
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "16", "--set", buffers]);
    let await_operations = || demo.does(&["operations", "--wait", "--timeout", "300s"]);
    (0..2).for_each(|_| drop(demo.ctl(&["add-node", "east"])));
    await_operations();

    // The numbers of replicas are even, and the first node gets the largest groups.
    demo.does(&["operations", "pause"]);
    let mut groups = status(&demo).cluster.map.groups;
    let is_on = |group: &GroupInfo, node: &str| group.replicas.iter().any(|it| it.node == node);
    groups.sort_by_key(|group| (!is_on(group, "east-n1"), is_on(group, "east-n5")));
    fill(&demo, &groups);
    let total_mib: u64 = SIZES_MIB.iter().sum();
    eventually("the status shows the sizes and a load", || {
        let loads = status(&demo).facts.groups;
        let mib = loads.iter().map(|it| it.bytes).sum::<u64>() >> 20;
        let shown = mib * 10 >= total_mib * 9 && loads.iter().any(|it| it.commands_per_second > 0);
        shown.then_some(()).ok_or_else(|| format!("{loads:?}"))
    });
    assert!(check_even(&demo).is_err());

    demo.does(&["operations", "resume"]);
    println!("{}", await_operations());
    eventually("the nodes hold about the same", || check_even(&demo));
    let operations = || demo.status_of("east").schedule().unwrap().operations.clone();
    let (before, since) = (operations(), Instant::now());
    demo.ctl(&["kill", "east-pd"]);
    demo.ctl(&["restart", "east-pd"]);
    while since.elapsed() < REST {
        assert_eq!(operations(), before);
        std::thread::sleep(Duration::from_millis(500));
    }
    assert_eq!(check_even(&demo), Ok(()));
    assert_eq!(
        demo.does(&["status", "--wait", "--groups"]).matches(" commands/s, on ").count(),
        16
    );
    demo.redis("east", 4).becomes(&["DBSIZE"], &(total_mib * VALUES_PER_MIB).to_string());
    demo.stop();
}
