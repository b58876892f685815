//! Automatic failover with several PDs on etcd in each region, and during a switchover.

use crate::failover::automatic::write_in;
use crate::harness::{
    Demo, Process, Redis, TAKEOVER, alone, await_protection, binary, eventually, free_ports,
    home_epoch, metric, show, succeeds,
};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

const REGIONS: [&str; 2] = ["east", "west"];
const WITNESS_ID: u16 = 3;
/// Long enough for several writes.
const BRIEFLY: Duration = Duration::from_millis(500);

/// Two regions and a witness. Each region has an etcd, three PDs, a node and a syncer, whose names
/// start with that of the region.
struct Deployment {
    running: BTreeMap<String, Process>,
    /// The program and the arguments of each process.
    commands: BTreeMap<String, (&'static str, Vec<String>)>,
    /// The table `listen` of each Flotilla process.
    listeners: BTreeMap<String, Json>,
    dir: TempDir,
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1))
}

impl Deployment {
    /// Writes all files, and starts nothing.
    fn configure() -> Deployment {
        let mut site = Deployment {
            running: BTreeMap::new(),
            commands: BTreeMap::new(),
            listeners: BTreeMap::new(),
            dir: tempfile::tempdir().unwrap(),
        };
        succeeds(&["cert", "authority", "--out", &site.path("ca")]);
        let (clusters, states): (Vec<Json>, Vec<Json>) =
            (1..).zip(REGIONS).map(|(id, region)| site.add_region(id, region)).unzip();
        let witness = site.add(WITNESS_ID, "witness", "witness", &[], json!({ "id": WITNESS_ID }));
        let pairs = [REGIONS, ["east", "witness"], ["west", "witness"]];
        let rtts = pairs.map(|pair| json!({ "between": pair, "rtt": "60ms" }));
        let topology = json!({
            "mode": "async", "cluster": clusters, "rtt": rtts,
            "datacenter": [{ "name": "east" }, { "name": "west" }, { "name": "witness" }],
            "witness": [{
                "id": WITNESS_ID, "name": "witness", "datacenter": "witness", "rpc": witness["rpc"],
            }],
        });
        std::fs::write(site.path("topology.toml"), toml::to_string(&topology).unwrap()).unwrap();
        std::fs::write(site.path("state.json"), json!({ "clusters": states }).to_string()).unwrap();
        site
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Returns the region's entries in the topology file and in the state file.
    fn add_region(&mut self, id: u16, region: &str) -> (Json, Json) {
        let endpoint = self.add_etcd(format!("{region}-etcd"));
        let pd = json!({
            "cluster": id, "cluster_name": region, "topology": self.path("topology.toml"),
            "store": { "etcd": { "endpoints": [endpoint] } },
            "bootstrap": { "nodes": 1, "partitions": 1, "replicas": 1 },
        });
        let pds =
            [1, 2, 3].map(|n| self.add(id, "pd", &format!("{region}-pd{n}"), &[], pd.clone()));
        let rpcs = pds.each_ref().map(|listen| &listen["rpc"]);
        let member = json!({ "cluster": id, "datacenter": region, "pd": rpcs, "memory": "256MiB" });
        self.add(id, "node", &format!("{region}-n1"), &["resp", "cluster_resp"], member.clone());
        let syncer = self.add(id, "syncer", &format!("{region}-syncer"), &["link"], member);
        let cluster = json!({
            "id": id, "name": region, "datacenters": [region], "replicas": 1,
            "pd": rpcs, "syncers": [syncer["link"]],
        });
        let client = self.certificate(id, "client", region);
        (cluster, json!({ "id": id, "name": region, "pd": pds, "client": client }))
    }

    /// Returns the endpoint for its clients.
    fn add_etcd(&mut self, name: String) -> String {
        let [client, peer] = [(); 2].map(|()| format!("http://{}", free_address()));
        let args = vec![
            format!("--name={name}"),
            format!("--data-dir={}", self.path(&name)),
            format!("--initial-cluster={name}={peer}"),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
        ];
        self.commands.insert(name, ("etcd", args));
        client
    }

    /// Adds a process that listens on `rpc`, `http` and `ports`. Returns its table `listen`.
    fn add(&mut self, id: u16, role: &str, name: &str, ports: &[&str], mut config: Json) -> Json {
        let mut listen = json!({ "rpc": free_address(), "http": free_address() });
        for &port in ports {
            listen[port] = json!(free_address());
        }
        config["name"] = json!(name);
        config["dir"] = json!(self.path(name));
        config["tls"] = self.certificate(id, if role == "witness" { "pd" } else { role }, name);
        config["listen"] = listen.clone();
        let file = self.path(&format!("{name}.toml"));
        std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();
        let args = vec![role.to_owned(), "--config".to_owned(), file];
        self.commands.insert(name.to_owned(), (binary(), args));
        self.listeners.insert(name.to_owned(), listen.clone());
        listen
    }

    fn certificate(&self, id: u16, role: &str, name: &str) -> Json {
        let (authority, out, id) = (self.path("ca"), self.path("certs"), id.to_string());
        let issue = ["cert", "issue", "--authority", &authority, "--out", &out, "--cluster", &id];
        succeeds(&[&issue[..], &["--role", role, "--name", name]].concat());
        let [cert, key] = ["pem", "key"].map(|ending| format!("{out}/{role}-{name}.{ending}"));
        json!({ "ca": format!("{out}/ca.pem"), "cert": cert, "key": key })
    }

    /// Starts a process, or all of a region.
    fn start(&mut self, prefix: &str) {
        for (name, (program, args)) in self.commands.iter().filter(|it| it.0.starts_with(prefix)) {
            let args = Vec::from_iter(args.iter().map(String::as_str));
            let log = self.dir.path().join(format!("{name}.log"));
            let process = Process::start_program(Path::new(program), &args, &log);
            self.running.insert(name.clone(), process);
        }
    }

    /// Kills a process, or all of a region.
    fn kill(&mut self, prefix: &str) {
        self.running.retain(|name, _| !name.starts_with(prefix));
    }

    /// Runs a tool that must succeed.
    fn does(&self, line: &str) {
        let state = self.path("state.json");
        succeeds(&Vec::from_iter(line.split(' ').chain(["--timeout", "90s", "--state", &state])));
    }

    fn redis(&self, region: &str) -> Redis {
        Redis::new(self.listeners[&format!("{region}-n1")]["resp"].as_str().unwrap())
    }

    fn leading_pd(&self, region: &str) -> String {
        let prefix = format!("{region}-pd");
        let leads = |name: &str| metric(&self.listeners[name], "flotilla_pd_leads") == [1.0];
        eventually(&format!("a PD of {region} leads"), || {
            let found = self.running.keys().find(|name| name.starts_with(&prefix) && leads(name));
            found.cloned().ok_or("none".into())
        })
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_lost_pd_leader_moves_no_home_and_a_region_lost_with_its_etcd_returns() {
    let _machine = alone();
    let mut site = Deployment::configure();
    let state = site.path("state.json");
    let epochs = || REGIONS.map(|region| home_epoch(&state, region));
    for name in ["witness", "east", "west"] {
        site.start(name);
    }
    site.does("status --wait");
    site.does("namespace home default east --auto --wait-regions 1");
    await_protection(&state, "east");
    let writers = write_in(&REGIONS, |region| site.redis(region));

    for region in REGIONS {
        let leader = site.leading_pd(region);
        site.kill(&leader);
        assert_ne!(site.leading_pd(region), leader);
        writers.continue_for(TAKEOVER, "east");
        await_protection(&state, "east");
        assert_eq!(epochs(), [1, 1], "without {leader}");
        site.start(&leader);
    }

    site.kill("east");
    writers.continue_for(BRIEFLY, "west");
    site.start("east");
    await_protection(&state, "west");
    writers.continue_for(BRIEFLY, "west");
    let writes = writers.stop();
    site.does("status --wait");
    site.does("verify");
    writes.check(&mut site.redis("west"));
    assert_eq!(epochs(), [2, 2]);
}

/// Kills east in a switchover to west, before or after it has closed and sent its confirmation.
fn lose_home_in_switchover(has_closed: bool) {
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    let writers = demo.write_in(&REGIONS);
    demo.ctl(&["wan", "east", "west", "--rtt", "800ms"]);
    writers.continue_for(Duration::from_secs(3), "east");
    demo.is_protected("east");

    let file = |name: &str| Path::new(&demo.state).with_file_name(name);
    let args = ["switchover", "--to", "west", "--timeout", "15s", "--state", &demo.state];
    let mut switchover = Process::start(&args, &file("switchover.log"));
    eventually("the switchover has begun", || {
        let has_moved = demo.status_of("west").map.homes[0].home.epoch == 2;
        has_moved.then_some(()).ok_or_else(|| switchover.output())
    });
    if has_closed {
        // A write would wait for west, and so miss the moment.
        eventually("east is read-only", || {
            let role = show(&demo.redis("east", 0).try_call(&["ROLE"])?);
            role.starts_with("slave").then_some(()).ok_or(role)
        });
    }
    demo.ctl(&["kill", "east"]);
    let exit = eventually("the command exits", || switchover.ended().ok_or("it runs".into()));
    assert!(exit.success(), "{}", switchover.output());
    writers.continue_for(BRIEFLY, "west");

    demo.ctl(&["wan", "east", "west", "--rtt", "60ms"]);
    demo.ctl(&["restart", "east"]);
    demo.is_protected("west");
    writers.continue_for(BRIEFLY, "west");
    demo.verify_writes(writers);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_that_dies_during_a_switchover_loses_no_write() {
    let _machine = alone();
    for has_closed in [false, true] {
        lose_home_in_switchover(has_closed);
    }
}
