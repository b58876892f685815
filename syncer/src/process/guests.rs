//! Connections to the peers that have fenced this cluster, which carry only forwarded requests.
//!
//! A request opens one, and disuse closes it. It outlasts the link's dialer, so that no request is
//! lost when a return raises this cluster's incarnation.

use super::peers::Peers;
use crate::link::REDIAL_MAX;
use crate::link::dial::{HomesListener, Link};
use flotilla_topology::ids::ClusterId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A peer that refuses the link names its fence about once a second. That is believed for this long.
const FENCE_AGE_MAX: Duration = Duration::from_secs(3);
/// A connection is closed once it has been unused for this long.
const IDLE_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Guests(Mutex<BTreeMap<ClusterId, Arc<Guest>>>);

#[derive(Default)]
struct Guest {
    /// When the peer last said that it has fenced this cluster.
    fenced: Mutex<Option<Instant>>,
    used: Mutex<Option<Instant>>,
    /// Held while a request dials.
    visit: tokio::sync::Mutex<Visit>,
}

#[derive(Default)]
struct Visit {
    link: Weak<Link>,
    turn: usize,
    failed: Option<Instant>,
}

impl Guests {
    fn of(&self, peer: ClusterId) -> Arc<Guest> {
        Arc::clone(self.0.lock().entry(peer).or_default())
    }

    /// Notes whether a peer has fenced this cluster, before it passes its answers on to `next`.
    pub(super) fn listen(&self, peer: ClusterId, next: HomesListener) -> HomesListener {
        let guest = self.of(peer);
        Box::new(move || {
            let (guest, next) = (Arc::clone(&guest), next());
            Box::new(move |theirs| {
                *guest.fenced.lock() = theirs.fenced.then(Instant::now);
                next(theirs);
            })
        })
    }

    /// A connection to a peer whose link is down, if a fence is the cause.
    pub(super) async fn link(&self, peers: &Peers, peer: ClusterId) -> Option<Arc<Link>> {
        let (guest, dialer) = (self.of(peer), peers.dialer(peer)?);
        *guest.used.lock() = Some(Instant::now());
        let mut visit = guest.visit.lock().await;
        if let Some(open) = visit.link.upgrade().filter(|it| it.connection.close_reason().is_none())
        {
            return Some(open);
        }
        if !is_within(*guest.fenced.lock(), FENCE_AGE_MAX) || is_within(visit.failed, REDIAL_MAX) {
            return None;
        }
        visit.turn += 1;
        let dialed = dialer.visit(visit.turn).await;
        visit.failed = dialed.is_err().then(Instant::now);
        let dialed =
            dialed.inspect_err(|error| tracing::debug!(%peer, %error, "cannot be a guest"));
        let (link, lost) = dialed.ok()?;
        visit.link = Arc::downgrade(&link);
        let (kept, guest) = (Arc::clone(&link), Arc::clone(&guest));
        tokio::spawn(async move {
            let reason = tokio::select! {
                error = lost => error.to_string(),
                () = guest.idle(&kept) => "it is no longer used".to_owned(),
            };
            kept.connection.close(0u32.into(), reason.as_bytes());
        });
        Some(link)
    }
}

impl Guest {
    async fn idle(&self, link: &Link) {
        while is_within(*self.used.lock(), IDLE_MAX) || link.relays.requests() > 0 {
            sleep(IDLE_MAX).await;
        }
    }
}

fn is_within(at: Option<Instant>, age: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < age)
}
