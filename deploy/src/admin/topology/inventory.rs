//! The files that list a deployment for other tools: Ansible, Prometheus and the command line.

use super::witnesses::hosted;
use flotilla_topology::file::Cluster;
use flotilla_topology::file::deployment::{Host, Process, with_port};
use flotilla_topology::ids::{ClusterId, Role};
use flotilla_topology::plan::Deployment;
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// The bundle of trusted CAs for the command line, relative to the output directory.
pub const CLIENT_CA: &str = "client/ca.pem";

/// The command line's certificate and key for a cluster, relative to the output directory.
pub fn client_pem(cluster: ClusterId) -> String {
    format!("client/cluster-{cluster}.pem")
}

/// An Ansible inventory. It is JSON, in which a name such as `no` or `1e3` stays a string.
pub fn ansible(deployment: &Deployment) -> Value {
    let mut groups =
        json!({ "flotilla": { "vars": { "ansible_python_interpreter": "auto_silent" } } });
    let clusters = &deployment.topology.clusters;
    for cluster in clusters {
        let group = format!("cluster_{}", cluster.name.replace(['.', '-'], "_"));
        for host in deployment.hosts.all.iter().filter(|host| host.cluster == cluster.id) {
            let processes = host.processes.iter().map(|&Process { role, .. }| {
                (role.as_str(), host.ports.http(role), host.ports.rpc(role))
            });
            groups["flotilla"]["hosts"][&host.name] = variables(&cluster.name, host, processes);
            groups[&group]["hosts"][&host.name] = json!({});
        }
    }
    for witness in hosted(deployment) {
        groups["flotilla"]["hosts"][&witness.host.name] = witness.variables();
    }
    let names: Vec<&String> = clusters.iter().map(|cluster| &cluster.name).collect();
    let mut shared = json!({ "ansible_pipelining": true, "flotilla_clusters": names });
    if let Some(home) = &deployment.home {
        shared["flotilla_home"] = json!(home.cluster);
    }
    if !deployment.namespaces.is_empty() {
        let names = deployment.namespaces.iter().map(|namespace| namespace.name.as_str());
        shared["flotilla_namespaces"] = names.collect();
    }
    json!({ "all": { "vars": shared, "children": groups } })
}

/// The variables of a host, given the role, HTTP port and RPC port of each of its processes.
pub fn variables(
    cluster: &str,
    host: &Host,
    processes: impl IntoIterator<Item = (&'static str, u16, u16)>,
) -> Value {
    let local = match host.listen.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) if ip.is_unspecified() => "127.0.0.1",
        Ok(IpAddr::V6(ip)) if ip.is_unspecified() => "::1",
        _ => &host.listen,
    };
    let process = |(role, http, rpc): (&str, u16, u16)| {
        (role.to_owned(), json!({ "address": local, "http": http, "rpc": rpc }))
    };
    let mut variables = json!({
        "ansible_host": host.ssh_host,
        "flotilla_cluster": cluster,
        "flotilla_dir": host.dir,
        "flotilla_processes": processes.into_iter().map(process).collect::<Map<_, _>>(),
    });
    if let Some(user) = &host.ssh_user {
        variables["ansible_user"] = json!(user);
    }
    if let Some(port) = host.ssh_port {
        variables["ansible_port"] = json!(port);
    }
    variables
}

/// Scrape targets in the format of Prometheus' `file_sd_configs`.
pub fn prometheus(deployment: &Deployment) -> Value {
    let mut targets = Vec::new();
    for cluster in &deployment.topology.clusters {
        for host in deployment.hosts.all.iter().filter(|host| host.cluster == cluster.id) {
            targets.extend(host.processes.iter().map(|&Process { role, .. }| {
                target(&cluster.name, host, role.as_str(), host.ports.http(role))
            }));
        }
    }
    targets.extend(hosted(deployment).map(|witness| witness.target()));
    Value::Array(targets)
}

/// The scrape target of one process.
pub fn target(cluster: &str, host: &Host, role: &str, port: u16) -> Value {
    json!({
        "targets": [with_port(&host.address, port)],
        "labels": {
            "cluster": cluster,
            "datacenter": host.datacenter,
            "host": host.name,
            "process": role,
        },
    })
}

/// The state file, through which the command line finds every cluster.
pub fn state(deployment: &Deployment) -> Value {
    let cluster = |cluster: &Cluster| {
        let pd = |pd: &Host| json!({ "rpc": with_port(&pd.public_address, pd.ports.pd_rpc) });
        let pem = client_pem(cluster.id);
        json!({
            "name": cluster.name,
            "id": cluster.id,
            "pd": deployment.hosts.running(cluster.id, Role::Pd).map(pd).collect::<Value>(),
            "client": { "ca": CLIENT_CA, "cert": pem, "key": pem },
        })
    };
    json!({ "clusters": deployment.topology.clusters.iter().map(cluster).collect::<Value>() })
}
