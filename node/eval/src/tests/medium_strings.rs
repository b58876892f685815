//! Strings of 8 to 32 KiB, which a synced namespace stores in chunks once they are edited.

use super::large_strings::{chunk_rows, words};
use super::world::World;
use flotilla_model::chunks::{CHUNK_BYTES, INLINE_BYTES};
use flotilla_model::full_state::encode_effect;
use flotilla_topology::policy::FormatLevel;

/// Two clusters with a string `k` that the first has set and then edited.
fn edited(len: usize) -> (World, World) {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.take(&east.at(10).run(&words("SET k _", &vec![b'.'; len])).1);
    assert_eq!(chunk_rows(&mut east) + chunk_rows(&mut west), 0, "SET writes one row");
    west.take(&east.ship("SETRANGE k 0 HYL").1);
    (east, west)
}

#[test]
fn further_edits_ship_one_chunk() {
    for len in [2 * CHUNK_BYTES + 1, INLINE_BYTES] {
        let (mut east, mut west) = edited(len);
        for line in ["SETRANGE k 5000 x", "SETBIT k 0 1", "BITFIELD k SET u8 80 1", "APPEND k x"] {
            let effects = east.ship(line).1;
            let shipped: usize = effects.iter().map(|it| encode_effect(it).len()).sum();
            assert!(shipped <= 160 + CHUNK_BYTES, "{line} shipped {shipped} bytes");
            west.take(&effects);
            assert_eq!(east.digest(40), west.digest(40), "{line}");
        }
    }
}

#[test]
fn concurrent_edits_of_different_chunks_never_mix() {
    for (west_ms, start, middle) in [(20, "HYL.", "east"), (40, "west", "....")] {
        let (mut east, mut west) = edited(INLINE_BYTES);
        let whole = west.at(west_ms).ship("SETRANGE k 0 west").1;
        west.take(&east.at(30).ship("SETRANGE k 9000 east").1);
        east.take(&whole);
        assert_eq!(east.digest(50), west.digest(50));
        assert_eq!(west.cmd("GETRANGE k 0 3"), format!("\"{start}\""));
        assert_eq!(west.cmd("GETRANGE k 9000 9003"), format!("\"{middle}\""));
    }
}

#[test]
fn a_value_from_a_full_sync_takes_a_patch_after_it_has_lost() {
    let (mut east, mut west) = (edited(INLINE_BYTES).0, World::new(2, true));
    west.take(&east.state());
    assert_eq!(west.take(&east.state()).total(), 0, "a repeated write is no conflict");
    let lost = west.at(20).ship("SET k small").1;
    west.take(&east.at(30).ship("SETRANGE k 9000 east").1);
    east.take(&lost);
    assert_eq!(west.cmd("GETRANGE k 8999 9003"), "\".east\"");
    assert_eq!(east.digest(40), west.digest(40));
}

#[test]
fn a_value_leaves_its_chunks_for_an_older_peer_or_if_it_may_be_a_hyperloglog() {
    for (level, line) in
        [(FormatLevel::TWO, "SETRANGE k 3 x"), (FormatLevel::FOUR, "SETRANGE k 3 L")]
    {
        let (mut east, mut west) = edited(INLINE_BYTES);
        assert_eq!(chunk_rows(&mut east), 8);
        (east.policy.shipped_level, west.policy.level) = (level, level);
        west.take(&east.ship(line).1);
        assert_eq!(chunk_rows(&mut east) + chunk_rows(&mut west), 0, "{line}");
        assert_eq!(east.digest(40), west.digest(40), "{line}");
    }
}
