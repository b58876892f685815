//! Writes through a node that has room do not fill the disks of a majority.

use crate::harness::{Demo, Redis, eventually, light};

const MORE_THAN_ANY_DISK: i64 = 1 << 50;
const FULL: &str = "the disk is nearly full";

fn restart_with_reserve(demo: &Demo, node: &str, bytes: i64) {
    let file = demo.config(node);
    let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
    let limits = config.entry("limits").or_insert(toml::Value::Table(toml::Table::new()));
    limits.as_table_mut().unwrap().insert("disk_reserve".into(), bytes.into());
    std::fs::write(&file, config.to_string()).unwrap();
    demo.ctl(&["kill", node]);
    demo.ctl(&["restart", node]);
}

fn await_refusal(redis: &mut Redis) {
    eventually("SET is refused", || match redis.try_call(&["SET", "probe", "v"]) {
        Err(why) if why.contains(FULL) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn two_full_nodes_of_three_stop_growth_but_not_reads_or_deletes() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "3"]);
    let mut with_room = demo.redis("east", 0);
    with_room.becomes(&["SET", "k", "v"], "OK");

    restart_with_reserve(&demo, "east-n2", MORE_THAN_ANY_DISK);
    restart_with_reserve(&demo, "east-n3", MORE_THAN_ANY_DISK);
    await_refusal(&mut with_room);
    demo.route_answers("east", "/ready", 200, "");
    with_room.becomes(&["GET", "k"], "v");
    eventually("DEL is accepted", || with_room.try_call(&["DEL", "k"]));
    with_room.becomes(&["EXISTS", "k"], "0");

    restart_with_reserve(&demo, "east-n2", 512 << 20);
    demo.redis("east", 1).becomes_despite(&["SET", "k", "v"], "OK", &[FULL]);
    await_refusal(&mut demo.redis("east", 2));
    with_room.becomes_despite(&["SET", "k", "v"], "OK", &[FULL]);
    demo.stop();
}
