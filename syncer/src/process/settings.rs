//! A syncer's whole file: the fixed keys of [`Config`], and all newer ones.

use super::config::Config;
use flotilla_base::config::{ConfigError, Source, field_names};
use flotilla_topology::lenient;
use flotilla_topology::units::{parse_rate, parse_size};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::path::Path;

/// The lowest cap in bytes per second, 1 Mbit/s. An audit's sample must arrive within a minute.
const BANDWIDTH_MIN: u64 = 125_000;

/// Everything in a syncer's file.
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
    /// Reads and checks a file.
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        let source = Source::read(path)?;
        let options = source.parse()?;
        Ok(Settings { config: Config::from_source(source, field_names::<Options>())?, options })
    }
}

/// Further settings of a syncer. Field names are top-level keys of its file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// [Cap](../operate/links.md#cap-the-bandwidth) on what this syncer sends to each peer, in bits
    /// (`"100mbit"`) or bytes (`"12MiB/s"`, or a number) per second; at least `"1mbit"`. `"none"`
    /// or `0` sets no cap. Default: `"none"`.
    ///
    /// Held in bytes per second.
    #[serde(deserialize_with = "bandwidth")]
    pub bandwidth: u64,
    /// The cap for the peer cluster named `<peer>`. Default: `bandwidth`.
    #[serde(deserialize_with = "bandwidths")]
    pub bandwidth_to: BTreeMap<String, u64>,
}

impl Options {
    /// The cap for a peer in bytes per second, if it has one.
    pub(super) fn cap(&self, peer: &str) -> Option<u64> {
        let cap = self.bandwidth_to.get(peer).copied().unwrap_or(self.bandwidth);
        (cap > 0).then_some(cap)
    }
}

fn bandwidth<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    lenient::rewritten(from, |value| {
        let number = value.as_integer().map(|number| number.to_string());
        let text = value.as_str().or(number.as_deref()).unwrap_or_default().trim();
        let bytes = match parse_rate(text) {
            Ok(None) => return Ok(0i64.into()),
            Ok(Some(bits)) => Some(bits / 8),
            Err(_) => parse_size(text.trim_end_matches("/s")).ok(),
        };
        let bytes = bytes.filter(|bytes| *bytes >= BANDWIDTH_MIN).ok_or(
            "expected a bandwidth of at least 1mbit, such as \"100mbit\" or \"12MiB/s\", or \"none\"",
        )?;
        Ok(i64::try_from(bytes).unwrap_or(i64::MAX).into())
    })
}

fn bandwidths<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, u64>, D::Error> {
    #[derive(Deserialize)]
    struct Cap(#[serde(deserialize_with = "bandwidth")] u64);
    let caps = BTreeMap::<String, Cap>::deserialize(from)?;
    Ok(caps.into_iter().map(|(peer, Cap(bytes))| (peer, bytes)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_overrides_the_default_cap_and_a_tiny_cap_is_refused() {
        let text = "bandwidth = '8mbit'\nbandwidth_to = { a = '2MiB/s', b = 'none', c = 0 }";
        let options: Options = toml::from_str(text).unwrap();
        let caps = ["a", "b", "c", "d"].map(|peer| options.cap(peer));
        assert_eq!(caps, [Some(2 << 20), None, None, Some(1_000_000)]);
        assert_eq!(Options::default().cap("a"), None);
        for text in ["bandwidth = '999kbit'", "bandwidth = 100", "bandwidth_to.a = 'fast'"] {
            let error = toml::from_str::<Options>(text).unwrap_err().to_string();
            assert!(error.contains("at least 1mbit"), "{error}");
        }
    }
}
