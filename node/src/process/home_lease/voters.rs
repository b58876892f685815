//! A node's connections to the voters. PD names their addresses, and the node keeps them in a file,
//! so that it can renew a lease after a restart while PD is down.

use crate::config::Config;
use flotilla_base::files;
use flotilla_failover::client::VoterClient;
use flotilla_failover::messages::{Directory, encode};
use flotilla_net::tls::Tls;
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(super) struct Voters {
    tls: Tls,
    file: PathBuf,
    directory: Directory,
    clients: BTreeMap<ClusterId, VoterClient>,
}

impl Voters {
    /// A file that cannot be read only makes the node wait for PD.
    pub(super) fn open(config: &Config, tls: Tls) -> Voters {
        let file = config.dir.join("voters.json");
        let stored = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let own = VoterClient::new(config.cluster, &config.pd, &tls);
        let clients = [(config.cluster, own)].into();
        Voters { tls, file, directory: stored.unwrap_or_default(), clients }
    }

    pub(super) fn client(&mut self, id: ClusterId) -> Option<VoterClient> {
        if !self.clients.contains_key(&id) {
            self.clients.insert(id, VoterClient::new(id, self.directory.get(&id)?, &self.tls));
        }
        self.clients.get(&id).cloned()
    }

    pub(super) fn update(&mut self, directory: Directory) {
        if directory == self.directory {
            return;
        }
        self.clients.retain(|id, _| directory.get(id) == self.directory.get(id));
        let (file, json) = (self.file.clone(), encode(&directory));
        self.directory = directory;
        tokio::task::spawn_blocking(move || {
            if let Err(error) = files::replace(&file, &json) {
                tracing::warn!(%error, "cannot write {}", file.display());
            }
        });
    }
}
