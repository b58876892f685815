//! Settings from the command line that go into the generated files of nodes and syncers.

use crate::exit::Exit;
use clap::Args;
use flotilla_topology::ids::Role;
use serde_json::{Value, json};
use std::fmt;
use std::path::Path;

/// Top-level keys by which the processes find and admit each other, and the harness finds them.
const RESERVED: [&str; 13] = [
    "name",
    "cluster",
    "datacenter",
    "dir",
    "pd",
    "listen",
    "advertise",
    "advertise_to",
    "tls",
    "client_tls",
    "requirepass",
    "requirepass_file",
    "requirepass_env",
];

/// The flags `--set` and `--set-syncer`. The last value of a key counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Overrides {
    /// Set a key of every node's configuration, such as threads=8 or
    /// storage.write_buffer_bytes=64MiB. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = Setting::parse)]
    pub node_settings: Vec<Setting>,
    /// Set a key of every syncer's configuration, such as memory=16MiB. May be repeated.
    #[arg(long = "set-syncer", value_name = "KEY=VALUE", value_parser = Setting::parse)]
    pub syncer_settings: Vec<Setting>,
}

/// A dotted key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    key: String,
    value: Value,
}

impl Setting {
    /// A size in bytes for the key `memory`.
    pub fn memory(bytes: u64) -> Setting {
        Setting { key: "memory".to_owned(), value: json!(bytes) }
    }

    /// The value is TOML, or else a string without its quotes.
    fn parse(text: &str) -> Result<Setting, String> {
        let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as threads=8")?;
        let (key, value) = (key.trim(), value.trim());
        let is_word = |part: &str| {
            !part.is_empty() && part.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_')
        };
        if !key.split('.').all(is_word) {
            return Err(format!("`{key}` is not a key such as storage.write_buffer_bytes"));
        }
        if key.split('.').next().is_some_and(|first| RESERVED.contains(&first)) {
            return Err(format!("`{key}` cannot be set: the harness depends on it"));
        }
        let value = match value.parse::<toml::Value>() {
            _ if value.is_empty() => return Err(format!("`{key}` has no value")),
            Ok(toml::Value::Table(_)) => return Err(format!("set each key of `{key}` by itself")),
            Ok(typed) => serde_json::to_value(typed).map_err(|error| error.to_string())?,
            Err(_) => json!(value),
        };
        Ok(Setting { key: key.to_owned(), value })
    }

    fn apply(&self, config: &mut Value) {
        let place = self.key.split('.').fold(config, |table, part| {
            // The check of the file then reports the table that stands where a value belongs.
            if !table.is_object() {
                *table = json!({});
            }
            &mut table[part]
        });
        *place = self.value.clone();
    }
}

impl Overrides {
    /// Whether nothing is set.
    pub fn is_empty(&self) -> bool {
        self.node_settings.is_empty() && self.syncer_settings.is_empty()
    }

    fn of(&self, role: Role) -> &[Setting] {
        if role == Role::Syncer { &self.syncer_settings } else { &self.node_settings }
    }

    /// Puts the settings into the configuration of a node or a syncer.
    pub(super) fn apply(&self, role: Role, config: &mut Value) {
        self.of(role).iter().for_each(|setting| setting.apply(config));
    }

    /// Refuses the written file if the process would refuse it.
    pub(super) fn check(&self, role: Role, file: &Path) -> anyhow::Result<()> {
        let (flag, problem) = match role {
            _ if self.of(role).is_empty() => return Ok(()),
            Role::Syncer => {
                ("--set-syncer", flotilla_syncer::Settings::load(file).err().map(|e| e.to_string()))
            }
            _ => {
                let loaded = flotilla_node::Settings::load(file);
                ("--set", loaded.err().map(|error| error.to_string()))
            }
        };
        problem.map_or(Ok(()), |problem| Err(Exit::usage(format!("{flag}: {problem}"))))
    }
}

impl fmt::Display for Overrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.node_settings.iter().map(|one| ("--set", one));
        let all = nodes.chain(self.syncer_settings.iter().map(|one| ("--set-syncer", one)));
        let flags: Vec<_> =
            all.map(|(flag, Setting { key, value })| format!("{flag} '{key}={value}'")).collect();
        f.write_str(&flags.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::super::files;
    use super::*;
    use crate::parsed;
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn settings_are_typed_nested_and_the_last_one_counts() {
        let flags = "--set threads=2 --set raft.park_after_ms=\"1s\" --set memory=1GiB \
                     --set threads=8 --set-syncer memory=16MiB";
        let overrides: Overrides = parsed(flags).unwrap();
        let mut config = json!({ "memory": 1, "raft": { "rtt_ms": 5 } });
        overrides.apply(Role::Node, &mut config);
        let raft = json!({ "rtt_ms": 5, "park_after_ms": "1s" });
        assert_eq!(config, json!({ "memory": "1GiB", "threads": 8, "raft": raft }));
        assert!(overrides.to_string().ends_with("'threads=8' --set-syncer 'memory=\"16MiB\"'"));
    }

    #[test]
    fn bad_settings_are_refused_with_their_cause() {
        for (text, why) in [
            ("threads", "expected KEY=VALUE"),
            ("a..b=1", "is not a key"),
            ("threads=", "has no value"),
            ("listen.resp=1", "the harness depends on it"),
            ("raft={rtt_ms=1}", "by itself"),
        ] {
            assert!(Setting::parse(text).unwrap_err().contains(why), "{text}");
        }
        let dir = tempfile::tempdir().unwrap();
        let check = |flags| files::check_overrides(&dir.path().join("x"), &parsed(flags).unwrap());
        check("--set threads=8 --set-syncer memory=16MiB").unwrap();
        for (flags, flag, why) in [
            ("--set thread=8", "--set: ", "unknown field `thread`"),
            ("--set memory=1", "--set: ", "memory must be at least"),
            ("--set-syncer memory=much", "--set-syncer: ", "`memory`"),
        ] {
            let error = check(flags).unwrap_err().to_string();
            assert!(error.starts_with(flag) && error.contains(why), "{error}");
        }
    }

    #[test]
    fn any_accepted_setting_is_found_under_its_key() {
        let pieces = ["a", "raft", ".", "=", "=", "\"", "1", "[", "]", "{", " ", "é", "true"];
        let (mut random, mut accepted) = (SmallRng::seed_from_u64(1), 0);
        let mut config = json!({ "raft": 1 });
        for _ in 0..5000 {
            let length = random.random_range(0..7);
            let text: String = (0..length).map(|_| *pieces.choose(&mut random).unwrap()).collect();
            let Ok(setting) = Setting::parse(&text) else { continue };
            setting.apply(&mut config);
            let pointer = format!("/{}", setting.key.replace('.', "/"));
            assert_eq!(config.pointer(&pointer), Some(&setting.value), "{text}");
            accepted += 1;
        }
        assert!(accepted > 100, "{accepted}");
    }
}
