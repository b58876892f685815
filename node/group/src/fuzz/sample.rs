//! Sample values for the fuzz corpora.

use crate::inspect::digest::look::{Cell, Cells, DigestSample};
use crate::messages::sync::Vector;
use crate::messages::token::WriteMark;
use crate::sync::full::changes::{Basis, Page, Query};
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::Statement;
use crate::sync::rollback_detection::Gap;
use bytes::Bytes;
use flotilla_model::chunks::base_row::BaseRow;
use flotilla_model::chunks::{self, Role, Version};
use flotilla_model::entry::SequenceGuard;
use flotilla_model::full_state::{Resume, RowRange};
use flotilla_model::hyperloglog::Sketch;
use flotilla_model::{
    Count, Effect, Element, Expiry, Floor, Head, Register, Reset, Sum, Type, TypeRegister,
};
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};

pub use flotilla_base::fuzz::sample::{AT, GROUP};

/// A cluster in its second incarnation.
pub const ORIGIN: Origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(2) };
/// A sample sequence guard.
pub const FENCE: SequenceGuard = SequenceGuard { term: 3, next_seq: 400 };
/// A sample slot.
pub const SLOT: Slot = Slot(7_000);

/// A timestamp of this millisecond and cluster.
pub fn stamp(ms: u64, cluster: u8) -> Stamp {
    Stamp { hlc: Hlc(ms << 16 | 3), cluster: ClusterId(cluster) }
}

/// A version vector of two clusters.
pub fn vector() -> Vector {
    vec![(ClusterId(1), stamp(4, 1)), (ClusterId(3), stamp(9, 3))]
}

/// The metadata of a sync snapshot without a home.
pub fn cut() -> SyncSnapshotMeta {
    SyncSnapshotMeta {
        origin: ORIGIN,
        group: GROUP,
        slots: SlotRange::partition(1, 3),
        position: AT,
        fence: FENCE,
        closed: stamp(8, 2),
        vector: vector(),
        forgotten_ms: 77,
        heard: vec![SourceWatermark {
            origin: Origin { cluster: ClusterId(3), incarnation: Incarnation(1) },
            group: GroupId(9),
            slots: SlotRange::ALL,
            closed: stamp(9, 3),
        }],
        fenced: vec![(ClusterId(4), Incarnation(2))],
        home: None,
        histories: Vec::new(),
        holes: None,
    }
}

/// Cells of a slot.
pub fn cells() -> Cells {
    Cells { slots: SlotRange { first: SLOT, last: SLOT }, buckets: 300, seed: u64::MAX }
}

/// A digest sample that uses every field.
pub fn look() -> DigestSample {
    let cell = Cell { sum: u128::MAX - 1, keys: 300, state: u64::MAX, rows: 400 };
    DigestSample {
        clock: Hlc(8 << 16),
        live: [ClusterId(1), ClusterId(3)].into(),
        vector: vector(),
        unsettled: Some("it levels".into()),
        cells: [((SLOT, 0), cell), ((SLOT, 299), cell)].into(),
    }
}

/// A place within a slot.
pub fn resume() -> Resume {
    Resume::at(SlotRange { first: SLOT, last: SLOT })
}

/// Two row ranges: a whole slot, and a part of one.
pub fn stretches() -> [RowRange; 2] {
    let part = RowRange { slot: SLOT, from: Some(resume()), to: Some(resume()) };
    [RowRange::of_slot(SLOT), part]
}

fn sum(cluster: u8, amount: i128) -> Sum {
    let slot = Origin { cluster: ClusterId(cluster), incarnation: Incarnation(1) };
    Sum { slot, start: stamp(2, cluster), stamp: stamp(6, cluster), sum: amount }
}

/// Elements that use each field alone, and all fields together.
pub fn elements() -> Vec<Element> {
    let value = Element::of(stamp(5, 1), Bytes::from_static(b"a value"));
    let gone = Register::new(stamp(5, 1), None);
    let mut expiring = Element::default();
    expiring.write_until(stamp(5, 1), Bytes::from_static(b"a value"), 1_700_000_000_000);
    let gone = Element { register: Some(gone), ..Element::default() };
    let sums = vec![sum(1, i128::MIN), sum(2, -7), sum(3, i128::from(u64::MAX))];
    let reset = Reset { slot: ORIGIN, stamp: stamp(4, 2), sum: 12, by: stamp(5, 1) };
    let mut kept = value.clone();
    kept.set_expiry(stamp(6, 1), 1_700_000_000_000, Floor::NONE, 0);
    kept.keep_expiry(stamp(8, 2), Floor::NONE);
    let mut removed = kept.clone();
    removed.set_expiry(stamp(9, 1), 0, Floor::NONE, 0);
    removed.mark_expiry_of_removal();
    removed.write(stamp(9, 1), None);
    vec![
        Element::default(),
        value.clone(),
        gone.clone(),
        Element { sums: sums.clone(), ..Element::default() },
        Element { sums: sums.clone(), resets: vec![reset], ..value },
        Element { sums, resets: vec![reset], ..gone },
        expiring,
        kept,
        removed,
    ]
}

/// Key metadata of strings and hashes, which together use every field.
pub fn heads() -> Vec<Head> {
    let claim = |ty| Some(TypeRegister { stamp: stamp(5, 1), ty });
    let expiry = |stamp, ty| Some(Expiry { stamp, ty, at: 1_700_000_000_000, low: 9 });
    let through = Floor::through(stamp(5, 1));
    let below = Floor::below(stamp(3, 2));
    let [string, other] = [Type::String, Type::Hash];
    let mut heads: Vec<Head> = Vec::new();
    for (place, element) in elements().into_iter().enumerate() {
        heads.push(Head { claim: claim(string), string: element, ..Head::default() });
        if let Some(head) = heads.last_mut().filter(|_| place % 2 == 0) {
            head.expiry = expiry(stamp(5, 1), string);
        }
    }
    let under = [through, below, Floor::through(stamp(2, 2)), Floor::NONE];
    for under in under {
        heads.push(Head {
            claim: claim(other),
            floor: through,
            expiry: expiry(stamp(6, 2), string),
            count: Some(Count { live: 300, under }),
            forgotten: 1_600_000_000_000,
            ..Head::default()
        });
    }
    heads.push(Head { floor: below, expiry: expiry(stamp(3, 2), other), ..Head::default() });
    heads.push(Head::default());
    let (origin, len, checksum) = (ClusterId(1), 40_000, 77);
    let version = Version { origin, stamp: stamp(5, 1), len, checksum, role: Role::Written };
    let lost = Version { origin: ClusterId(2), role: Role::Lost(stamp(6, 1)), ..version };
    heads.push(Head {
        claim: claim(string),
        string: Element::of(version.stamp, version.summary(b"first bytes")),
        versions: vec![version, lost],
        ..Head::default()
    });
    let string = hyperloglog(stamp(4, 2), b"a").join(hyperloglog(stamp(5, 1), b"b"));
    heads.push(Head { claim: claim(Type::String), string, ..Head::default() });
    for ty in [Type::String, Type::Hash] {
        let string = Element { sums: vec![sum(2, 7)], ..Element::default() };
        let mut head = Head {
            claim: claim(ty),
            floor: Floor::through(stamp(1, 2)),
            string,
            ..Head::default()
        };
        head.delete_yielding(stamp(7, 1));
        heads.push(head.clone());
        head.keep_expiry(stamp(8, 2), 1_700_000_000_000);
        heads.push(head.clone());
        head.note_write_without_expiry(stamp(9, 1));
        heads.push(head);
    }
    heads
}

/// HyperLogLogs in the forms that are stored but never shipped.
pub fn compact_heads() -> Vec<Head> {
    let claim = Some(TypeRegister { stamp: stamp(5, 1), ty: Type::String });
    let (mut layered, mut sketch) = (Head { claim, ..Head::default() }, Sketch::empty());
    (0..100).for_each(|member| _ = sketch.add(&[member]));
    let string = Element::of(stamp(5, 1), sketch.clone().into_bytes());
    layered.string.add_to_layers(stamp(5, 1), sketch, Floor::NONE);
    let (base, _) = BaseRow::renewed(None, &layered).expect("100 members need a base row");
    base.subtract_from(&mut layered.string);
    vec![Head { claim, string, ..Head::default() }, layered]
}

/// A HyperLogLog with one layer and one member.
fn hyperloglog(start: Stamp, member: &[u8]) -> Element {
    let (mut element, mut sketch) = (Element::default(), Sketch::empty());
    sketch.add(member);
    element.add_to_layers(start, sketch, Floor::NONE);
    element
}

/// Effects on key metadata and elements. Element counts are never shipped.
pub fn effects() -> Vec<Effect> {
    let key = Bytes::from_static(b"a\0key");
    let of_head =
        |head| Effect::Head { slot: SLOT, key: key.clone(), head: Head { count: None, ..head } };
    let of_element = |element| Effect::Element {
        slot: SLOT,
        key: key.clone(),
        ty: Type::Hash,
        name: Bytes::from_static(b"field"),
        element,
    };
    let chunk = Effect::Element {
        slot: SLOT,
        key: key.clone(),
        ty: Type::String,
        name: chunks::name(ClusterId(1), 3).to_vec().into(),
        element: Element::of(Stamp::ZERO, Bytes::from_static(b"chunk")),
    };
    let elements = elements().into_iter().map(of_element);
    heads().into_iter().map(of_head).chain(elements).chain([chunk]).collect()
}

/// An assignment of a home.
pub fn statement() -> Statement {
    Statement { home: Home { epoch: 300, cluster: ClusterId(2) }, name: "west".to_owned() }
}

/// The mark of a group's writes.
pub fn mark() -> WriteMark {
    WriteMark { group: cut().group, slots: cut().slots, history: Hlc(7), written: Hlc(9) }
}

/// What a group has, a part of its log, and the keys in that part.
pub fn changes() -> (Basis, Query, Page) {
    let SyncSnapshotMeta { origin, group, slots, heard, .. } = cut();
    let gaps = vec![Gap { after: Hlc(1), before: Hlc(2) }];
    let basis = Basis {
        origin,
        group,
        slots,
        applied: 300,
        stored_bytes: 7,
        heard,
        counting: [ClusterId(3)].into(),
        cold_starts: gaps.clone(),
        undone: gaps,
        parents: vec![(origin, group)],
    };
    let query = Query { group, slots, since: Hlc(9), after: Some(5), upto: 300, bytes_left: 7 };
    (basis, query, Page { keys: vec![(SLOT, "k".into())], last: 300, read_bytes: 7 })
}
