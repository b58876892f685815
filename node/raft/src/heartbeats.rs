//! Sends a leader's heartbeats, in place of OpenRaft's timer for each group.
//!
//! All groups of a process beat at the same moments, so they share wake-ups and packets. A leader
//! whose majority responds late beats less often, so that an overloaded cluster gets to its work.

use crate::adapter::Machine;
use crate::config::C;
use crate::leader_lease::Moment;
use crate::status::Reader;
use flotilla_base::ticks::next_tick;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// After a late response, this many intervals are [`SLOW_FACTOR`] times as long.
const SLOW_BEATS: u32 = 10;
/// The result is at most half a lease.
const SLOW_FACTOR: u32 = 3;

/// Sends heartbeats while `beats` is true, until the replica stops.
pub(crate) async fn run(
    raft: openraft::Raft<C, Machine>,
    reader: Arc<Reader>,
    mut beats: watch::Receiver<bool>,
    interval: Duration,
) {
    let (mut sent, mut slow_beats): (Option<Moment>, u32) = (None, 0);
    let mut has_paused = false;
    while beats.wait_for(|beats| *beats).await.is_ok() {
        // A leader that wakes has just contacted its members, and often parks again at once.
        if std::mem::take(&mut has_paused) {
            tokio::time::sleep(interval * (SLOW_FACTOR - 1)).await;
        }
        next_tick(interval * if slow_beats > 0 { SLOW_FACTOR } else { 1 }).await;
        // A heartbeat would wake the followers of a group that has parked meanwhile.
        if !*beats.borrow() {
            (sent, slow_beats, has_paused) = (None, 0, true);
            continue;
        }
        let is_late = sent.is_some_and(|sent| reader.leads_since(sent).is_none());
        slow_beats = if is_late { SLOW_BEATS } else { slow_beats.saturating_sub(1) };
        sent = Some(Moment::now());
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
