//! The configuration file of each process of a deployment, validated as its server would.
//!
//! Unless `settings` overrides them, `raft.rtt_ms` is the largest round-trip time within a
//! stretched cluster, `bootstrap.nodes` and `bootstrap.replicas` follow the cluster, and
//! `bootstrap.colocated` is true if `bootstrap.partitions` is not set.

use anyhow::Context;
use flotilla_base::config::ConfigError;
use flotilla_net::hosts::is_loopback;
use flotilla_topology::database::database_number;
use flotilla_topology::file::deployment::{DIR_DEFAULT, Host, Process, merge, with_port};
use flotilla_topology::file::{Cluster, Problem};
use flotilla_topology::ids::Role;
use flotilla_topology::plan::Deployment;
use flotilla_topology::units::counted;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Where a host keeps its configuration and certificates.
pub const ETC: &str = "/etc/flotilla";
/// The first line of generated files that can have comments.
pub const HEADER: &str =
    "# Written by `flotilla topology render`. Edit the topology file instead.\n";

/// The text of a process's configuration file.
pub fn text(deployment: &Deployment, host: &Host, process: &Process) -> anyhow::Result<String> {
    let cluster = deployment.topology.cluster(host.cluster).context("a host has no cluster")?;
    let role = process.role.as_str();
    // The certificate and its key share a file, so that they are replaced in one step.
    let pem = format!("{ETC}/{role}.pem");
    let mut table = toml::Table::try_from(json!({
        "name": host.name,
        "cluster": cluster.id,
        "dir": format!("{}/{role}", host.dir),
        "tls": { "ca": format!("{ETC}/ca.pem"), "cert": pem, "key": pem },
    }))?;
    let own = match process.role {
        Role::Pd => pd(deployment, cluster, host, &process.settings),
        Role::Syncer => syncer(deployment, host),
        Role::Node | Role::Client => node(deployment, cluster, host),
    };
    merge(&mut table, &toml::Table::try_from(own)?);
    merge(&mut table, &process.settings);
    // On other addresses the dashboard may have DNS names that only the operator knows.
    let http = table.get("listen").and_then(|listen| listen.get("http")?.as_str());
    if process.role == Role::Pd && http.is_some_and(is_loopback) {
        table.entry("http_hosts").or_insert(toml::Value::from(vec!["localhost"]));
    }
    Ok(format!("{HEADER}{}", toml::to_string(&table)?))
}

/// A drop-in for the process's systemd unit, which by itself may write only below the default.
pub fn drop_in(host: &Host, role: &str) -> Option<String> {
    let dir = format!("{}/{role}", host.dir);
    (host.dir != DIR_DEFAULT).then(|| {
        format!("{HEADER}[Unit]\nRequiresMountsFor={dir}\n\n[Service]\nReadWritePaths={dir}\n")
    })
}

fn pds(deployment: &Deployment, host: &Host) -> Vec<String> {
    let pds = deployment.hosts.running(host.cluster, Role::Pd);
    pds.map(|pd| with_port(&pd.address, pd.ports.pd_rpc)).collect()
}

fn addresses(at: &str, ports: &[(&str, u16)]) -> Value {
    ports.iter().map(|(key, port)| (*key, with_port(at, *port))).collect()
}

fn node(deployment: &Deployment, cluster: &Cluster, host: &Host) -> Value {
    let ports = [
        ("resp", host.ports.resp),
        ("cluster_resp", host.ports.cluster_resp),
        ("rpc", host.ports.node_rpc),
        ("http", host.ports.node_http),
    ];
    let mut config = json!({
        "datacenter": host.datacenter,
        "pd": pds(deployment, host),
        "listen": addresses(&host.listen, &ports),
        "advertise": addresses(&host.address, &ports),
    });
    let optional = [
        ("replica_port", host.ports.replica),
        ("sentinel_port", host.ports.sentinel),
        ("sentinel_replica_port", host.ports.sentinel_replica),
        ("forwarding_port", host.ports.forwarding),
    ];
    for (key, port) in optional.into_iter().filter(|(_, port)| *port != 0) {
        config[key] = json!(port);
    }
    if deployment.hosts.password_file.is_some() {
        config["requirepass_file"] = json!(format!("{ETC}/password"));
    }
    if let all @ [_, _, ..] = &cluster.datacenters[..] {
        config["raft"] = json!({ "rtt_ms": deployment.topology.distances.farthest(all, all) });
    }
    config
}

fn pd(deployment: &Deployment, cluster: &Cluster, host: &Host, settings: &toml::Table) -> Value {
    let ports = [("rpc", host.ports.pd_rpc), ("http", host.ports.pd_http)];
    let is_partitioned = settings.get("bootstrap").is_some_and(|it| it.get("partitions").is_some());
    json!({
        "cluster_name": cluster.name,
        "topology": format!("{ETC}/topology.toml"),
        "listen": addresses(&host.listen, &ports),
        "advertise": with_port(&host.address, host.ports.pd_rpc),
        "bootstrap": {
            "nodes": deployment.hosts.running(cluster.id, Role::Node).count(),
            "replicas": cluster.replicas,
            "colocated": !is_partitioned,
        },
    })
}

fn syncer(deployment: &Deployment, host: &Host) -> Value {
    let ports = [
        ("rpc", host.ports.syncer_rpc),
        ("link", host.ports.link),
        ("http", host.ports.syncer_http),
    ];
    let mut advertise = addresses(&host.address, &ports);
    advertise["link"] = json!(with_port(&host.public_address, host.ports.link));
    json!({
        "datacenter": host.datacenter,
        "pd": pds(deployment, host),
        "listen": addresses(&host.listen, &ports),
        "advertise": advertise,
    })
}

/// The declared partitions of databases that a first deployment does not create. PD makes those
/// before `namespace apply` runs.
pub fn unmet_partitions(deployment: &Deployment) -> Vec<String> {
    let created = |host: &Host, process: &Process| {
        let text = text(deployment, host, process).ok()?;
        let settings = in_memory(&text, flotilla_pd::Settings::load).ok()?.ok()?;
        Some(settings.config.bootstrap.partitions)
    };
    let processes = deployment
        .hosts
        .all
        .iter()
        .flat_map(|host| host.processes.iter().map(move |it| (host, it)));
    let pds = processes.filter(|(_, process)| process.role == Role::Pd);
    let of_default = Vec::from_iter(pds.filter_map(|(host, process)| created(host, process)));
    let lines = deployment.namespaces.iter().filter_map(|declared| {
        let (name, wanted) = (&declared.name, declared.partitions?);
        let (has, remedy) = match database_number(name)? {
            0 => (
                *of_default.iter().find(|it| **it != wanted)?,
                format!("set `bootstrap.partitions = {wanted}` in [settings.pd], or "),
            ),
            _ if wanted == 1 => return None,
            _ => (1, String::new()),
        };
        Some(format!(
            "a first deployment creates `{name}` with {}, and not the declared {wanted}: \
             {remedy}split it afterwards",
            counted(has as usize, "partition")
        ))
    });
    lines.collect()
}

/// What the servers would refuse in their files, and settings on which PDs must agree but do not.
pub fn problems(deployment: &Deployment) -> Vec<Problem> {
    // A mistake in shared settings is reported once, at the first host that has it.
    let mut found: BTreeMap<(Role, String), &Host> = BTreeMap::new();
    let mut pds = Vec::new();
    for host in &deployment.hosts.all {
        for process in &host.processes {
            let load = |path: &Path| match process.role {
                Role::Pd => flotilla_pd::Settings::load(path)
                    .map(|settings| pds.push((host, settings.config))),
                Role::Syncer => flotilla_syncer::Settings::load(path).map(drop),
                Role::Node | Role::Client => flotilla_node::Settings::load(path).map(drop),
            };
            let causes = match text(deployment, host, process).and_then(|it| in_memory(&it, load)) {
                Ok(loaded) => loaded.err().map(causes).unwrap_or_default(),
                Err(error) => vec![format!("{error:#}")],
            };
            for cause in causes {
                found.entry((process.role, cause)).or_insert(host);
            }
        }
    }
    let problem = |((role, cause), host): ((Role, String), &Host)| Problem {
        line: host.line,
        message: format!("{}.toml of host {}: {cause}", role.as_str(), host.name),
        remedy: format!("correct settings.{} of the file, the cluster or the host", role.as_str()),
    };
    let mut problems: Vec<Problem> = found.into_iter().map(problem).collect();
    problems.extend(disagreements(&pds));
    problems
}

/// Runs `load` on a file with this text that exists only in memory, because a dry run writes none.
fn in_memory<T>(text: &str, load: impl FnOnce(&Path) -> T) -> anyhow::Result<T> {
    let descriptor = rustix::fs::memfd_create("config", rustix::fs::MemfdFlags::CLOEXEC);
    let mut file = std::fs::File::from(descriptor.context("cannot create a file in memory")?);
    file.write_all(text.as_bytes())?;
    Ok(load(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd()))))
}

fn causes(error: ConfigError) -> Vec<String> {
    match error {
        // The line is one of the generated file, which the user has not seen.
        ConfigError::Parse { message, .. } => {
            let after_line = message.strip_prefix("line ").and_then(|rest| rest.split_once(' '));
            vec![after_line.map_or(message.as_str(), |(_, rest)| rest).to_owned()]
        }
        other => other.to_string().lines().map(str::to_owned).collect(),
    }
}

fn disagreements(pds: &[(&Host, flotilla_pd::Config)]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (index, (host, config)) in pds.iter().enumerate() {
        let mut problem = |message: String, remedy: &str| {
            problems.push(Problem { line: host.line, message, remedy: remedy.to_owned() });
        };
        let name = &host.name;
        if let Some((first, its)) = pds[..index].iter().find(|(it, _)| it.cluster == host.cluster) {
            let is_shared = match (config.store.etcd(), its.store.etcd()) {
                (Some((a, _)), Some((b, _))) => a.endpoints == b.endpoints,
                _ => false,
            };
            if !is_shared {
                problem(
                    format!("the PDs on {} and {name} do not share one etcd", first.name),
                    "set endpoints in [cluster.settings.pd.store.etcd], or run one PD",
                );
            }
        }
        let (first, its) = &pds[0];
        let shape = |it: &flotilla_pd::Config| (it.bootstrap.colocated, it.bootstrap.databases);
        if shape(config) != shape(its) {
            problem(
                format!("the PDs on {} and {name} would create different databases", first.name),
                "give all the same bootstrap.colocated and bootstrap.databases, in [settings.pd]",
            );
        }
        if config.bootstrap.routing() != its.bootstrap.routing() {
            problem(
                format!("the PDs on {} and {name} would route `default` differently", first.name),
                "give all the same bootstrap.route_prefix and bootstrap.route_parts, in \
                 [settings.pd]",
            );
        }
    }
    problems
}
