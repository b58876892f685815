//! Counts the keys of a replica's applied state, without asking the leader.

use crate::context::eval_context;
use crate::messages::split::SplitGate;
use crate::replica::Group;
use bytes::Bytes;
use flotilla_engine::rows::FrozenRows;
use flotilla_eval::{KeyTally, Txn};
use flotilla_model::view::{Overlay, View};
use flotilla_topology::stamp::Stamp;
use std::io;

impl Group {
    /// One step of [`flotilla_eval::count_keys`]. Keys that expire by `wall_ms` are left out.
    pub fn count_keys(&self, from: &Bytes, wall_ms: u64) -> io::Result<(KeyTally, Option<Bytes>)> {
        let applied = self.applied();
        if applied.backup.loading || self.split_gate_in(&applied) == SplitGate::Staged {
            return Ok((KeyTally::default(), None));
        }
        let now_ms = wall_ms.max(applied.clock.ms());
        let rows = FrozenRows::uncached(&self.engine, applied.tablet)?;
        let synced = self.context.synced_in(&rows)?;
        let context = eval_context(&self.context, synced, Stamp::ZERO, now_ms, now_ms);
        let mut overlay = Overlay::new();
        let txn = Txn::new(View::new(&rows, &mut overlay), context);
        flotilla_eval::count_keys(&txn, from.clone())
    }
}
