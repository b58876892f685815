//! Bounds on the rows that commands on streams and consumer groups read.

use super::redis8::worlds;
use super::world::World;

#[test]
fn appends_to_a_synced_stream_scan_its_order_index_once() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    east.cmd("XADD s 1-0 f v");
    for (id, scans) in [("1-1", 1), ("1-2", 0), ("5-0", 0), ("5-*", 0), ("*", 0)] {
        let reply = east.cmd(&format!("XADD s {id} f v"));
        assert_eq!(east.order_scans, scans, "{id}: {reply}");
    }
    east.take(&west.at(10).ship("XADD s 9-0 f v").1);
    assert!(east.cmd("XADD s 9-0 f v").contains("equal or smaller"));
    assert_eq!(east.order_scans, 0);
    assert_eq!(east.cmd("XLEN s"), "7");
}

#[test]
fn capped_appends_seldom_step_over_all_stuck_entries_and_still_trim() {
    const STUCK: u64 = 600;
    const APPENDS: u64 = 80;
    for mut world in worlds() {
        world.cmd("XGROUP CREATE s g 0 MKSTREAM");
        (1..=STUCK).for_each(|id| drop(world.cmd(&format!("XADD s {id} f v"))));
        world.cmd("XREADGROUP GROUP g c STREAMS s >");
        world.uncached().cmd("XTRIM s MAXLEN ~ 590 ACKED");
        let (whole, mut read, mut id) = (world.rows_read as u64, 0, STUCK);
        for (option, left_max) in [("", 50), ("LIMIT 4 ", 10)] {
            for _ in 0..APPENDS {
                id += 1;
                world.chance = id;
                world.uncached().cmd(&format!("XADD s MAXLEN ~ 590 {option}ACKED {id} f v"));
                read += if option.is_empty() { world.rows_read as u64 } else { 0 };
                world.cmd("XREADGROUP GROUP g c NOACK STREAMS s >");
            }
            let length: u64 = world.cmd("XLEN s").parse().unwrap();
            assert!((STUCK..STUCK + left_max).contains(&length), "{option}{length}");
        }
        assert!(read < APPENDS * whole / 2, "{read} rows, and {whole} for a whole trim");
    }
}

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
            assert_eq!(
                world.uncached().cmd("XPENDING s g").replace('"', ""),
                "[3 1-0 3-0 [[aa 1] [b 2]]]"
            );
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
