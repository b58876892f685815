//! Reads a demo's status, and waits for it to change.

use super::{Demo, TIMEOUT, ensure, eventually, flotilla, http_get, http_get_within, output_text};
use flotilla_topology::api::ClusterStatus;
use serde_json::Value as Json;

impl Demo {
    /// The status of a cluster, from its PD.
    pub fn status_of(&self, cluster: &str) -> ClusterStatus {
        let address = self.cluster(cluster)["pd"][0]["http"].as_str().unwrap().to_owned();
        eventually("PD reports its status", || {
            let (_, body) = http_get_within(&address, "/api/v1/status", TIMEOUT)?;
            serde_json::from_str(&body).map_err(|error| error.to_string())
        })
    }

    /// What `flotilla status --json` prints, whether the clusters are healthy or not.
    pub fn status_json(&self) -> Json {
        serde_json::from_slice(&self.tool(&["status", "--json"]).stdout).expect("JSON")
    }

    /// Waits until the output of `flotilla status` has these words, and returns it.
    pub fn status_says(&self, words: &str) -> String {
        eventually(&format!("the status says: {words}"), || {
            let text = output_text(&self.tool(&["status"]));
            if text.contains(words) { Ok(text) } else { Err(text) }
        })
    }

    /// Waits until the output of `flotilla status` does not have these words.
    pub fn status_omits(&self, words: &str) {
        eventually(&format!("the status no longer says: {words}"), || {
            let text = output_text(&self.tool(&["status"]));
            if text.contains(words) { Err(text) } else { Ok(()) }
        });
    }

    /// Waits until all clusters are healthy.
    pub fn wait_healthy(&self) {
        self.does(&["status", "--wait", "--timeout", "300s"]);
    }

    /// Waits until the first cluster's PD has no leader left to move.
    pub fn wait_for_preferred_leaders(&self) {
        eventually("each group has its preferred leader", || {
            let output = self.tool(&["status", "--json"]).stdout;
            let status: Json = serde_json::from_slice(&output).map_err(|it| it.to_string())?;
            let groups = status["clusters"][0]["map"]["groups"].as_array().ok_or("no groups")?;
            match groups.iter().find(|it| it["leader"]["node"] != it["preferred_leader"]) {
                Some(group) => Err(group.to_string()),
                None => Ok(()),
            }
        });
    }

    /// Waits until the first node of a cluster answers a route with this status and these words.
    pub fn route_answers(&self, cluster: &str, path: &str, status: u16, words: &str) {
        self.route_answers_at((cluster, 0), path, status, words);
    }

    /// The same for any node.
    pub fn route_answers_at(
        &self,
        (cluster, node): (&str, usize),
        path: &str,
        status: u16,
        words: &str,
    ) {
        eventually(&format!("{path} of {cluster} is {status}"), || {
            let answer = http_get(&self.address(cluster, node, "http"), path)?;
            ensure(answer.0 == status && answer.1.contains(words), answer)
        });
    }

    /// A cluster's outgoing link, as `flotilla link list` shows it.
    fn link(&self, from: &str) -> Json {
        let links: Json =
            serde_json::from_str(&self.does(&["link", "list", "--json"])).expect("JSON");
        let found = links.as_array().expect("links").iter().find(|link| link["from"] == from);
        found.unwrap_or_else(|| panic!("no link from {from}: {links}")).clone()
    }

    /// Waits until a cluster's outgoing link satisfies `is_so`.
    pub fn link_becomes(&self, from: &str, what: &str, is_so: impl Fn(&Json) -> bool) {
        eventually(&format!("the link from {from} {what}"), || {
            let link = self.link(from);
            if is_so(&link) { Ok(()) } else { Err(link.to_string()) }
        });
    }

    /// Runs `verify` until it says that the clusters are equal.
    pub fn verify_equal(&self) {
        let output = self.tool(&["verify", "--json", "--timeout", "60s"]);
        assert!(output.status.success(), "verify: {}", output_text(&output));
        let report: Json = serde_json::from_slice(&output.stdout).expect("verify prints JSON");
        assert_eq!(report["verdict"], "equal", "{report}");
    }

    /// Waits until no cluster has a deleted or expired row left.
    pub fn tombstones_are_collected(&self) {
        eventually("tombstones are collected", || {
            let census = self.tool(&["census"]);
            if census.status.success() { Ok(()) } else { Err(output_text(&census)) }
        });
    }

    /// The same for one cluster. The others may be down.
    pub fn has_collected(&self, cluster: &str) {
        let (mut state, file) = (self.read_state(), self.file("one-cluster.json"));
        state["clusters"] = vec![self.cluster(cluster)].into();
        std::fs::write(&file, state.to_string()).unwrap();
        eventually(&format!("{cluster} collects its tombstones"), || {
            let census = flotilla(&["census", "--state", file.to_str().unwrap()]);
            ensure(census.status.success(), output_text(&census))
        });
    }
}
