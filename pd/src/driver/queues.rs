//! The order in which the driver takes its work: heartbeats and votes, a tick that is due, and then
//! other requests and batches of reports. Each kind has a queue of its own, so a flood of one is
//! refused without harm to the others.

use super::Asked;
use crate::state::durable::CHANGES_MAX;
use crate::state::{State, Urgency};
use std::collections::BTreeSet;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{Instant, Interval, sleep_until};

/// The length of each queue: a few seconds of heartbeats of the largest cluster. Further requests
/// are refused, and their senders retry.
const QUEUED_MAX: usize = 1_024;
/// After this many urgent requests in a row, other work gets a turn.
const URGENT_RUN_MAX: usize = 256;
/// The records of groups that one batch of reports may change. Each has about 13 KB.
const BATCH_RECORDS_MAX: usize = 48;
const _: () = assert!(BATCH_RECORDS_MAX + 8 <= CHANGES_MAX);

#[derive(Clone)]
pub(super) struct Senders {
    urgent: Sender<Asked>,
    normal: Sender<Asked>,
    reports: Sender<Asked>,
}

impl Senders {
    /// `None` if the request's queue is full.
    pub(super) fn send(&self, asked: Asked) -> Option<()> {
        let queue = match asked.0.urgency() {
            Urgency::Urgent => &self.urgent,
            Urgency::Normal => &self.normal,
            Urgency::Report(_) => &self.reports,
        };
        queue.try_send(asked).ok()
    }
}

pub(super) struct Queues {
    urgent: Receiver<Asked>,
    normal: Receiver<Asked>,
    reports: Receiver<Asked>,
    urgent_run: usize,
    last_batch: Instant,
}

impl Queues {
    pub(super) fn new() -> (Senders, Queues) {
        let [urgent, normal, reports] = [(); 3].map(|()| mpsc::channel(QUEUED_MAX));
        let senders = Senders { urgent: urgent.0, normal: normal.0, reports: reports.0 };
        let (urgent, normal, reports) = (urgent.1, normal.1, reports.1);
        (senders, Queues { urgent, normal, reports, urgent_run: 0, last_batch: Instant::now() })
    }

    /// The requests of the next step; none for a tick. It is safe to cancel.
    pub(super) async fn next(&mut self, tick: &mut Interval, state: &State) -> Vec<Asked> {
        if self.urgent_run < URGENT_RUN_MAX
            && let Ok(asked) = self.urgent.try_recv()
        {
            self.urgent_run += 1;
            return vec![asked];
        }
        self.urgent_run = 0;
        let due = self.last_batch + State::pace(state.map());
        let report = async {
            if Instant::now() < due {
                sleep_until(due).await;
            }
            self.reports.recv().await
        };
        let first = tokio::select! {
            biased;
            _ = tick.tick() => return Vec::new(),
            Some(asked) = self.normal.recv() => return vec![asked],
            Some(first) = report => first,
            Some(asked) = self.urgent.recv() => return vec![asked],
        };
        self.last_batch = Instant::now();
        let (mut batch, mut records, mut next) = (Vec::new(), BTreeSet::new(), Some(first));
        while let Some(asked) = next.take() {
            if let Urgency::Report(group) = asked.0.urgency() {
                records.insert(state.record_of(group));
            }
            batch.push(asked);
            if records.len() < BATCH_RECORDS_MAX && batch.len() < QUEUED_MAX {
                next = self.reports.try_recv().ok();
            }
        }
        batch
    }

    /// Drops the next request, which tells its sender that this PD does not lead.
    pub(super) async fn discard(&mut self) {
        tokio::select! {
            Some(_) = self.urgent.recv() => {}
            Some(_) = self.normal.recv() => {}
            Some(_) = self.reports.recv() => {}
            else => std::future::pending().await,
        }
    }
}
