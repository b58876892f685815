//! Bounds on the rows that commands on consumer groups read.

use super::redis8::worlds;

#[test]
fn the_summary_of_pending_entries_skips_idle_consumers() {
    for mut world in worlds() {
        world.cmd("XGROUP CREATE s g 0 MKSTREAM");
        for (id, consumer) in [(1, "b"), (2, "aa"), (3, "b")] {
            world.cmd(&format!("XADD s {id} f v"));
            world.cmd(&format!("XREADGROUP GROUP g {consumer} STREAMS s >"));
        }
        let [few, many] = [100, 1000].map(|consumers| {
            for number in 0..consumers {
                world.cmd(&format!("XGROUP CREATECONSUMER s g {number}"));
            }
            assert_eq!(world.cmd("XPENDING s g").replace('"', ""), "[3 1-0 3-0 [[aa 1] [b 2]]]");
            world.rows_read
        });
        assert!(many < 100 && many <= 2 * few, "{few} and {many} rows");
    }
}

#[test]
fn an_oversized_group_read_is_refused_early_and_names_count() {
    // Each pending entry repeats both names, so fewer than 2,700 fit one command.
    let name = "n".repeat(4000);
    for mut world in worlds() {
        world.cmd(&format!("XGROUP CREATE s {name} 0 MKSTREAM"));
        for id in 1..=2700 {
            world.cmd(&format!("XADD s {id} f v"));
        }
        let read = |option: &str| format!("XREADGROUP GROUP {name} {name} {option}STREAMS s >");
        assert!(world.cmd(&read("")).ends_with("read fewer entries with COUNT"));
        assert!(world.rows_read < 3000, "{} rows", world.rows_read);
        assert!(world.cmd(&read("COUNT 1 ")).contains("\"1-0"));
        assert!(world.cmd(&read("NOACK ")).contains("\"2700-0"));
    }
}
