//! The result of a section: figures with their controls and targets.
//!
//! In the JSON output, each of the `figures` of a section has an `id`, and `measured`, `control`
//! and `ratio` as median, minimum and maximum. A target whose control is not installed says
//! `NOT MEASURED`. A section in which a request fails has no figures, and the exit code is then 1.

use super::super::gates::GateResult;
use super::super::table::NONE;
use super::super::{Config, canary};
use super::figure::Figure;
use super::types;
use crate::processors::Processors;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::fmt::Write;

/// One benchmark in one setup.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Section {
    /// As in `--sections`.
    pub name: String,
    /// As in `--setups`; empty where none applies.
    pub setup: String,
    /// The clusters and their data.
    pub description: String,
    /// Median time of one write and fdatasync just before, in microseconds.
    pub canary_p50_us: f64,
    /// Percent of the processors' time that the hypervisor gave to others meanwhile.
    pub stolen_percent: Option<f64>,
    /// Its rows.
    pub figures: Vec<Figure>,
    /// Why there are no figures.
    pub error: Option<String>,
}

impl Section {
    /// Runs a benchmark. Its failure is recorded, so that the other sections can still run.
    pub async fn measure(
        config: &Config,
        [name, setup, description]: [&str; 3],
        figures: impl Future<Output = Result<Vec<Figure>>>,
    ) -> Result<Section> {
        let dir = config.dir.clone();
        std::fs::create_dir_all(&dir)?;
        let canary = tokio::task::spawn_blocking(move || canary::ask(&dir)).await??;
        let mut processors = Processors::new();
        let figures = figures.await;
        Ok(Section {
            name: name.to_owned(),
            setup: setup.to_owned(),
            description: description.to_owned(),
            canary_p50_us: canary.p50_us,
            stolen_percent: processors.look().map(|shares| shares.stolen * 100.0),
            error: figures.as_ref().err().map(|error| format!("{error:#}")),
            figures: figures.unwrap_or_default(),
        })
    }

    /// A section whose clusters could not be started or loaded.
    pub fn failed(name: &str, setup: &str, error: &anyhow::Error) -> Section {
        let error = Some(format!("{error:#}"));
        Section { name: name.to_owned(), setup: setup.to_owned(), error, ..Section::default() }
    }

    /// For a setup that the targets were not set for.
    pub fn without_targets(mut self) -> Section {
        for figure in &mut self.figures {
            (figure.target, figure.result) = (None, None);
        }
        self
    }

    /// Whether it was measured, and all its targets are met.
    pub fn holds(&self) -> bool {
        let mut results = self.figures.iter().filter_map(|figure| figure.result);
        self.error.is_none() && results.all(|result| result == GateResult::Passed)
    }

    /// The table as Markdown.
    pub fn markdown(&self) -> String {
        let Section { name, setup, description, canary_p50_us, .. } = self;
        let title = if setup.is_empty() { name.clone() } else { format!("{name}, {setup}") };
        if let Some(error) = &self.error {
            return format!("### {title}\n\nFAILED: {error}\n");
        }
        let stolen = self.stolen_percent.map_or(NONE.into(), |stolen| format!("{stolen:.0}"));
        let mut text = format!(
            "### {title}\n\n{description}\nSync canary: p50 {canary_p50_us:.0} us. CPU steal: \
             {stolen} %.\n\n"
        );
        if name == types::NAME {
            return text + &types::table(&self.figures);
        }
        text.push_str("| figure | measured | control | ratio | target | result |\n");
        text.push_str("|---|---|---|---|---|---|\n");
        for figure in &self.figures {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "| {} |", figure.cells().join(" | "));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::super::figure::Bound;
    use super::super::figure::tests::figure;
    use super::*;

    #[tokio::test]
    async fn a_missing_control_or_a_failure_meets_no_target() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path().to_owned());
        let names = ["linked", "pair", "Two clusters."];
        let figures = async { Ok(vec![figure(&[]).with_target(Bound::RatioAtMost(9.0))]) };
        let section = Section::measure(&config, names, figures).await.unwrap();
        assert!(section.markdown().contains("| alone | - | ratio <= 9 | NOT MEASURED |"));
        assert!(!section.holds() && section.without_targets().holds());
        let failure = async { Err(anyhow::anyhow!("no reply")) };
        let failed = Section::measure(&config, names, failure).await.unwrap();
        assert!(!failed.holds() && failed.markdown().ends_with("FAILED: no reply\n"));
    }
}
