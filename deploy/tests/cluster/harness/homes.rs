//! Moves the home of a namespace, and observes automatic failover.

use super::{Connection, Demo, eventually, flotilla};
use serde_json::Value as Json;
use std::time::Duration;

/// Longer than any voter waits before it promises a takeover for silence, and a bid then takes.
pub const TAKEOVER: Duration = Duration::from_secs(6);

impl Demo {
    /// Runs a command once, as soon as its preconditions hold, and returns its JSON report.
    pub fn moves_home(&self, words: &[&str]) -> Json {
        let report = self.does_when_possible(&[words, &["--json", "--timeout", "60s"]].concat());
        serde_json::from_str(&report).expect("JSON")
    }

    /// Gives `default` an automatic home in east.
    pub fn automate(&self, options: &[&str]) {
        self.moves_home(&[&["namespace", "home", "default", "east", "--auto"], options].concat());
    }

    /// Waits until the first Sentinel port of `asked` names a master of a namespace in `home`, and
    /// returns its address. A standby's node closes its clients at that moment, even a new one.
    pub fn await_master(&self, asked: &str, namespace: &str, home: &str) -> String {
        let nodes = [0, 1, 2].map(|node| self.address(home, node, "resp"));
        eventually(&format!("{asked} names a master in {home}"), || {
            let line = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {namespace}");
            let master = Connection::new(&self.sentinel(asked, 0)).call(&line).replace(' ', ":");
            if nodes.contains(&master) { Ok(master) } else { Err(master) }
        })
    }

    /// Waits until the standby could take over from `home`.
    pub fn is_protected(&self, home: &str) {
        await_protection(&self.state, home);
    }
}

/// The status of the clusters in the state file `state`.
fn read_status(state: &str) -> Json {
    serde_json::from_slice(&flotilla(&["status", "--json", "--state", state]).stdout).unwrap()
}

/// What a cluster's PD says about the automatic failover of `default`.
pub fn failover_status(state: &str, cluster: &str) -> Json {
    read_status(state)["failover"][cluster]["namespaces"][0].clone()
}

/// Waits until every voter votes, and the standby could take over from `home`.
pub fn await_protection(state: &str, home: &str) {
    eventually(&format!("a failover from {home} could happen"), || {
        let status = failover_status(state, home);
        let voters = status["voters"].as_array().ok_or("no status")?;
        let is_so =
            status["home"] == home && status["obstacle"].is_null() && status["leased"] == true;
        let all_vote = voters.iter().all(|voter| voter["voting"] == true);
        if is_so && all_vote { Ok(()) } else { Err(status.to_string()) }
    });
}

/// The epoch of the home of `default` in a cluster's map.
pub fn home_epoch(state: &str, cluster: &str) -> u64 {
    let status = read_status(state);
    let mut all = status["clusters"].as_array().unwrap().iter();
    let map = &all.find(|it| it["map"]["name"] == cluster).expect("its PD answers")["map"];
    map["homes"][0]["home"]["epoch"].as_u64().unwrap()
}
