//! After a failover and a return, keys of every type equal the model of acknowledged writes.

use crate::harness::{Demo, Model, light};
use flotilla_chaos::model::Mode;

#[test]
fn every_value_and_expiry_is_right_after_a_failback_and_its_cut_off_file() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2", "--rtt", "10ms"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let model = Model::new(&demo, "default", Mode::Home, 1);
    demo.ctl(&["cut", "east", "west"]);
    model.write("east", 200);
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    model.write("west", 200);

    demo.ctl(&["restart", "east"]);
    demo.status_says("Run `flotilla failback --to east");
    let file = demo.file("cut-off.jsonl");
    demo.does(&["failback", "--out", file.to_str().unwrap(), "--timeout", "120s"]);
    model.write("east", 50);
    let result = model.check(&[file]);
    assert!(result.exempt.values().sum::<u64>() * 20 < result.keys, "{result}");
    demo.stop();
}
