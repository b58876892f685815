//! What rendering writes for the host of a witness.

use super::configs::{self, ETC, HEADER};
use super::inventory;
use super::site::Files;
use flotilla_topology::file::deployment::{Host, WITNESS_ROLE, with_port};
use flotilla_topology::file::witness::Witness;
use flotilla_topology::ids::{Identity, Role};
use flotilla_topology::plan::Deployment;
use serde_json::{Value, json};

/// A witness and the machine that runs it.
pub struct Hosted<'a> {
    pub witness: &'a Witness,
    pub host: &'a Host,
}

/// The witnesses that have a host.
pub fn hosted(deployment: &Deployment) -> impl Iterator<Item = Hosted<'_>> {
    deployment.witnesses.iter().filter_map(|witness| {
        let host = deployment.hosts.witnesses.iter().find(|host| host.cluster == witness.id)?;
        Some(Hosted { witness, host })
    })
}

impl Hosted<'_> {
    /// The name of one of its files in the output directory.
    pub fn path(&self, name: &str) -> String {
        format!("hosts/{}/{name}", self.host.name)
    }

    /// The identity in its certificate.
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.witness.id, role: Role::Pd, name: self.witness.name.clone() }
    }

    /// Its configuration and, if it needs one, the drop-in for its unit.
    pub fn files(&self) -> anyhow::Result<Files> {
        let Hosted { witness, host } = self;
        let pem = format!("{ETC}/witness.pem");
        let config = toml::to_string(&toml::Table::try_from(json!({
            "name": witness.name,
            "id": witness.id,
            "dir": format!("{}/{WITNESS_ROLE}", host.dir),
            "listen": {
                "rpc": with_port(&host.listen, host.ports.witness_rpc),
                "http": with_port(&host.listen, host.ports.witness_http),
            },
            "tls": { "ca": format!("{ETC}/ca.pem"), "cert": pem, "key": pem },
        }))?)?;
        let config = ("witness.toml", format!("{HEADER}{config}"));
        let drop_in = configs::drop_in(host, WITNESS_ROLE).map(|text| ("witness.conf", text));
        let all = [config].into_iter().chain(drop_in);
        Ok(all.map(|(name, text)| (self.path(name), text.into_bytes())).collect())
    }

    /// Its variables in the Ansible inventory.
    pub fn variables(&self) -> Value {
        let ports = &self.host.ports;
        let process = (WITNESS_ROLE, ports.witness_http, ports.witness_rpc);
        inventory::variables(&self.witness.name, self.host, [process])
    }

    /// Its scrape target for Prometheus.
    pub fn target(&self) -> Value {
        inventory::target(&self.witness.name, self.host, WITNESS_ROLE, self.host.ports.witness_http)
    }
}
