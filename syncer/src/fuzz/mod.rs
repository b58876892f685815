//! Fuzz targets for all decoders of external input: the link formats, defined here, and the node's
//! formats. The fuzz runner's module (`fuzz` in `node/base`) describes what is checked.

use crate::wire::audit::{AuditMessage, Part as AuditPart};
use crate::wire::full_sync::FullSyncMessage;
use crate::wire::packed::{Packer, Unpacker};
use crate::wire::{Batch, Hello, Message, PeerHomes};
use bytes::Bytes;
use flotilla_base::fuzz::{self, Target};
use flotilla_group::fuzz::sample::{self, AT, FENCE, GROUP, ORIGIN, SLOT};
use flotilla_group::messages::relay::Relayed;
use flotilla_group::messages::sync::RemoteEffect;
use flotilla_group::sync::full::compare::{Different, KeyState, RangeDigest, RangeKeys, Wanted};
use flotilla_group::sync::home::peer_nodes::ClientNode;
use flotilla_model::full_state::{RangeRows, RowRange, encode_effect};
use flotilla_topology::api::View;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;

const COLOCATED: crate::wire::Shape = crate::wire::Shape::COLOCATED;

fn routed_by_prefix() -> crate::wire::Shape {
    use flotilla_topology::routing::{PrefixRule, Routing};
    let routing = PrefixRule::new(b':', 2).map_or(Routing::Key, Routing::Prefix);
    crate::wire::Shape { colocated: false, routing }
}

pub use fuzz::{Finding, Fuzzer, Report, Tally};

/// A fuzzer for all formats. Fails if a valid sample does not survive a round trip.
pub fn fuzzer() -> Result<Fuzzer, Finding> {
    fuzzer_with(Vec::new())
}

/// Like [`fuzzer`], with additional targets from crates that the syncer does not use.
pub fn fuzzer_with(more: Vec<Target>) -> Result<Fuzzer, Finding> {
    let mut all = vec![messages(), batches(), packed_batches(), full_syncs(), changes(), audits()];
    all.push(relays());
    all.extend(more);
    all.extend(flotilla_group::fuzz::targets());
    Fuzzer::new(all)
}

/// Fuzzes all formats, starting from a seed.
pub fn run(seed: u64, iterations: u64) -> Result<Report, Finding> {
    fuzzer()?.run(seed, 0..iterations)
}

/// A frame without its length prefix, which the stream reader strips.
fn encode(message: &Message) -> Bytes {
    message.encode().slice(4..)
}

fn target(name: &'static str, messages: Vec<Message>) -> Target {
    Target::new(name, messages, Message::decode, encode).sealed()
}

fn messages() -> Target {
    let (group, cursor) = (GROUP, AT);
    let hello = Hello {
        oldest: 1,
        newest: 2,
        cluster: ORIGIN.cluster,
        incarnation: ORIGIN.incarnation,
        layout: 300,
    };
    let slots = SlotRange::partition(1, 3);
    let all = vec![
        Message::Hello(hello),
        Message::Ping { sent_ms: 300 },
        Message::Pong {
            sent_ms: 300,
            wall_ms: 301,
            knows: vec![(ClusterId(2), View::Counts), (ClusterId(3), View::Fenced)],
            mesh: 300,
            level: flotilla_topology::policy::FormatLevel::TWO,
        },
        Message::Open { namespace: "default".into(), group, slots, shape: Default::default() },
        Message::Open { namespace: "default".into(), group, slots, shape: COLOCATED },
        Message::Open { namespace: "default".into(), group, slots, shape: routed_by_prefix() },
        Message::Cursor { group, cursor },
        Message::Ack { group, cursor, received_ms: 1, committed_ms: 2 },
        Message::Gap { group, cursor },
        Message::Parked { group, ahead_ms: 700 },
        Message::Refused { reason: "no".into() },
        Message::AskHistories { namespace: "default".into(), slots },
        Message::Histories(vec![flotilla_group::fuzz::sample_history(); 2]),
        Message::AskHomes,
        Message::Homes(PeerHomes {
            nodes: vec![ClientNode::new("w1", "10.2.0.1:6379")],
            fenced: true,
            homes: vec![("default".into(), sample::statement())],
        }),
        Message::After { namespace: "db1".into(), mark: sample::mark() },
        Message::AskMarks { namespace: "default".into() },
        Message::Marks(vec![flotilla_group::fuzz::sample_mark(); 2]),
        Message::Receiving,
        Message::MeshApplied { mesh: 300 },
        Message::Clock { wall_ms: 1_800_000_000_000, age_ms: 300 },
    ];
    target("link message", all)
}

fn effects() -> Vec<Bytes> {
    sample::effects().iter().map(encode_effect).collect()
}

fn batches() -> Target {
    target("batch", sample_batches().into_iter().map(Message::Batch).collect())
}

/// Each sample is packed as the first frame of its stream.
fn packed_batches() -> Target {
    let decode = |frame: &Bytes| Message::decode(&Unpacker::default().unpack(frame)?);
    let encode = |message: &Message| match message {
        Message::Batch(batch) if let Some(frame) = Packer::default().pack(batch) => {
            frame.slice(4..)
        }
        other => encode(other),
    };
    let all = sample_batches().into_iter().map(Message::Batch).collect();
    Target::new("packed batch", all, decode, encode)
}

/// Batches with a plain body, with a compressed one, and without effects.
fn sample_batches() -> Vec<Batch> {
    let effect = |(index, body): (u64, Bytes)| RemoteEffect {
        index,
        slot: (index % 2 == 0).then_some(SLOT),
        body,
    };
    let batch = |bodies: Vec<Bytes>| Batch {
        origin: ORIGIN,
        group: GROUP,
        slots: SlotRange::partition(1, 3),
        from: AT,
        to: flotilla_topology::ids::LogId { index: AT.index + 500, ..AT },
        closed: sample::stamp(8, 2),
        fence: FENCE,
        vector: sample::vector(),
        sent_ms: 9,
        evaluated_ms: 5,
        effects: (AT.index + 1..).zip(bodies).map(effect).collect(),
    };
    let few = effects().into_iter().take(3).collect();
    vec![batch(few), batch(effects()), batch(Vec::new())]
}

fn full_syncs() -> Target {
    let few = || effects().into_iter().take(3).collect::<Vec<Bytes>>();
    let [whole, part] = sample::stretches();
    let state = |stretch: &RowRange| RangeDigest { stretch: stretch.clone(), sum: 1, rows: 300 };
    let rows = |stretch: &RowRange, effects| RangeRows { stretch: stretch.clone(), effects };
    let keys = vec![KeyState { key: 1, sum: 2 }; 2];
    let all = vec![
        FullSyncMessage::Open {
            namespace: "default".into(),
            id: 9,
            cut: Box::new(sample::cut()),
            shape: COLOCATED,
        },
        FullSyncMessage::Opened { rejoining: true },
        FullSyncMessage::Older { cursor: AT },
        FullSyncMessage::States(vec![state(&whole), state(&part)]),
        FullSyncMessage::Different(vec![Different { at: 1, empty: false }; 2]),
        FullSyncMessage::Keys(vec![RangeKeys { stretch: part.clone(), keys }; 2]),
        FullSyncMessage::Wanted(vec![
            Wanted::all(whole.clone()),
            Wanted { stretch: part.clone(), keys: Some(vec![1, 2]) },
        ]),
        FullSyncMessage::Rows(vec![
            rows(&whole, few()),
            rows(&part, Vec::new()),
            rows(&part, effects()),
        ]),
        FullSyncMessage::KeyRows(Vec::new()),
        FullSyncMessage::Merged,
        FullSyncMessage::Parked { ahead_ms: 700 },
        FullSyncMessage::Close,
        FullSyncMessage::Closed,
    ];
    target("merge message", all.into_iter().map(Message::FullSync).collect())
}

fn changes() -> Target {
    let (basis, query, page) = sample::changes();
    let all = [
        FullSyncMessage::AskBases,
        FullSyncMessage::Bases(vec![basis]),
        FullSyncMessage::AskPage(query),
        FullSyncMessage::Page(Some(page)),
    ];
    target("changes message", all.map(Message::FullSync).into())
}

fn relays() -> Target {
    let all = vec![
        Message::Relay("ab".into()),
        Message::Relayed(Relayed::Answered("ab".into())),
        Message::Relayed(Relayed::Unavailable("no".into())),
        Message::Relayed(Relayed::Refused("no".into())),
        Message::Relayed(Relayed::Unknown("no".into())),
        Message::Drain,
        Message::Guest(Hello {
            oldest: 1,
            newest: 7,
            cluster: flotilla_topology::ids::ClusterId(2),
            incarnation: flotilla_topology::ids::Incarnation(3),
            layout: 300,
        }),
    ];
    target("relay message", all)
}

fn audits() -> Target {
    let part = |of| AuditPart { slots: SlotRange::partition(of, 3), sample: sample::look() };
    let all = vec![
        AuditMessage::Open { namespace: "default".into() },
        AuditMessage::AskSample { number: 300, at_ms: 301, cells: sample::cells() },
        AuditMessage::Sample { number: 300, parts: vec![part(0), part(1)] },
        AuditMessage::NotNow { number: 300, reason: "no leader".into() },
    ];
    target("audit message", all.into_iter().map(Message::Audit).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_decoders_survive_damaged_input() {
        let iterations = 300_000;
        let report = run(2, iterations).unwrap_or_else(|finding| panic!("{finding}"));
        assert_eq!(report.inputs(), iterations);
        for name in ["link message", "batch", "merge message", "audit message"] {
            let tally = report.tallies.iter().find(|tally| tally.target == name).unwrap();
            assert!(tally.read > 0 && tally.read < tally.inputs, "{tally:?}");
        }
    }
}
