//! Gives the chaos harness's accidents access to a demo's files, status and command line.

use crate::admin::find;
use crate::admin::state::StateFile;
use crate::demo::fleet::{self, Fleet};
use crate::demo::layout::Layout;
use anyhow::{Context, Result, ensure};
use flotilla_chaos::checkers::status_is_true::Health;
use flotilla_chaos::scenario::{Machines, Separable};
use flotilla_chaos::workload::StatusSource;
use flotilla_topology::api::ClusterMap;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

/// The end of a log file that is searched for its last lines.
const LOG_TAIL_BYTES: u64 = 4096;
/// Lines of a failed command's output that are quoted in the report.
const COMMAND_LINES: usize = 4;

/// Asks each cluster's PD, with the same verdict as `flotilla status`.
pub fn status_source(layout: &Layout) -> StatusSource {
    let pds = layout.clusters.iter().map(|one| (one.name.clone(), vec![one.pd.http.clone()]));
    let pds: BTreeMap<String, Vec<String>> = pds.collect();
    Arc::new(move |cluster| {
        let pds = pds.get(cluster).cloned().unwrap_or_default();
        Box::pin(async move {
            match find::status_of(&pds).await {
                Ok(status) if status.problems.is_empty() => Health::Healthy,
                Ok(status) => Health::Problem(status.problems.join(" | ")),
                Err(error) => Health::Problem(error.to_string()),
            }
        })
    })
}

/// The zones of each cluster, and each pair of a stretched cluster's datacenters without its PD.
pub fn separable(layout: &Layout) -> Vec<Separable> {
    let mut pairs = Vec::new();
    for cluster in &layout.clusters {
        let mut places = cluster.datacenters.clone();
        places.retain(|datacenter| *datacenter != cluster.pd.datacenter);
        places.extend(layout.zones(cluster).into_iter().flatten().map(|(_, zone)| zone));
        for (index, a) in places.iter().enumerate() {
            pairs.extend(places[index + 1..].iter().map(|b| Separable {
                cluster: cluster.name.clone(),
                a: a.clone(),
                b: b.clone(),
            }));
        }
    }
    pairs
}

/// Writes the state file for an operator's commands, and returns its path.
pub fn save_state(fleet: &Fleet) -> Result<PathBuf> {
    let path = fleet.dir.join("state.json");
    StateFile { demo: None, ..fleet.state(Path::new("")) }.save(&path)?;
    Ok(path)
}

impl Machines for Fleet {
    fn data_dir(&self, name: &str) -> PathBuf {
        Fleet::data_dir(self, name)
    }

    fn last_log_line(&self, name: &str) -> String {
        last_lines(&self.log_file(name), 1)
    }

    fn missing(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(Fleet::missing(self))
    }

    fn separable(&self) -> Vec<Separable> {
        separable(&self.layout)
    }

    fn wipe(&self, cluster: &str) -> Result<()> {
        Fleet::wipe(self, cluster)
    }

    fn config_file(&self, name: &str) -> Result<PathBuf> {
        Ok(crate::demo::files::config(&self.dir, name))
    }

    fn add_node<'a>(&'a self, datacenter: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            Fleet::add_node(self, datacenter).await?;
            save_state(self).map(drop)
        })
    }

    fn rejoin<'a>(&'a self, cluster: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { run_tool(self, &["link", "rejoin", cluster]).await })
    }

    fn command(&self, words: &[&str]) -> Result<tokio::process::Command> {
        let mut command = tokio::process::Command::new(fleet::program(&self.layout)?);
        command.args(words).arg("--state").arg(save_state(self)?).kill_on_drop(true);
        Ok(command)
    }

    fn cluster_map<'a>(&'a self, cluster: &'a str) -> BoxFuture<'a, Result<ClusterMap>> {
        Box::pin(async move {
            let pd = &self.layout.cluster(cluster)?.pd.http;
            Ok(find::status_of(std::slice::from_ref(pd)).await?.cluster.map)
        })
    }
}

/// Runs an operator's command, which must succeed. Dropping the future kills it.
pub async fn run_tool(fleet: &Fleet, words: &[&str]) -> Result<()> {
    let line = words.join(" ");
    let log = fleet.log_file(&words[..words.len().min(2)].join("-"));
    let output = File::options().create(true).append(true).open(&log)?;
    let mut command = Machines::command(fleet, words)?;
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    let status = command.status().await.with_context(|| format!("cannot run `{line}`"))?;
    ensure!(
        status.success(),
        "`{line}` failed ({status}): {}; its output is in {}",
        last_lines(&log, COMMAND_LINES),
        log.display()
    );
    Ok(())
}

fn last_lines(log: &Path, count: usize) -> String {
    let mut tail = Vec::new();
    let read = File::open(log).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
        file.take(LOG_TAIL_BYTES).read_to_end(&mut tail)
    });
    match read {
        Ok(_) => {
            let text = String::from_utf8_lossy(&tail);
            let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
            lines[lines.len().saturating_sub(count)..].join(" | ")
        }
        Err(error) => format!("cannot read {}: {error}", log.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::layout::{ClusterOptions, DemoSpec, Mode};

    fn pairs(mode: Mode, datacenters: &[&str], zones: bool) -> Vec<String> {
        let datacenters = datacenters.iter().map(|name| (*name).to_owned()).collect();
        let options = ClusterOptions { zones, ..ClusterOptions::default() };
        let layout =
            Layout::new(&DemoSpec { mode, datacenters, options, ..DemoSpec::default() }).unwrap();
        separable(&layout).iter().map(|pair| format!("{} {}", pair.a, pair.b)).collect()
    }

    #[test]
    fn a_partial_partition_never_separates_a_node_from_its_pd() {
        assert_eq!(pairs(Mode::Async, &["a", "b"], true), ["a.n1 a.n2", "b.n1 b.n2"]);
        assert_eq!(pairs(Mode::Stretched, &["a", "b", "c"], true), ["b c"]);
        assert!(pairs(Mode::Stretched, &["a", "b"], true).is_empty());
        assert!(pairs(Mode::Async, &["a", "b"], false).is_empty());
    }
}
