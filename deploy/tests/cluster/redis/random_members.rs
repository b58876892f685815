//! Random members of a large set, from the replica that reads and from the leader that pops.

use crate::harness::shared;

#[test]
fn a_member_without_neighbours_is_not_favoured() {
    let demo = shared::ONE_REGION.take();
    let mut redis = demo.redis("east", 0);
    let members: Vec<String> = (100_000..=102_000).map(|number| number.to_string()).collect();
    let add: Vec<&str> =
        ["SADD", "s"].into_iter().chain(members.iter().map(String::as_str)).collect();
    assert_eq!(redis.call(&add), "2001");
    for command in ["SRANDMEMBER", "SPOP"] {
        let mut lone = 0;
        for _ in 0..60 {
            lone += usize::from(redis.call(&[command, "s"]) == "102000");
            redis.call(&["SADD", "s", "102000"]);
        }
        // A uniform draw fails this once in billions of runs; a draw by name gives about 20.
        assert!(lone <= 4, "{command} returned it {lone} times of 60");
    }
}
