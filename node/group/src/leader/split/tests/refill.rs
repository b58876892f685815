//! Children that cannot open after the swap.

use super::*;

fn lose(solo: &mut Solo, holes: &[SlotRange]) {
    let note = LossNote { holes: holes.to_vec(), ..LossNote::default() };
    solo.rows.insert(LossNote::ROW, note.encode());
}

#[test]
fn repaired_and_unsealed_children_open_only_after_a_refill() {
    let mut rig = Rig::new(Solo::new(false));
    define_index(&mut rig.parent, "t TAG");
    rig.parent.exec((0..200).map(|it| command(&format!("HSET h{it} t x"))).collect());
    rig.seal();
    let (unseal, stale) = (rig.batch(rig.batches + 1, Vec::new()), keys::head(Slot(0), b"stale"));
    lose(&mut rig.children[0], &[SlotRange::ALL]);
    see_map(&mut rig.children[1], 6, SplitRole::Staged);
    state(&mut rig.children[1], unseal);
    see_map(&mut rig.parent, 9, SplitRole::Retired);
    for child in &mut rig.children {
        child.rows.insert(stale.clone(), Bytes::new());
        assert_eq!(see_map(child, 9, SplitRole::Serving), SplitGate::Staged);
        let waiting = state(child, SplitStep::Inspect);
        assert!(waiting.needs_refill && waiting.checkpoint.is_none());
        assert!(child.rows.contains_key(&stale), "nothing is deleted before a refill begins");
    }
    rig.at.next_row = Some(Bytes::new());
    rig.begin();
    rig.turn();
    rig.children.iter_mut().for_each(elect);
    rig.begin();
    rig.seal();
    assert!(!rig.children.iter_mut().any(refuses_clients));
    assert!(rig.is_equal());
}

#[test]
fn a_retired_parent_refills_only_with_all_rows_of_the_swaps_attempt() {
    let refuses = |solo: &mut Solo, asked| matches!(step(solo, asked), Answer::Refused(_));
    let parent = &mut Rig::new(Solo::new(false)).parent;
    let frozen = state(parent, FREEZE);
    see_map(parent, 9, SplitRole::Retired);
    lose(parent, &[]);
    assert_eq!(state(parent, FREEZE), frozen);
    assert!(refuses(parent, SplitStep::Freeze { attempt: Epoch(7) }));
    lose(parent, &[SlotRange::ALL]);
    assert!(refuses(parent, FREEZE));

    let unfrozen = &mut Rig::new(Solo::new(false)).parent;
    see_map(unfrozen, 9, SplitRole::Retired);
    assert!(refuses(unfrozen, FREEZE));
}
