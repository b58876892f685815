//! The table `schedule` of PD's configuration.

use crate::state::{MOVES_MAX, ScheduleSettings};
use flotilla_topology::duration::Ms;
use flotilla_topology::lenient;
use serde::Deserialize;

/// PD notices a dead node after 3 s, and any restart takes about as long.
const REPLACE_AFTER_MIN_MS: f64 = 5_000.0;

/// When and how fast PD moves replicas. `None` stands for the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScheduleConfig {
    /// Whether PD [evens out](../operate/scaling.md#balancing) the bytes and the load of the nodes,
    /// and moves replicas off [nodes that fill up](../operate/scaling.md#nodes-that-fill-up).
    /// Default: `true`.
    ///
    /// Covers both replicas and leaders.
    #[serde(deserialize_with = "lenient::flag")]
    pub rebalance: Option<bool>,
    /// How long a node must be down before PD replaces its replicas: at least `"5s"`, or `"never"`.
    /// The time restarts when PD restarts or another PD takes over. Default: `"10m"`.
    pub replace_after: Option<String>,
    /// Replica moves in flight in the cluster, 1 to 16. Replacements of dead nodes have as many
    /// again. If it is not set, a cluster of ten nodes or more [makes
    /// more](../operate/scaling.md#how-a-replica-moves). Default: 4.
    #[serde(deserialize_with = "lenient::number")]
    pub moves_max: Option<usize>,
}

/// Reads the table. An empty one spells out the defaults, so that it differs from a missing one.
pub(super) fn table<'de, D: serde::Deserializer<'de>>(from: D) -> Result<ScheduleConfig, D::Error> {
    let table = ScheduleConfig::deserialize(from)?;
    let defaults = ScheduleConfig { moves_max: None, ..table.effective() };
    Ok(if table == ScheduleConfig::default() { defaults } else { table })
}

impl ScheduleConfig {
    /// The values in effect, with defaults for those that are missing or invalid.
    pub fn effective(&self) -> ScheduleConfig {
        let ScheduleSettings { rebalance, replace_after_ms, moves_max, .. } =
            self.settings().unwrap_or_default();
        let after = replace_after_ms.and_then(|ms| Ms::new(ms as f64));
        let replace_after = Some(after.map_or("never".to_owned(), |after| after.to_string()));
        ScheduleConfig { rebalance: Some(rebalance), replace_after, moves_max: Some(moves_max) }
    }

    pub(super) fn settings(&self) -> Result<ScheduleSettings, Vec<String>> {
        let (mut settings, mut problems) = (ScheduleSettings::default(), Vec::new());
        settings.configured = *self != ScheduleConfig::default();
        settings.rebalance = self.rebalance.unwrap_or(settings.rebalance);
        settings.moves_max = self.moves_max.unwrap_or(settings.moves_max);
        settings.scales_moves = self.moves_max.is_none();
        if !(1..=MOVES_MAX).contains(&settings.moves_max) {
            let found = settings.moves_max;
            problems.push(format!("schedule.moves_max ({found}) must be 1 to {MOVES_MAX}"));
        }
        if let Some(text) = &self.replace_after {
            match text.parse::<Ms>().map(Ms::ms) {
                Ok(ms) if ms >= REPLACE_AFTER_MIN_MS => settings.replace_after_ms = Some(ms as u64),
                _ if text.trim().eq_ignore_ascii_case("never") => settings.replace_after_ms = None,
                _ => problems.push(format!(
                    "schedule.replace_after (`{text:.40}`) must be a duration of at least 5s, such \
                     as \"10m\", or \"never\""
                )),
            }
        }
        if problems.is_empty() { Ok(settings) } else { Err(problems) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_table_has_the_defaults_and_counts_as_configured() {
        let missing = ScheduleConfig::default().settings().unwrap();
        assert!(!missing.configured);
        let empty = table(toml::Table::new()).unwrap().settings().unwrap();
        assert_eq!(empty, ScheduleSettings { configured: true, ..missing });
    }

    #[test]
    fn replacement_takes_a_duration_or_never_and_bad_values_are_named() {
        let settings = |text: &str| toml::from_str::<ScheduleConfig>(text).unwrap().settings();
        let after = |text: &str| settings(text).unwrap().replace_after_ms;
        assert_eq!(after(""), Some(600_000));
        assert_eq!(after("replace_after = '90s'"), Some(90_000));
        assert_eq!(after("replace_after = 'never'"), None);
        let problems = settings("replace_after = '1s'\nmoves_max = 0").unwrap_err();
        assert!(problems[0].contains("moves_max (0)") && problems[1].contains("(`1s`)"));
    }
}
