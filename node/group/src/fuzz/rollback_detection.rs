//! Fuzz targets for the history row and its RPC.

use crate::fuzz::sample::{self, AT, GROUP, ORIGIN};
use crate::messages::sync::Answer;
use crate::sync::rollback_detection::record::Record;
use crate::sync::rollback_detection::{Gap, History, HistoryRequest};
use flotilla_base::fuzz::Target;
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

/// A history that uses every field.
pub fn sample_history() -> History {
    History {
        origin: ORIGIN,
        group: GROUP,
        slots: SlotRange::partition(1, 3),
        applied: AT,
        latest: Hlc(900),
        gaps: vec![Gap { after: Hlc(300), before: Hlc(800) }; 2],
        heard: sample::cut().heard,
        barred: Incarnation(300),
    }
}

pub(super) fn targets() -> Vec<Target> {
    let mut record = Record::renewed(None, Incarnation(2), Hlc::from_ms(7));
    record.distrust(Hlc::from_ms(9));
    record.gaps = sample_history().gaps;
    let requests = [None, Some(ClusterId(3))].map(|peer| HistoryRequest { group: GROUP, peer });
    let answers = vec![Answer::Done(sample_history())];
    vec![
        Target::new("history row", vec![record], |b| Record::decode(b), Record::encode).sealed(),
        Target::new(
            "history request",
            requests.to_vec(),
            |b| HistoryRequest::decode(b),
            HistoryRequest::encode,
        ),
        Target::new("history answer", answers, |b| Answer::decode(b), Answer::encode),
    ]
}
