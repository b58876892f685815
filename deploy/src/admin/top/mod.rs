//! `flotilla top`: adds up what the nodes of each cluster have sampled.

mod text;

use crate::admin::pds::Reader;
use crate::admin::{find, nodes};
use crate::exit;
use crate::serve::{self, Stop};
use clap::Args;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Client, kinds};
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::{ActivityRequest, Hot, NodeActivity, SlowRequest, Vitals};
use flotilla_topology::units::parse_duration;
use futures::future::join_all;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// What `flotilla top` takes.
#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    place: Reader,
    /// The time over which rates are measured: 1s to 60s.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_window)]
    window: u64,
    /// The rows of each list: 1 to 100.
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=ActivityRequest::ROWS_MAX as i64))]
    rows: u8,
    /// Print once, also in a terminal.
    #[arg(long)]
    once: bool,
    /// Print once, as JSON.
    #[arg(long)]
    json: bool,
}

fn parse_window(text: &str) -> Result<u64, String> {
    match parse_duration(text).map_err(|error| error.to_string())?.as_secs() {
        seconds @ 1..=ActivityRequest::WINDOW_SECONDS_MAX => Ok(seconds),
        _ => Err(format!("it must be 1s to {}s", ActivityRequest::WINDOW_SECONDS_MAX)),
    }
}

/// What a cluster is busy with.
#[derive(Debug, Default, Serialize)]
struct Top {
    cluster: String,
    nodes: Vec<Node>,
    keys: Vec<Hot>,
    clients: Vec<Hot>,
    users: Vec<Hot>,
    commands: Vec<Hot>,
    running: Vec<SlowRequest>,
    slowest: Vec<SlowRequest>,
    /// One line for each process that has not answered.
    silent: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Node {
    name: String,
    per_second: f64,
    #[serde(flatten)]
    vitals: Vitals,
}

impl Top {
    fn add(&mut self, name: String, node: NodeActivity) {
        self.nodes.push(Node { name, per_second: node.per_second, vitals: node.vitals });
        self.keys.extend(node.keys);
        self.clients.extend(node.clients);
        self.users.extend(node.users);
        self.commands.extend(node.commands);
        self.running.extend(node.running);
        self.slowest.extend(node.slowest);
    }

    /// Keeps the first rows of each list.
    fn rank(&mut self, rows: usize) {
        for list in [&mut self.keys, &mut self.clients, &mut self.users, &mut self.commands] {
            let hottest_first = |a: &Hot, b: &Hot| b.per_second.total_cmp(&a.per_second);
            // Each sum then has the busiest connection of the node with the highest rate.
            list.sort_by(hottest_first);
            let mut sums = BTreeMap::<_, Hot>::new();
            for hot in list.drain(..) {
                let sum = sums.entry((hot.namespace.clone(), hot.name.clone()));
                sum.and_modify(|sum| sum.per_second += hot.per_second).or_insert(hot);
            }
            list.extend(sums.into_values());
            list.sort_by(hottest_first);
            list.truncate(rows);
        }
        for list in [&mut self.running, &mut self.slowest] {
            list.sort_by_key(|request| std::cmp::Reverse(request.micros));
            list.truncate(rows);
        }
    }
}

/// A cluster, with the connections to its nodes.
struct Watched {
    name: String,
    pds: Pds,
    tls: Tls,
    /// They are still asked while PD is down.
    nodes: BTreeMap<String, Client>,
}

impl Watched {
    async fn read(&mut self, args: &TopArgs) -> Top {
        let mut top = Top { cluster: self.name.clone(), ..Top::default() };
        match self.pds.map().await {
            Ok(map) => {
                let mut before = std::mem::take(&mut self.nodes);
                for node in &map.nodes {
                    let known =
                        before.remove(&node.name).filter(|it| it.addr() == node.addresses.rpc);
                    let client = known.unwrap_or_else(|| nodes::client(&self.tls, &map, node));
                    self.nodes.insert(node.name.clone(), client);
                }
            }
            Err(error) => top.silent.push(format!("{}: {}", self.name, exit::in_a_line(&error))),
        }
        let request = &ActivityRequest { window_seconds: args.window };
        let asked = self.nodes.values().map(|node| nodes::read(node, kinds::ACTIVITY, request));
        for (name, answer) in self.nodes.keys().zip(join_all(asked).await) {
            match answer {
                Ok(activity) => top.add(name.clone(), activity),
                Err(error) => {
                    top.silent.push(format!("node `{name}`: {}", exit::in_a_line(&error)))
                }
            }
        }
        top.rank(args.rows.into());
        top
    }
}

/// Runs `flotilla top`.
pub fn run(args: &TopArgs) -> anyhow::Result<ExitCode> {
    let mut clusters = Vec::new();
    for (name, pds) in args.place.shown()? {
        clusters.push(Watched { name, tls: pds.tls()?, pds, nodes: BTreeMap::new() });
    }
    serve::block_on(async {
        if !args.json && !args.once && std::io::stdout().is_terminal() {
            let mut stop = Stop::listen()?;
            tokio::select! {
                _ = stop.asked() => return Ok(ExitCode::SUCCESS),
                never = refresh(&mut clusters, args) => match never {},
            }
        }
        let all = join_all(clusters.iter_mut().map(|cluster| cluster.read(args))).await;
        match args.json {
            true => println!("{:#}", serde_json::json!({ "clusters": all })),
            false => print!("{}", text::of(&all, args.window)),
        }
        Ok(find::code_for(&Vec::from_iter(all.into_iter().flat_map(|top| top.silent)), true))
    })
}

async fn refresh(clusters: &mut [Watched], args: &TopArgs) -> std::convert::Infallible {
    loop {
        let all = join_all(clusters.iter_mut().map(|cluster| cluster.read(args))).await;
        let silent = all.iter().flat_map(|top| &top.silent).map(|line| format!("{line}\n"));
        print!("{}", text::screen(&(String::from_iter(silent) + &text::of(&all, args.window))));
        let _ = std::io::Write::flush(&mut std::io::stdout());
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_warm_at_every_node_outranks_one_that_is_hot_at_one() {
        let hot = |name: &str, per_second, busiest: &str| Hot {
            name: name.to_owned(),
            namespace: "default".to_owned(),
            per_second,
            busiest: busiest.to_owned(),
        };
        let mut top = Top::default();
        for keys in [vec![hot("a", 9.0, "h:1"), hot("b", 4.0, "h:1")], vec![hot("b", 6.0, "h:2")]] {
            top.add("n".to_owned(), NodeActivity { keys, ..NodeActivity::default() });
        }
        top.rank(1);
        assert_eq!(top.keys, [hot("b", 10.0, "h:2")]);
    }
}
