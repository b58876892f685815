//! A PD's [`Settings`]. Programs build [`Config`] with literals, so it cannot get more fields, and
//! new keys go into [`Options`].

use super::Config;
use flotilla_base::config::{ConfigError, Source, field_names};
use flotilla_topology::lenient;
use serde::Deserialize;
use std::path::Path;

/// Everything that configures a PD: all keys of the file that `flotilla pd` takes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Settings {
    /// The keys whose set is fixed.
    pub config: Config,
    /// All newer keys.
    pub options: Options,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        Settings { config, options: Options::default() }
    }
}

impl Settings {
    /// Reads and validates a file.
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        let source = Source::read(path)?;
        let options: Options = source.parse()?;
        let config = Config::from_source(&source, field_names::<Options>())?;
        let problems = flotilla_net::hosts::problems("http_hosts", &options.http_hosts);
        if problems.is_empty() {
            Ok(Settings { config, options })
        } else {
            Err(ConfigError::Invalid(problems))
        }
    }

    /// See [`Options::checks_hosts`].
    pub fn checks_hosts(&self) -> bool {
        self.options.checks_hosts(&self.config)
    }
}

/// Further settings of a PD. Field names are top-level keys of its file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// Further [host names](../operate/security.md#the-dashboard) of the dashboard, besides IP
    /// addresses, `localhost` and the hosts of this PD's own addresses. `"*"` allows any. So does
    /// an empty list, with a warning. `/metrics`, `/health` and `/ready` accept any name.
    /// Default: none.
    #[serde(deserialize_with = "lenient::list")]
    pub http_hosts: Vec<String>,
    /// Replicate [functions, indexes and users](../operate/definitions.md) with the peers that have
    /// this option too. Give all PDs of a cluster the same value. Default: `false`.
    pub follow_definitions: bool,
}

impl Options {
    /// Whether the dashboard refuses foreign host names. Clients may know a port by any name, also
    /// one on loopback behind a reverse proxy, so it does only if `http_hosts` lists the names.
    pub fn checks_hosts(&self, _config: &Config) -> bool {
        !self.http_hosts.is_empty()
    }
}
