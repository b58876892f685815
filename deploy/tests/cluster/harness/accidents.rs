//! Wipes or rolls back the cluster `west` of a demo, and rejoins it.

use super::{Demo, Redis, copy, eventually, http_json, output_text};
use serde_json::Value as Json;
use std::path::{Path, PathBuf};

impl Demo {
    /// Kills west; returns the data directories of its processes.
    pub fn kill_west(&self) -> Vec<PathBuf> {
        self.kill_region("west")
    }

    /// Kills a region; returns the data directories of its processes.
    pub fn kill_region(&self, region: &str) -> Vec<PathBuf> {
        self.ctl(&["kill", region]);
        let data = Path::new(&self.state).with_file_name("demo/data");
        let all = std::fs::read_dir(data).expect("data").flatten();
        let prefix = format!("{region}-");
        let own = all.filter(|dir| dir.file_name().to_string_lossy().starts_with(&prefix));
        own.map(|dir| dir.path()).collect()
    }

    /// Starts west again, and waits until its groups serve.
    pub fn restart_west(&self) -> Redis {
        self.ctl(&["restart", "west"]);
        let mut west = self.redis("west", 0);
        for number in 0..40 {
            west.becomes(&["EXISTS", &format!("absent:{number}")], "0");
        }
        west
    }

    /// Restarts west without its data.
    pub fn wipe_west(&self) -> Redis {
        self.kill_west().iter().for_each(|dir| std::fs::remove_dir_all(dir).expect("removed"));
        self.restart_west()
    }

    fn copy_of(&self, dir: &Path) -> PathBuf {
        self.file(dir.file_name().unwrap().to_str().unwrap())
    }

    /// Kills west, and copies its directories.
    pub fn copy_west(&self) {
        for dir in self.kill_west() {
            copy(&dir, &self.copy_of(&dir));
        }
    }

    /// Kills west, and puts those copies back.
    pub fn restore_west(&self) {
        for dir in self.kill_west() {
            std::fs::remove_dir_all(&dir).unwrap();
            std::fs::rename(self.copy_of(&dir), dir).unwrap();
        }
    }

    /// Waits until every link that leaves a cluster is so; returns them.
    pub fn links_become(&self, from: &str, what: &str, is_so: impl Fn(&Json) -> bool) -> Vec<Json> {
        eventually(&format!("the links from {from} {what}"), || {
            let (_, status) = http_json(&self.cluster(from)["pd"][0], "/api/v1/status")?;
            let (links, map) = (status["links"].as_array().ok_or("no links")?, &status["map"]);
            let count = |field: &str| map[field].as_array().map_or(0, Vec::len);
            let all = !links.is_empty() && links.len() == count("groups") * count("peers");
            if all && links.iter().all(&is_so) {
                Ok(links.clone())
            } else {
                Err(status["links"].to_string())
            }
        })
    }

    /// Both directions name west, and nothing calls them healthy or equal.
    pub fn west_has_diverged(&self) {
        for (from, reason) in [("west", "sender-rolled-back"), ("east", "receiver-rolled-back")] {
            let stopped = |link: &Json| link["state"] == "refused" && link["reason"] == reason;
            for link in self.links_become(from, "stop", stopped) {
                assert!(link["audit"]["age_seconds"].is_null(), "{link}");
            }
            let (code, body) =
                http_json(&self.cluster(from)["syncers"][0], "/ready").expect("/ready");
            assert!(code == 503 && body.to_string().contains("link rejoin west"), "{body}");
        }
        let status = self.tool(&["status"]);
        let text = output_text(&status);
        assert!(!status.status.success() && text.contains("flotilla link rejoin west"), "{text}");
    }

    pub fn rejoin_west(&self) -> String {
        self.does(&["link", "rejoin", "west", "--timeout", "90s"])
    }
}
