//! What the rest of the node can learn about a server's load, for its heartbeats and for
//! `flotilla top`.

use super::audit::AuditQueue;
use super::listener::Shared;
use super::local::process::Usage;
use super::samples::Samples;
use super::slowest::Unexplained;
use flotilla_topology::api::NodeActivity;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// A view of a server.
#[derive(Clone)]
pub(crate) struct Observer(pub(super) Arc<Shared>);

/// What a server and its process have done since they started, and what they hold.
#[derive(Default, Clone, Copy)]
pub(crate) struct Totals {
    pub(crate) cpu_seconds: f64,
    pub(crate) errors: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) connections: u64,
}

impl Observer {
    pub(crate) fn audit(&self) -> &AuditQueue {
        &self.0.audit
    }

    pub(crate) fn samples(&self) -> Arc<Samples> {
        self.0.samples.clone()
    }

    /// Begins the next second, and returns the slowest request of the last one.
    pub(crate) fn advance(&self, now: Instant) -> Option<Unexplained> {
        self.0.samples.advance(now);
        self.0.slowest.take()
    }

    pub(crate) fn totals(&self) -> Totals {
        let (usage, stats) = (Usage::now(), &self.0.stats);
        Totals {
            cpu_seconds: usage.user_seconds + usage.system_seconds,
            errors: stats.error_replies.load(Relaxed),
            memory_bytes: usage.resident_bytes,
            connections: stats.clients.load(Relaxed) as u64,
        }
    }

    /// The rates of the last seconds, and the requests that still run.
    pub(crate) fn activity(&self, seconds: usize) -> NodeActivity {
        NodeActivity { running: self.running(), ..self.0.samples.hottest(seconds) }
    }

    /// The requests that still run.
    pub(crate) fn running(&self) -> Vec<flotilla_topology::api::SlowRequest> {
        self.0.running()
    }

    /// The settings that `CONFIG SET` can change, as lines.
    pub(crate) fn settings(&self) -> String {
        let values = self.0.settings.read(super::local::config::changeable);
        values.map(|(name, value)| format!("{name} = {value}\n")).concat()
    }
}
