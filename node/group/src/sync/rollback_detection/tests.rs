use super::record::Record;
use super::*;
use crate::messages::sync::Answer;
use flotilla_base::codec::{Decoder, WireValue};
use flotilla_topology::stamp::Stamp;
use proptest::prelude::*;
use std::collections::BTreeSet;

const WEST: Origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(2) };

fn gap(after: u64, before: u64) -> Gap {
    Gap { after: Hlc(after), before: Hlc(before) }
}

fn history(latest: u64, gaps: Vec<Gap>) -> History {
    History {
        origin: WEST,
        group: GroupId(5),
        slots: SlotRange::partition(0, 2),
        applied: LogId { term: 1, index: 9 },
        latest: Hlc(latest),
        gaps,
        heard: Vec::new(),
        barred: Incarnation(0),
    }
}

fn heard(closed: u64) -> SourceWatermark {
    let closed = Stamp { hlc: Hlc(closed), cluster: WEST.cluster };
    SourceWatermark { origin: WEST, group: GroupId(5), slots: SlotRange::partition(0, 2), closed }
}

#[test]
fn a_watermark_in_a_gap_or_beyond_the_log_is_from_a_lost_history() {
    let restored = history(900, vec![gap(0, 100), gap(300, 800)]);
    for kept in [0, 100, 200, 300, 800, 900] {
        assert_eq!(restored.lost(&[heard(kept)]), None, "{kept}");
    }
    for lost in [50, 301, 799, 901] {
        assert_eq!(restored.lost(&[heard(200), heard(lost)]), Some(Lost::Writes(Hlc(lost))));
    }
}

#[test]
fn only_later_incarnations_and_later_groups_of_the_same_slots_show_a_loss() {
    let ours = history(900, vec![gap(0, 100)]);
    let of = |cluster, incarnation| Origin {
        cluster: ClusterId(cluster),
        incarnation: Incarnation(incarnation),
    };
    let lost = |heard| ours.lost(&[heard]);
    assert_eq!(lost(SourceWatermark { origin: of(2, 1), ..heard(50) }), None);
    assert_eq!(lost(SourceWatermark { origin: of(3, 7), ..heard(50) }), None);
    let later = SourceWatermark { origin: of(2, 3), ..heard(200) };
    assert_eq!(lost(later), Some(Lost::Incarnation(Incarnation(3))));
    assert_eq!(
        lost(SourceWatermark { group: GroupId(4), ..heard(50) }),
        None,
        "a dropped namespace"
    );
    assert_eq!(
        lost(SourceWatermark { group: GroupId(6), ..heard(200) }),
        Some(Lost::Group(GroupId(6)))
    );
    let sibling =
        SourceWatermark { group: GroupId(6), slots: SlotRange::partition(1, 2), ..heard(50) };
    assert_eq!(lost(sibling), None);
}

#[test]
fn a_full_list_keeps_the_gaps_that_a_peer_has_not_passed() {
    let mut record = Record::renewed(None, Incarnation(1), Hlc(1));
    record.add(gap(0, 500), Hlc(0));
    record.add(gap(600, 601), Hlc(0));
    for at in 1..GAPS_MAX as u64 {
        record.add(gap(at * 1000, at * 1000 + 10), Hlc(550));
    }
    assert_eq!((record.gaps.len(), record.gaps[0]), (GAPS_MAX, gap(600, 601)));
    record.add(gap(900_000, 900_010), Hlc(550));
    assert_eq!((record.gaps.len(), record.gaps[0]), (GAPS_MAX, gap(1000, 1010)), "the shortest");
}

#[test]
fn provisional_ids_are_bounded_and_never_repeat_at_once() {
    let mut record = Record::renewed(None, Incarnation(1), Hlc::from_ms(1));
    let mut ids = BTreeSet::new();
    for start in 1..5000 {
        let before = record.provisional;
        record.distrust(Hlc::from_ms(start * 400));
        assert!(record.provisional != before && record.provisional != Some(record.id));
        ids.insert(record.provisional);
    }
    assert_eq!(ids.len(), 512);
}

proptest! {
    #[test]
    fn formats_survive_a_round_trip_and_refuse_truncation(
        gaps in proptest::collection::vec(any::<(u64, u64)>(), 0..=GAPS_MAX),
        closed: Vec<u64>,
        provisional: Option<u32>,
    ) {
        let gaps: Vec<Gap> = gaps.into_iter().map(|(after, before)| gap(after, before)).collect();
        let heard = closed.into_iter().map(heard).collect();
        let answer = Answer::Done(History { heard, ..history(7, gaps.clone()) });
        let bytes = answer.encode();
        prop_assert!(Answer::<History>::decode(&bytes[..bytes.len() - 1]).is_err());
        prop_assert_eq!(Answer::decode(&bytes), Ok(answer));
        let provisional = provisional.map(Incarnation);
        let record = Record { provisional, gaps, ..Record::renewed(None, Incarnation(3), Hlc(9)) };
        prop_assert!(Record::decode(&record.encode()[1..]).is_err());
        prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn garbage_never_panics(bytes: Vec<u8>) {
        let _ = (Record::decode(&bytes), HistoryRequest::decode(&bytes));
        let _ = History::take(&mut Decoder::new(&bytes));
    }
}

#[test]
fn a_copy_from_before_a_swap_is_found_even_if_it_has_split_again() {
    let restored = history(900, vec![gap(0, 100), gap(300, 800)]);
    let of = |group, closed| SourceWatermark { group: GroupId(group), ..heard(closed) };
    assert_eq!(restored.lost(&[of(5, 300), of(6, 300)]), Some(Lost::Group(GroupId(6))));
    for lost_child in [4, 5] {
        let lost = restored.lost(&[of(3, 300), of(lost_child, 400)]);
        assert_eq!(lost, Some(Lost::Writes(Hlc(400))));
    }
    assert_eq!(restored.lost(&[of(3, 200), of(4, 850)]), None, "its real ancestors");
}

#[test]
fn a_child_is_no_loss_for_its_frozen_parent_or_after_a_failover() {
    let known = [heard(300), SourceWatermark { group: GroupId(6), ..heard(400) }];
    assert_eq!(history(300, vec![gap(0, 100)]).lost(&known), None);
    assert_eq!(history(900, vec![gap(850, 860)]).lost(&known), None);
    assert!(history(900, vec![gap(350, 860)]).lost(&known).is_some());
}
