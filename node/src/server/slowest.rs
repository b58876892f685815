//! Picks the slowest request of each second, for the node to explain, and lists those that still
//! run. Neither depends on the settings of the slow log.

use super::clients::{ClientRecord, ClientState};
use super::listener::Shared;
use super::local::display_name;
use super::samples::shown;
use bytes::Bytes;
use flotilla_base::waits::WallClock;
use flotilla_group::messages::script::called_name;
use flotilla_protocol::command::{Command, Family, Flags, Place, is_container};
use flotilla_topology::api::{ActivityRequest, SlowRequest};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Faster requests are never picked.
const SLOW_MIN_US: u64 = 10_000;
/// The keys of a pipeline by which its groups are found.
const KEYS_MAX: usize = 32;
/// Requests that have run for this long are listed.
const RUNNING_MIN: Duration = Duration::from_secs(1);

/// A slow request whose waits are not known yet.
pub(crate) struct Unexplained {
    pub(crate) request: SlowRequest,
    /// Some keys of the commands that were answered with it. `None` stands for one without keys.
    pub(crate) keys: Vec<Option<Bytes>>,
    pub(crate) writes: bool,
}

/// The slowest request since the last one was taken.
#[derive(Default)]
pub(super) struct Slowest {
    micros: AtomicU64,
    request: Mutex<Option<Unexplained>>,
}

/// The target and the seal of a prepared script or function call.
pub(super) fn script_of(command: &Command) -> Option<(Bytes, Bytes)> {
    let is_call = command.spec.family == Family::Scripting && !is_container(command.spec.id);
    is_call.then(|| Some((command.args.get(1)?.clone(), command.args.last()?.clone())))?
}

fn describe(
    (client, state): (&ClientRecord, &ClientState),
    (name, script): (&str, Option<&(Bytes, Bytes)>),
    took: Duration,
) -> SlowRequest {
    let script = script.and_then(|(target, seal)| called_name(target, seal)).unwrap_or_default();
    let words = |first: &str, second: &[u8]| format!("{first} {}", shown(second)).trim_end().into();
    let micros = took.as_micros() as u64;
    SlowRequest {
        at_ms: WallClock::now().at(Instant::now()).saturating_sub(micros) / 1000,
        micros,
        namespace: shown(state.namespace.as_bytes()),
        command: words(name, &script),
        user: shown(state.user().as_bytes()),
        client: words(&client.peer, &state.name),
        ..SlowRequest::default()
    }
}

impl Slowest {
    /// Whether a request that took this long would be picked.
    #[inline]
    pub(super) fn is_beaten_by(&self, took: Duration) -> bool {
        let micros = took.as_micros() as u64;
        micros >= SLOW_MIN_US && micros > self.micros.load(Relaxed)
    }

    /// Offers commands that have just been answered together. A script or a write stands for them.
    #[cold]
    pub(super) fn offer(&self, client: &ClientRecord, commands: &[Command], took: Duration) {
        let rank = |it: &&Command| (it.spec.family != Family::Scripting, !it.spec.is_write());
        let shown_ones = commands.iter().filter(|it| !it.spec.flags.has(Flags::SKIP_SLOWLOG));
        let scripts = commands.iter().filter(|it| it.spec.family == Family::Scripting);
        let Some(command) = shown_ones.chain(scripts).min_by_key(rank) else { return };
        let what = (display_name(command), script_of(command));
        let mut request = describe((client, &client.state()), (what.0, what.1.as_ref()), took);
        request.key = command.first_key().map(|key| shown(key));
        let routed = commands.iter().filter(|it| it.spec.place != Place::Connection);
        let keys = routed
            .step_by(commands.len().div_ceil(KEYS_MAX))
            .flat_map(|it| it.keys().map(Some).chain(it.first_key().is_none().then_some(None)));
        let keys =
            keys.take(KEYS_MAX).map(|key| key.map(|it| Bytes::copy_from_slice(it))).collect();
        let mut slowest = self.request.lock();
        if self.micros.fetch_max(request.micros, Relaxed) < request.micros {
            *slowest = Some(Unexplained { request, keys, writes: command.spec.is_write() });
        }
    }

    pub(super) fn take(&self) -> Option<Unexplained> {
        let mut slowest = self.request.lock();
        self.micros.store(0, Relaxed);
        slowest.take()
    }
}

impl Shared {
    /// The writes and scripts that have been running for a while, the oldest first.
    pub(super) fn running(&self) -> Vec<SlowRequest> {
        let mut all = Vec::new();
        for client in self.clients.all() {
            if let Some(state) = client.executing_for(RUNNING_MIN) {
                let what = (state.command, state.script.as_ref());
                all.push(describe((&client, &state), what, state.active.elapsed()));
            }
        }
        all.sort_by_key(|request| request.at_ms);
        all.truncate(ActivityRequest::ROWS_MAX);
        all
    }
}
