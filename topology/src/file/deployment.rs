//! The machines of a topology file: where each process runs, and with which settings.
//!
//! Names, addresses and directories are limited to characters that have no meaning in TOML, YAML,
//! Jinja, a shell or a systemd unit. Only the values in [`Process::settings`] are free text.

use crate::ids::{ClusterId, Role};

/// The most hosts that a file may declare.
pub const HOSTS_MAX: usize = 1024;
/// Parent of the data directories, unless the file names another.
pub const DIR_DEFAULT: &str = "/var/lib/flotilla";
/// Validity of a process certificate, unless the file sets another.
pub const CERTIFICATE_DAYS_DEFAULT: u32 = 365;
/// The roles that a host can have, in the order in which an upgrade restarts them.
pub const ROLES: [Role; 3] = [Role::Pd, Role::Node, Role::Syncer];
/// The role of a host that runs a witness, and the name of that process' files.
pub const WITNESS_ROLE: &str = "witness";

/// The `[deploy]` and `[[host]]` tables.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Hosts {
    /// The machines of all clusters, in the order of the file.
    pub all: Vec<Host>,
    /// The machines that run a witness. Each has its id as `cluster`, and no `processes`.
    pub witnesses: Vec<Host>,
    /// The file with the password of the user `default`.
    pub password_file: Option<LocalFile>,
    /// Validity of newly issued process certificates.
    pub certificate_days: u32,
}

/// A machine. It belongs to one cluster and runs at most one process of each role.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Host {
    /// Line of its table.
    pub line: usize,
    /// Name of the machine and of each of its processes.
    pub name: String,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its datacenter.
    pub datacenter: String,
    /// IP address or DNS name at which its own cluster and clients reach it.
    pub address: String,
    /// The same for other clusters and the command line.
    pub public_address: String,
    /// IP address that its processes bind.
    pub listen: String,
    /// IP address, DNS name or alias for SSH.
    pub ssh_host: String,
    /// `None` leaves the choice to SSH's own configuration.
    pub ssh_user: Option<String>,
    /// `None` leaves the choice to SSH's own configuration.
    pub ssh_port: Option<u16>,
    /// Parent of its data directories.
    pub dir: String,
    /// Its port numbers.
    pub ports: Ports,
    /// Further files that its settings refer to.
    pub files: Vec<LocalFile>,
    /// What it runs, in the order of [`ROLES`]. Empty while the machine is being removed.
    pub processes: Vec<Process>,
}

/// A server on a host.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Process {
    /// One of [`ROLES`].
    pub role: Role,
    /// The settings of the file, the cluster and the host, merged in that order. This crate does
    /// not know the servers' configuration types, so the caller validates them.
    pub settings: toml::Table,
}

/// A file on the machine that renders the deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalFile {
    /// Line that names it.
    pub line: usize,
    /// Its path, which may be relative to the topology file.
    pub path: String,
}

impl LocalFile {
    /// The last component of the path, which is its name on a host.
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// The port numbers of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ports {
    /// A node's plain port.
    pub resp: u16,
    /// A node's cluster port.
    pub cluster_resp: u16,
    /// A node's replica port; 0 for none.
    pub replica: u16,
    /// A node's Sentinel port; 0 for none.
    pub sentinel: u16,
    /// The port at which Sentinel clients see a node as a replica; 0 for none.
    pub sentinel_replica: u16,
    /// A node's forwarding port; 0 for none.
    pub forwarding: u16,
    /// A node's RPC port.
    pub node_rpc: u16,
    /// A node's HTTP port.
    pub node_http: u16,
    /// A PD's RPC port.
    pub pd_rpc: u16,
    /// A PD's HTTP port.
    pub pd_http: u16,
    /// A syncer's RPC port.
    pub syncer_rpc: u16,
    /// A syncer's UDP port for links.
    pub link: u16,
    /// A syncer's HTTP port.
    pub syncer_http: u16,
    /// A witness' RPC port.
    pub witness_rpc: u16,
    /// A witness' HTTP port.
    pub witness_http: u16,
}

impl Default for Ports {
    fn default() -> Ports {
        Ports {
            resp: 6379,
            cluster_resp: 6380,
            replica: 6381,
            sentinel: 0,
            sentinel_replica: 0,
            forwarding: 0,
            node_rpc: 7500,
            node_http: 7501,
            pd_rpc: 7400,
            pd_http: 7401,
            syncer_rpc: 7600,
            link: 7601,
            syncer_http: 7602,
            witness_rpc: 7700,
            witness_http: 7701,
        }
    }
}

impl Ports {
    /// The HTTP port of a role.
    pub fn http(&self, role: Role) -> u16 {
        match role {
            Role::Pd => self.pd_http,
            Role::Syncer => self.syncer_http,
            Role::Node | Role::Client => self.node_http,
        }
    }

    /// The RPC port of a role.
    pub fn rpc(&self, role: Role) -> u16 {
        match role {
            Role::Pd => self.pd_rpc,
            Role::Syncer => self.syncer_rpc,
            Role::Node | Role::Client => self.node_rpc,
        }
    }

    /// Each port with its key in the file and the role that binds it; `None` for a witness.
    pub(super) fn keyed(&mut self) -> [(&'static str, Option<Role>, &mut u16); 15] {
        [
            ("resp", Some(Role::Node), &mut self.resp),
            ("cluster_resp", Some(Role::Node), &mut self.cluster_resp),
            ("replica", Some(Role::Node), &mut self.replica),
            ("sentinel", Some(Role::Node), &mut self.sentinel),
            ("sentinel_replica", Some(Role::Node), &mut self.sentinel_replica),
            ("forwarding", Some(Role::Node), &mut self.forwarding),
            ("node_rpc", Some(Role::Node), &mut self.node_rpc),
            ("node_http", Some(Role::Node), &mut self.node_http),
            ("pd_rpc", Some(Role::Pd), &mut self.pd_rpc),
            ("pd_http", Some(Role::Pd), &mut self.pd_http),
            ("syncer_rpc", Some(Role::Syncer), &mut self.syncer_rpc),
            ("link", Some(Role::Syncer), &mut self.link),
            ("syncer_http", Some(Role::Syncer), &mut self.syncer_http),
            ("witness_rpc", None, &mut self.witness_rpc),
            ("witness_http", None, &mut self.witness_http),
        ]
    }
}

impl Host {
    /// Whether it runs a process of this role.
    pub fn runs(&self, role: Role) -> bool {
        self.processes.iter().any(|process| process.role == role)
    }
}

impl Hosts {
    /// The hosts of a cluster that run a process of this role.
    pub fn running(&self, cluster: ClusterId, role: Role) -> impl Iterator<Item = &Host> {
        self.all.iter().filter(move |host| host.cluster == cluster && host.runs(role))
    }
}

/// `host:port`, with an IPv6 address in brackets.
pub fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Sets every value of `over` in `base`. Tables are merged key by key; arrays are replaced.
pub fn merge(base: &mut toml::Table, over: &toml::Table) {
    for (key, value) in over {
        match (base.get_mut(key), value) {
            (Some(toml::Value::Table(inner)), toml::Value::Table(over)) => merge(inner, over),
            _ => drop(base.insert(key.clone(), value.clone())),
        }
    }
}

#[cfg(test)]
mod tests;
