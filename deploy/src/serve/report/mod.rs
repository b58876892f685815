//! The values, warnings and problems of one configuration file, for `flotilla config check` and for
//! the log of a starting server.

mod ports;
mod servers;

pub use ports::Listener;
pub use servers::{node, pd, syncer, witness};

use flotilla_base::config::{ConfigError, absolute, hide_credentials, read_text};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Stands in for a password.
const HIDDEN: &str = "(hidden)";

/// What a file amounts to.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The values in effect, by dotted key. Sizes are in bytes.
    values: BTreeMap<String, Value>,
    /// What is probably a mistake, but stops no server.
    pub warnings: Vec<String>,
    /// What makes the file unusable.
    pub problems: Vec<String>,
    /// The fixed ports that the server opens.
    #[serde(skip)]
    pub listeners: Vec<Listener>,
    /// The server's directory.
    #[serde(skip)]
    pub data_dir: Option<PathBuf>,
    /// The free space that a node needs there.
    #[serde(skip)]
    pub disk_bytes_needed: Option<u64>,
    /// The keys whose values are sizes.
    #[serde(skip)]
    sizes: Vec<String>,
    /// The keys whose values are paths.
    #[serde(skip)]
    paths: Vec<String>,
}

impl Report {
    pub fn invalid(error: &ConfigError) -> Report {
        Report {
            problems: error.to_string().lines().map(str::to_owned).collect(),
            ..Report::default()
        }
    }

    pub fn with(mut self, more: impl FnOnce(&mut Report)) -> Report {
        more(&mut self);
        self
    }

    /// Records a value, unless it is `None`.
    pub fn set(&mut self, key: &str, value: impl Serialize) {
        if let Some(value) = serde_json::to_value(value).ok().filter(|value| !value.is_null()) {
            self.values.insert(key.to_owned(), value);
        }
    }

    pub fn size(&mut self, key: &str, bytes: impl Serialize) {
        self.set(key, bytes);
        self.sizes.push(key.to_owned());
    }

    pub fn path(&mut self, key: &str, path: Option<impl AsRef<Path>>) {
        let Some(path) = path else { return };
        self.set(key, absolute(path.as_ref()).display().to_string());
        self.paths.push(key.to_owned());
    }

    pub fn secret(&mut self, key: &str, is_set: bool) {
        self.set(key, is_set.then_some(HIDDEN));
    }

    /// Adds the keys of `table` that have no value yet, as they are typed.
    pub fn add_missing(&mut self, prefix: &str, table: &toml::Table) {
        for (name, value) in table {
            let key = format!("{prefix}{name}");
            match value {
                toml::Value::Table(table) => self.add_missing(&format!("{key}."), table),
                _ if self.values.contains_key(&key) => {}
                _ if ["pass", "secret", "token"].iter().any(|word| name.contains(word)) => {
                    self.secret(&key, true);
                }
                value => self.set(&key, value),
            }
        }
    }

    /// Logs what an operator should know when a server starts with these values, and keeps them
    /// for `flotilla report`.
    pub fn log(&self, file: Option<&Path>) {
        // A pipe, such as `<(...)`, cannot be read twice.
        let text = file.filter(|file| file.is_file()).and_then(|file| read_text(file).ok());
        let units = crate::ambiguous::in_file(&text.unwrap_or_default());
        let file = file.map(|file| format!("config={:?}", absolute(file)));
        let paths = self.paths.iter().map(|key| format!("{key}={}", self.values[key]));
        tracing::info!("using {}", file.into_iter().chain(paths).collect::<Vec<_>>().join(" "));
        self.warnings.iter().chain(&units).for_each(|warning| tracing::warn!("{warning}"));
        self.problems.iter().for_each(|problem| tracing::error!("{problem}"));
        flotilla_net::http::report_settings(self.text());
    }

    pub fn text(&self) -> String {
        let values = self.values.iter().map(|(key, value)| {
            let size = value.as_u64().filter(|_| self.sizes.contains(key)).and_then(readable);
            let size = size.map(|size| format!("  # {size}")).unwrap_or_default();
            format!("{key} = {}{size}\n", hide_credentials(&value.to_string()))
        });
        let warnings = self.warnings.iter().map(|line| format!("warning: {line}\n"));
        let problems = self.problems.iter().map(|line| format!("error: {line}\n"));
        values.chain(warnings).chain(problems).collect()
    }
}

fn readable(bytes: u64) -> Option<String> {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) = units.into_iter().find(|(shift, _)| bytes >> shift > 0)?;
    let number = bytes as f64 / (1u64 << shift) as f64;
    Some(format!("{} {unit}", (number * 100.0).round() / 100.0))
}
