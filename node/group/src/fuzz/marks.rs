//! Fuzz targets for tokens, the RPCs about marks, and the receipts row.

use crate::fuzz::sample::{GROUP, ORIGIN};
use crate::messages::marks::{
    Arrival, ArrivalRequest, DeliveryRequest, MarkRequest, Peers, Probe, ProbeRequest,
};
use crate::messages::sync::Answer;
use crate::messages::token::{Token, WriteMark};
use crate::sync::home::Statement;
use crate::sync::home::peer_nodes::{ClientNode, PeerReport};
use crate::sync::lost_histories::unfilled::Unfilled;
use crate::sync::lost_histories::{LostHistories, LostHistory};
use crate::sync::receipts::{EndedHistory, Receipts};
use crate::sync::rollback_detection::Gap;
use flotilla_base::codec::WireValue;
use flotilla_base::fuzz::Target;
use flotilla_topology::api::Home;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

/// A mark that uses every field.
pub fn sample_mark() -> WriteMark {
    WriteMark {
        group: GROUP,
        slots: SlotRange::partition(1, 3),
        history: Hlc(300),
        written: Hlc(900),
    }
}

fn answers<T: WireValue + PartialEq + 'static>(name: &'static str, all: Vec<T>) -> Target {
    let all = all.into_iter().map(Answer::Done).collect();
    Target::new(name, all, |b| Answer::<T>::decode(b), Answer::encode)
}

pub(super) fn targets() -> Vec<Target> {
    let (group, origin, mark, peer) = (GROUP, ORIGIN, sample_mark(), ClusterId(3));
    let namespaces = vec![("default".to_owned(), vec![mark; 2]), ("7".to_owned(), vec![mark])];
    let tokens = vec![Token { origin, namespaces }];
    let ended = EndedHistory { source: (origin, group), history: Hlc(3), watermark: Hlc(8) };
    let rows = vec![Receipts { ended: vec![ended; 2], ahead: [(origin, Hlc(9))].into() }];
    let gap = Gap { after: Hlc(8), before: Hlc(12) };
    let lost = LostHistory { cluster: origin.cluster, slots: SlotRange::ALL, gap };
    let lost = Vec::from([None, Some(Hlc(21))].map(|garbage_kept_until| LostHistories {
        all: vec![lost; 2],
        merged_at: Hlc(20),
        has_home: true,
        garbage_kept_until,
        unfilled: Unfilled(Vec::from_iter(garbage_kept_until.map(|since| (lost, since)))),
        is_pinned: garbage_kept_until.is_some(),
    }));
    let marks = vec![MarkRequest { group }];
    let arrivals = vec![ArrivalRequest { group, origin, mark, any_history: false, wait: true }];
    let delivery = |wait_beyond| DeliveryRequest { group, written: Hlc(9), wait_beyond };
    let deliveries = vec![delivery(None), delivery(Some([peer].into()))];
    let probes = vec![ProbeRequest { peer, namespace: "default".into() }];
    let probed =
        vec![Probe::Marks(origin, vec![mark]), Probe::Unreachable("no".into()), Probe::Fenced];
    let home = Statement { home: Home { epoch: 3, cluster: peer }, name: "west".into() };
    let mut node = ClientNode::new("w1", "10.2.0.1:6379");
    (node.advertised, node.leads) = (vec![("east".into(), "w1:1".into())], vec!["jobs".into()]);
    let reports = vec![PeerReport::new(peer, vec![("jobs".into(), home)], vec![node])];
    vec![
        Target::new("token", tokens.clone(), |b| Token::decode(b), Token::encode).sealed(),
        Target::new("token text", tokens, |b| Token::from_text(b), Token::to_text),
        Target::new("receipts row", rows, |b| Receipts::decode(b), Receipts::encode).sealed(),
        Target::new("lost histories", lost, |b| LostHistories::decode(b), LostHistories::encode)
            .sealed(),
        Target::new("mark request", marks, |b| MarkRequest::decode(b), MarkRequest::encode),
        Target::new(
            "arrival request",
            arrivals,
            |b| ArrivalRequest::decode(b),
            ArrivalRequest::encode,
        ),
        Target::new(
            "delivery request",
            deliveries,
            |b| DeliveryRequest::decode(b),
            DeliveryRequest::encode,
        ),
        Target::new("probe request", probes, |b| ProbeRequest::decode(b), ProbeRequest::encode),
        answers("mark answer", vec![mark]),
        answers("arrival answer", vec![Arrival::Pending, Arrival::Arrived, Arrival::Lost]),
        answers("earlier writes answer", vec![false, true]),
        answers("delivery answer", vec![Peers::from([peer])]),
        answers("delivered answer", vec![None, Some(Hlc(9))]),
        answers("probe answer", probed),
        answers("peer nodes answer", vec![reports]),
    ]
}
