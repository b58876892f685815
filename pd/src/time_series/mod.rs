//! The dashboard's history: time series and events of this cluster and of its peers.
//!
//! The leading PD samples its cluster's status once a second (`sample`, `events`) into a `track`.
//! Every other PD, of this cluster or another, copies that track (`exchange`). So each PD has the
//! whole history, and keeps it when the leader changes or a region is lost. Each also saves it in
//! its directory (`journal`). No decision depends on it. Only the events that are no
//! changes of state also go through PD's store.

mod events;
mod exchange;
mod journal;
mod sample;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod track;

pub(crate) use store::{Tracks, Window};
pub(crate) use table::Row;

use crate::config::Config;
use crate::driver::DriverHandle;
use crate::versions::Versions;
use bytes::Bytes;
use events::Watcher;
use exchange::{Follower, Pulled};
use flotilla_base::clock;
use flotilla_base::config::ConfigError;
use flotilla_base::threads::may_block;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Client, Expect};
use flotilla_topology::api::{ClusterEvent, Event, PdRequest, PdResponse};
use flotilla_topology::ids::{ClusterId, Role};
use journal::Journal;
use parking_lot::Mutex;
use sample::Sampler;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use track::Chunk;

/// When in each second a sample is taken, and when other PDs ask for it.
const SAMPLE_AT_MS: u64 = 20;
const PULL_AT_MS: u64 = 200;
/// A PD that crashes loses this much of its own copy.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after no PD of a cluster had anything to copy.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Seconds since 1970.
pub(crate) fn now() -> u64 {
    clock::wall_ms() / 1000
}

/// Sleeps until the wall clock is next `ms` into a second.
async fn sleep_until_in_second(ms: u64) {
    sleep(Duration::from_millis(1000 - (clock::wall_ms() + 1000 - ms) % 1000)).await;
}

/// Records, copies and saves the history.
pub(crate) struct Recorder {
    pub tracks: Tracks,
    pub versions: Versions,
    /// The `rpo` of the topology file.
    pub rpo_seconds: Option<f64>,
    cluster: ClusterId,
    name: String,
    driver: DriverHandle,
    journal: Mutex<Journal>,
    /// Clusters of which no PD has answered the last request.
    unreachable: Mutex<BTreeSet<ClusterId>>,
}

impl Recorder {
    /// Loads the saved history and starts the tasks, which end with `stop`.
    pub fn start(
        config: &Config,
        driver: DriverHandle,
        tls: &Tls,
        stop: &CancellationToken,
    ) -> Result<Arc<Recorder>, ConfigError> {
        let others = config.other_pds()?;
        let tracks = Tracks::new(others.keys().copied().chain([config.cluster]));
        let recorder = Arc::new(Recorder {
            journal: Mutex::new(Journal::open(&config.dir, &tracks, now())),
            tracks,
            versions: Versions::default(),
            rpo_seconds: config.rpo_seconds()?,
            cluster: config.cluster,
            name: config.settings()?.name,
            driver,
            unreachable: Mutex::default(),
        });
        let own = recorder.clone().record(config.name.clone(), tls.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(own));
        tokio::spawn(stop.clone().run_until_cancelled_owned(recorder.clone().keep_saving()));
        for (cluster, addresses) in others {
            let pds = addresses.into_iter().map(|address| dial(address, cluster, tls)).collect();
            let following = recorder.clone().follow(cluster, pds);
            tokio::spawn(stop.clone().run_until_cancelled_owned(following));
        }
        Ok(recorder)
    }

    /// Answers another PD's request for this cluster's track.
    pub fn serve(&self, request: &[u8]) -> Result<Bytes, String> {
        self.driver.view().ok_or("this PD is not the leader")?;
        exchange::respond(&self.tracks, self.cluster, request, now())
    }

    /// The events of all clusters from second `since` on, with their callers. Some may be twice.
    pub fn events_since(&self, since: u64) -> Vec<ClusterEvent> {
        let new_events = self.driver.new_events.lock();
        let mut all = self.tracks.events(|event| event.at >= since);
        let named =
            |event: &Event| ClusterEvent { cluster: self.name.clone(), event: event.clone() };
        all.extend(new_events.iter().filter(|event| event.at >= since).map(named));
        all
    }

    /// Writes the history to PD's directory.
    pub async fn save(self: Arc<Self>) {
        // A panic has been reported already.
        let _ = spawn_blocking(move || self.journal.lock().save(&self.tracks)).await;
    }

    async fn keep_saving(self: Arc<Self>) {
        loop {
            sleep(SAVE_INTERVAL).await;
            self.clone().save().await;
        }
    }

    /// Samples this cluster while this PD, whose name is `pd`, leads, and copies the leader's
    /// samples while it does not.
    async fn record(self: Arc<Self>, pd: String, tls: Tls) {
        let (mut follower, mut client) = (Follower::new(self.cluster), None);
        loop {
            if self.driver.view().is_some() {
                self.lead(&pd).await;
            }
            if let PdResponse::NotLeader { leader: Some(leader) } = self.driver.not_leader() {
                client.take_if(|client: &mut Client| client.addr() != leader);
                let client = client.get_or_insert_with(|| dial(leader, self.cluster, &tls));
                while follower.pull(client, &self.tracks).await == Pulled::Part {}
            }
            sleep_until_in_second(PULL_AT_MS).await;
        }
    }

    /// Takes samples until this PD no longer leads.
    async fn lead(&self, pd: &str) {
        let (mut sampler, mut watcher) = (Sampler::default(), Watcher::default());
        loop {
            sleep_until_in_second(SAMPLE_AT_MS).await;
            let Some(response) = self.driver.ask(PdRequest::Status).await else { continue };
            if matches!(response.answer, PdResponse::NotLeader { .. }) {
                return;
            }
            let Some(mut status) = response.into_status() else { continue };
            self.versions.add_to(&mut status);
            let now_ms = clock::wall_ms();
            let (at, mut row) = (now_ms / 1000, may_block(|| sampler.sample(&status, now_ms)));
            sample::forwarding_values(&mut row, &status.facts.forwarding);
            let facts =
                may_block(|| events::facts(&status, &self.unreachable.lock(), self.rpo_seconds));
            let (mut events, lasting): (Vec<_>, Vec<_>) =
                watcher.observe(pd, facts, at).into_iter().partition(|it| it.kind.is_state());
            if !lasting.is_empty() && !self.driver.record(lasting.clone()).await {
                events.extend(lasting);
            }
            // A reader finds each event in the track or among the new ones.
            let mut new_events = self.driver.new_events.lock();
            if self.tracks.ends().get(&self.cluster).is_some_and(|end| *end < at) {
                events.extend(new_events.drain(..));
                events.iter_mut().for_each(|event| event.recorded = at);
            }
            let chunk = Chunk::of_sample(&status.map.name, at, &row, events);
            self.tracks.merge(self.cluster, chunk, at).expect("the own track takes own samples");
        }
    }

    /// Copies the track of another cluster from whichever of its PDs leads.
    async fn follow(self: Arc<Self>, cluster: ClusterId, mut pds: Vec<Client>) {
        let mut follower = Follower::new(cluster);
        while !pds.is_empty() {
            let (mut pulled, mut responds) = (Pulled::Nothing, false);
            for _ in 0..pds.len() {
                pulled = follower.pull(&pds[0], &self.tracks).await;
                responds |= pulled != Pulled::Nothing;
                if matches!(pulled, Pulled::All | Pulled::Part) {
                    break;
                }
                pds.rotate_left(1);
            }
            match responds {
                true => self.unreachable.lock().remove(&cluster),
                false => self.unreachable.lock().insert(cluster),
            };
            match pulled {
                Pulled::Part => {}
                Pulled::All => sleep_until_in_second(PULL_AT_MS).await,
                Pulled::Unsupported | Pulled::Nothing => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

fn dial(address: String, cluster: ClusterId, tls: &Tls) -> Client {
    Client::new(address, tls, Expect { cluster, role: Role::Pd, name: None })
}
