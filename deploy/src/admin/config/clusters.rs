//! The reports on the files that describe whole clusters: the topology and the state file.

use super::Report;
use crate::admin::state::{ClientFiles, StateFile};
use flotilla_base::config::ConfigError;
use flotilla_net::tls::TlsFiles;
use flotilla_topology::Site;
use flotilla_topology::ids::Role;
use std::path::Path;

pub(super) fn topology(text: &str) -> Report {
    let (check, mut report) = (crate::admin::topology::check(text), Report::default());
    report.problems = check.problems.iter().map(ToString::to_string).collect();
    let Some(plan) = check.plan else { return report };
    report.set("mode", plan.mode);
    for cluster in plan.clusters.iter().map(|planned| &planned.cluster) {
        let key = |key: &str| format!("cluster.{}.{key}", cluster.name);
        report.set(&key("id"), cluster.id);
        report.set(&key("datacenters"), &cluster.datacenters);
        report.set(&key("pd"), &cluster.pd);
        report.set(&key("syncers"), &cluster.syncers);
        report.set(&key("replicas"), cluster.replicas);
    }
    for witness in Site::parse(text).into_iter().flat_map(|site| site.witnesses) {
        let key = |key: &str| format!("witness.{}.{key}", witness.name);
        report.set(&key("id"), witness.id);
        report.set(&key("datacenter"), &witness.datacenter);
        report.set(&key("rpc"), &witness.rpc);
    }
    if plan.proposed {
        let line = "the file lists no clusters, so these are a proposal: PD needs them in the file";
        report.warnings.push(line.to_owned());
    }
    report
}

pub(super) fn state(file: &Path) -> Result<Report, ConfigError> {
    let state =
        StateFile::load(file).map_err(|error| ConfigError::Invalid(vec![error.to_string()]))?;
    let mut report = Report::default();
    for cluster in state.clusters {
        let key = |key: &str| format!("clusters.{}.{key}", cluster.name);
        report.set(&key("id"), cluster.id);
        report.set(&key("pd.rpc"), cluster.pd.iter().map(|pd| &pd.rpc).collect::<Vec<_>>());
        report.set(&key("pd.http"), cluster.pd.iter().map(|pd| &pd.http).collect::<Vec<_>>());
        let Some(ClientFiles { ca, cert, key: private }) = cluster.client.clone() else {
            report.warnings.push(format!("{} is missing, so it cannot be changed", key("client")));
            continue;
        };
        let files = TlsFiles { ca, cert, key: private };
        for (name, path) in
            ["client.ca", "client.cert", "client.key"].into_iter().zip(files.paths())
        {
            report.path(&key(name), Some(path));
        }
        report.certificate(&files, (cluster.id, Role::Client, None));
    }
    Ok(report)
}
