//! Validates hosts, and derives the addresses of clusters from them.

use super::super::Cluster;
use super::super::deployment::{
    CERTIFICATE_DAYS_DEFAULT, DIR_DEFAULT, HOSTS_MAX, Host, Hosts, LocalFile, Ports, Process,
    ROLES, with_port,
};
use super::super::raw::{At, RawFile, RawHost};
use super::super::witness::Witness;
use super::{Checker, settings, witness_hosts};
use crate::ids::{ClusterId, Role};
use std::collections::BTreeMap;
use std::net::IpAddr;
use toml::Spanned;

/// Names that Ansible or the generated inventory gives to groups, or to the control machine.
const RESERVED: [&str; 5] = ["all", "ungrouped", "localhost", "127.0.0.1", "flotilla"];
/// Prefix of the inventory's group for each cluster.
const GROUP_PREFIX: &str = "cluster_";
/// A process certificate must not outlive a new CA.
const CERTIFICATE_DAYS_MAX: u16 = 3650;

/// The values of `[deploy]` that each host may override.
struct Defaults {
    ssh_user: Option<String>,
    ssh_port: Option<u16>,
    dir: String,
    ports: Ports,
    files: Vec<LocalFile>,
}

/// Checks the hosts. Their clusters are checked only if `shape_known`.
pub(super) fn hosts(
    checker: &mut Checker<'_>,
    raw: &RawFile,
    clusters: &mut [At<Cluster>],
    witnesses: &mut [At<Witness>],
    shape_known: bool,
) -> Hosts {
    let before = checker.problems.len();
    let deploy = &raw.deploy;
    let defaults = Defaults {
        ssh_user: checker.ssh_user(deploy.ssh_user.as_ref()),
        ssh_port: checker.number("ssh_port", deploy.ssh_port.as_ref(), (1, u16::MAX)),
        dir: checker.dir(deploy.dir.as_ref()).unwrap_or_else(|| DIR_DEFAULT.to_owned()),
        ports: checker.ports(Ports::default(), &deploy.ports),
        files: checker.files(Vec::new(), &deploy.files),
    };
    let days = deploy.certificate_days.as_ref();
    let days = checker.number("certificate_days", days, (1, CERTIFICATE_DAYS_MAX));
    let mut hosts = Hosts {
        all: Vec::new(),
        witnesses: Vec::new(),
        password_file: deploy.password_file.as_ref().map(|path| checker.local_file(path)),
        certificate_days: days.map_or(CERTIFICATE_DAYS_DEFAULT, u32::from),
    };
    checker.settings("", 1, &raw.settings);
    for table in &raw.clusters {
        let At { line, value } = checker.lines.locate(table);
        checker.settings("cluster.", line, &value.settings);
    }
    let Some(first) = raw.hosts.first() else { return hosts };
    if clusters.is_empty() {
        let line = checker.lines.locate(first).line;
        let remedy = "add a [[cluster]] for each that `flotilla topology check` proposes";
        checker.problem(line, "hosts need clusters, whose ids never change".to_owned(), remedy);
        return hosts;
    }
    if let Some(extra) = raw.hosts.get(HOSTS_MAX) {
        let line = checker.lines.locate(extra).line;
        checker.problem(line, format!("there are more than {HOSTS_MAX} hosts"), "use fewer");
        return hosts;
    }
    let known: &[At<Cluster>] = if shape_known { clusters } else { &[] };
    for table in &raw.hosts {
        if witness_hosts::is_for_witness(raw, table.get_ref()) {
            hosts.witnesses.extend(witness_host(checker, raw, witnesses, &defaults, table));
        } else {
            hosts.all.extend(cluster_host(checker, raw, known, &defaults, table));
        }
    }
    distinct(checker, hosts.all.iter().chain(&hosts.witnesses));
    // A cluster is not reported as lacking a host that is only invalid.
    if shape_known && checker.problems.len() == before {
        for cluster in clusters {
            staffed(checker, &hosts, cluster, raw.clusters.len() > 1);
            derive_addresses(&hosts, &mut cluster.value);
        }
        for witness in witnesses {
            witness_hosts::derive_address(checker, &hosts.witnesses, witness);
        }
    }
    hosts
}

fn cluster_host(
    checker: &mut Checker<'_>,
    raw: &RawFile,
    clusters: &[At<Cluster>],
    defaults: &Defaults,
    table: &Spanned<RawHost>,
) -> Option<Host> {
    let At { line, value } = checker.lines.locate(table);
    let roles = roles(checker, value);
    let machine =
        machine(checker, defaults, table, |role| role.is_some_and(|it| roles.contains(&it)));
    checker.settings("host.", line, &value.settings);
    let (index, datacenter) = place(checker, line, value, clusters)?;
    let layers = [&raw.settings, &raw.clusters[index].get_ref().settings, &value.settings];
    let process = |role| Process { role, settings: settings::merged(&layers, role) };
    let processes = roles.into_iter().map(process).collect();
    Some(Host { cluster: clusters[index].value.id, datacenter, processes, ..machine? })
}

fn witness_host(
    checker: &mut Checker<'_>,
    raw: &RawFile,
    witnesses: &[At<Witness>],
    defaults: &Defaults,
    table: &Spanned<RawHost>,
) -> Option<Host> {
    let machine = machine(checker, defaults, table, |role| role.is_none());
    let host = checker.lines.locate(table);
    let Witness { id, datacenter, .. } = witness_hosts::witness_of(checker, raw, witnesses, &host)?;
    Some(Host { cluster: *id, datacenter: datacenter.clone(), files: Vec::new(), ..machine? })
}

/// A host without its cluster, datacenter and processes. `binds` selects its ports by their role.
fn machine(
    checker: &mut Checker<'_>,
    defaults: &Defaults,
    table: &Spanned<RawHost>,
    binds: impl Fn(Option<Role>) -> bool,
) -> Option<Host> {
    let At { line, value } = checker.lines.locate(table);
    let name = name(checker, line, value);
    if value.address.is_none() {
        checker.problem(line, "host without an address".to_owned(), "add address = \"...\"");
    }
    let address = checker.address("address", value.address.as_ref());
    let public_address = checker.address("public_address", value.public_address.as_ref());
    let ssh_host = checker.address("ssh_host", value.ssh_host.as_ref());
    let listen = checker.listen(value.listen.as_ref());
    let ssh_user = checker.ssh_user(value.ssh_user.as_ref());
    let ssh_port = checker.number("ssh_port", value.ssh_port.as_ref(), (1, u16::MAX));
    let dir = checker.dir(value.dir.as_ref());
    let files = checker.files(defaults.files.clone(), &value.files);
    let ports = checker.ports(defaults.ports, &value.ports);
    distinct_ports(checker, line, ports, binds);

    let address = address?;
    let public_address = public_address.unwrap_or_else(|| address.clone());
    // A machine often resolves its own name to loopback, so a name cannot be bound.
    let bindable = if address.parse::<IpAddr>().is_ok() { address.as_str() } else { "0.0.0.0" };
    Some(Host {
        line,
        name: name?,
        cluster: ClusterId(0),
        datacenter: String::new(),
        listen: listen.unwrap_or_else(|| bindable.to_owned()),
        ssh_host: ssh_host.unwrap_or_else(|| public_address.clone()),
        address,
        public_address,
        ssh_user: ssh_user.or_else(|| defaults.ssh_user.clone()),
        ssh_port: ssh_port.or(defaults.ssh_port),
        dir: dir.unwrap_or_else(|| defaults.dir.clone()),
        ports,
        files,
        processes: Vec::new(),
    })
}

fn name(checker: &mut Checker<'_>, table: usize, host: &RawHost) -> Option<String> {
    let At { line, value } = checker.name("host", table, host.name.as_ref())?;
    if RESERVED.contains(&value.as_str()) || value.starts_with(GROUP_PREFIX) {
        let message = format!("host name {value:?} is reserved in the Ansible inventory");
        checker.problem(line, message, "choose another");
        return None;
    }
    Some(value)
}

fn roles(checker: &mut Checker<'_>, host: &RawHost) -> Vec<Role> {
    let Some(given) = &host.roles else { return vec![Role::Node] };
    let mut seen = BTreeMap::new();
    for role in given {
        let At { line, value } = checker.lines.locate(role);
        if ROLES.iter().any(|role| role.as_str() == value) {
            checker.unique("role", &mut seen, value.as_str(), line);
        } else {
            let remedy = "use \"node\", \"pd\", \"syncer\" or \"witness\"";
            checker.problem(line, format!("role {value:?} does not exist"), remedy);
        }
    }
    ROLES.into_iter().filter(|role| seen.contains_key(role.as_str())).collect()
}

/// The index of the host's cluster, and its datacenter.
fn place(
    checker: &mut Checker<'_>,
    table: usize,
    host: &RawHost,
    clusters: &[At<Cluster>],
) -> Option<(usize, String)> {
    let Some(datacenter) = &host.datacenter else {
        checker.problem(table, "host without a datacenter".to_owned(), "add datacenter = \"...\"");
        return None;
    };
    let datacenter = checker.lines.locate(datacenter);
    let all = clusters.iter().flat_map(|cluster| &cluster.value.datacenters);
    let known: Vec<&str> = all.map(String::as_str).collect();
    if clusters.is_empty() || !checker.known("datacenter", &datacenter, &known) {
        return None;
    }
    let there = clusters.iter().map(|cluster| &cluster.value).enumerate();
    let there: Vec<_> = there.filter(|(_, it)| it.datacenters.contains(datacenter.value)).collect();
    let wanted = host.cluster.as_ref().map(|name| name.get_ref());
    let mut matching = there.iter().filter(|(_, it)| wanted.is_none_or(|name| it.name == *name));
    if let (Some((index, _)), None) = (matching.next(), matching.next()) {
        return Some((*index, datacenter.value.clone()));
    }
    let message = match wanted {
        Some(name) => format!("datacenter {} has no cluster {name:?}", datacenter.value),
        None => format!("datacenter {} has several clusters", datacenter.value),
    };
    let names: Vec<&str> = there.iter().map(|(_, cluster)| cluster.name.as_str()).collect();
    checker.problem(table, message, format!("set the host's cluster to {}", names.join(" or ")));
    None
}

fn distinct_ports(
    checker: &mut Checker<'_>,
    line: usize,
    mut ports: Ports,
    binds: impl Fn(Option<Role>) -> bool,
) {
    let mut seen = BTreeMap::new();
    for (key, role, port) in ports.keyed() {
        let is_tcp = key != "link";
        if binds(role)
            && *port != 0
            && let Some(other) = seen.insert((*port, is_tcp), key)
        {
            let message = format!("the ports {other} and {key} are both {port}");
            checker.problem(line, message, "change one of the two");
        }
    }
}

/// A machine has one set of units and files, so it can be only one host.
fn distinct<'a>(checker: &mut Checker<'_>, hosts: impl Iterator<Item = &'a Host>) {
    let (mut names, mut addresses, mut logins) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for host in hosts {
        checker.unique("host", &mut names, host.name.clone(), host.line);
        // The private networks of different clusters may overlap.
        let in_cluster = addresses.entry(host.cluster).or_insert_with(BTreeMap::new);
        let before = checker.problems.len();
        checker.unique("address", in_cluster, host.address.clone(), host.line);
        if checker.problems.len() == before {
            let login = with_port(&host.ssh_host, host.ssh_port.unwrap_or(22));
            checker.unique("SSH address", &mut logins, login, host.line);
        }
    }
}

/// Checks that a cluster has the processes that its plan assumes.
fn staffed(checker: &mut Checker<'_>, hosts: &Hosts, cluster: &At<Cluster>, linked: bool) {
    let At { line, value: Cluster { id, name, datacenters, replicas, .. } } = cluster;
    for (role, is_needed) in [(Role::Pd, true), (Role::Syncer, linked)] {
        if is_needed && hosts.running(*id, role).next().is_none() {
            let role = role.as_str();
            let remedy = format!("add \"{role}\" to the roles of one of its hosts");
            checker.problem(*line, format!("cluster {name} has no {role}"), remedy);
        }
    }
    let nodes: Vec<&Host> = hosts.running(*id, Role::Node).collect();
    if nodes.len() < usize::from(*replicas) {
        let message = format!("cluster {name} has {} nodes for {replicas} replicas", nodes.len());
        checker.problem(*line, message, "add hosts, or lower the cluster's replicas");
        return;
    }
    for empty in datacenters.iter().filter(|it| nodes.iter().all(|node| node.datacenter != **it)) {
        let message = format!("cluster {name} has no node in datacenter {empty}");
        checker.problem(*line, message, "add a host there, or take the datacenter out");
    }
    let mut all_or_none = |key: &str, port: fn(&Ports) -> u16| {
        if nodes.windows(2).any(|pair| (port(&pair[0].ports) == 0) != (port(&pair[1].ports) == 0)) {
            let message = format!("only some nodes of cluster {name} have a {key} port");
            let remedy = format!("set the port `{key}` to 0 for all of them or none");
            checker.problem(*line, message, remedy);
        }
    };
    all_or_none("replica", |ports| ports.replica);
    all_or_none("sentinel", |ports| ports.sentinel);
    all_or_none("forwarding", |ports| ports.forwarding);
    if nodes.iter().all(|host| host.ports.sentinel == 0)
        && nodes.iter().any(|host| host.ports.sentinel_replica != 0)
    {
        let message = format!("cluster {name} has a sentinel_replica port, but no sentinel port");
        checker.problem(*line, message, "set both ports, or neither");
    }
}

fn derive_addresses(hosts: &Hosts, cluster: &mut Cluster) {
    let id = cluster.id;
    let public = |role, port: fn(&Ports) -> u16| -> Vec<String> {
        let address = |host: &Host| with_port(&host.public_address, port(&host.ports));
        hosts.running(id, role).map(address).collect()
    };
    if cluster.pd.is_empty() {
        cluster.pd = public(Role::Pd, |ports| ports.pd_rpc);
    }
    if cluster.syncers.is_empty() {
        cluster.syncers = public(Role::Syncer, |ports| ports.link);
    }
}
