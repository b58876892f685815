//! A follower leaves a lone read of a group that was just written to the leader, and answers all others itself.

use crate::harness::{Demo, alone, eventually, metric};

#[test]
fn a_read_right_behind_a_write_is_forwarded_and_further_ones_are_not() {
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east"]);
    let cluster = demo.cluster("east");
    // Two nodes only read; one of them at least does not lead.
    let (mut writer, mut readers) = (demo.redis("east", 0), [1, 2].map(|n| demo.redis("east", n)));
    let of = |node: usize| metric(&cluster["nodes"][node], "flotilla_forwarded_total");
    let forwarded = || [1, 2].into_iter().flat_map(of).sum::<f64>();
    let mut round = 0;
    let most = eventually("a read is forwarded", || {
        round += 1;
        let (value, before) = (round.to_string(), forwarded());
        writer.try_call(&["SET", "key", &value])?;
        for _ in 0..100 {
            readers.iter_mut().for_each(|door| assert_eq!(door.call(&["GET", "key"]), value));
        }
        // Behind so many reads none counts as alone; behind this one the first of the next round does.
        writer.try_call(&["SET", "key", "other"])?;
        readers.iter_mut().for_each(|door| assert_eq!(door.call(&["GET", "key"]), "other"));
        Some(forwarded() - before).filter(|more| *more > 0.0).ok_or("none so far".to_owned())
    });
    assert!(most < 50.0, "{most} of 202 reads were forwarded");
    demo.stop();
}
