//! The PDs of the cluster. Each sends heartbeats to the leading one, which sends them to itself.
//!
//! PDs that share a store are recorded in it, so that the next leader misses its dead predecessor.

use crate::state::live::SILENCE_MS;
use crate::state::problems::Problems;
use crate::state::{Done, Refusal, State, refuse};
use flotilla_topology::ids::Role;

/// PDs that a cluster may have on record.
const PDS_MAX: usize = 32;

impl State {
    /// The heartbeat of this PD itself. `shared` says whether other PDs can use the same store.
    pub(in crate::state) fn own_heartbeat(&mut self, name: String, shared: bool) -> Done {
        self.live.reports.own_name = Some(name.clone());
        if let Some(reason) = self.behind() {
            return Done::Behind(reason);
        }
        if shared {
            // The leader works, and is listed, even if there is no room to record it.
            let _ = self.pd_heartbeat(name);
        }
        Done::Plain
    }

    pub(in crate::state) fn pd_heartbeat(&mut self, name: String) -> Result<Done, Refusal> {
        if let Err(place) = self.durable.meta.pds.binary_search(&name) {
            if self.durable.meta.pds.len() >= PDS_MAX {
                refuse!(
                    "a cluster can have at most {PDS_MAX} PDs: remove lost ones first \
                     (`flotilla member remove NAME`)"
                );
            }
            self.durable_mut().meta.pds.insert(place, name);
        }
        Ok(Done::Plain)
    }

    pub(in crate::state) fn remove_pd(&mut self, name: &str) -> Result<Done, Refusal> {
        if self.pds().any(|known| known == name) {
            if self.is_pd_alive(name) {
                refuse!("PD `{name}` is alive: stop it first");
            }
            self.durable_mut().meta.pds.retain(|known| known != name);
        }
        Ok(Done::Plain)
    }

    /// The names of all PDs.
    pub(super) fn pds(&self) -> impl Iterator<Item = &String> {
        let recorded = &self.durable.meta.pds;
        recorded.iter().chain(self.live.reports.own_name.iter().filter(|it| !recorded.contains(it)))
    }

    pub(in crate::state) fn is_pd_alive(&self, name: &str) -> bool {
        self.live.reports.own_name.as_deref() == Some(name) || self.pd_silent_ms(name) <= SILENCE_MS
    }

    fn pd_silent_ms(&self, name: &str) -> u64 {
        let heard = self.live.reports.heartbeats.get(&(Role::Pd, name.to_owned()));
        self.live.now_ms.saturating_sub(heard.map_or(self.live.began_ms, |heard| heard.last_ms))
    }

    pub(in crate::state) fn pd_problems(&self, lines: &mut Problems) {
        for name in self.pds().filter(|name| !self.is_pd_alive(name)) {
            lines.push(format!(
                "standby PD `{name}` has sent no heartbeat for {} s: start it, or check that it \
                 reaches etcd and the leading PD; if it is permanently lost, run {}",
                self.pd_silent_ms(name) / 1000,
                self.how_to_remove(Role::Pd, name)
            ));
        }
    }
}
