//! The result of a section: figures with their controls and targets.
//!
//! In the JSON output, each of the `figures` of a section has an `id`, and `measured`, `control`
//! and `ratio` as median, minimum and maximum. A target whose control is not installed says
//! `NOT MEASURED`. A section in which a request fails has no figures, and the exit code is then 1.

use super::super::gates::GateResult;
use super::super::sample::{shown, spread};
use super::super::table::NONE;
use super::super::{Config, canary};
use super::types;
use crate::processors::Processors;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::fmt::Write;

/// A target for the median of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// The ratio to the control is at least this.
    RatioAtLeast(f64),
    /// The ratio to the control is at most this.
    RatioAtMost(f64),
    /// The figure itself is at most this.
    AtMost(f64),
}

/// One row. Three numbers are the median, the minimum and the maximum of the rounds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    /// Identifies it within its section, for programs.
    pub id: String,
    /// What is measured, with its unit.
    pub name: String,
    /// None if it could not be measured.
    pub measured: Option<[f64; 3]>,
    /// What it is compared with, or why something is missing.
    pub control_name: String,
    /// The same measure of the control.
    pub control: Option<[f64; 3]>,
    /// The figure as a multiple of the control in the same round.
    pub ratio: Option<[f64; 3]>,
    /// The target, if it has one.
    pub target: Option<Bound>,
    /// Whether the target was met.
    pub result: Option<GateResult>,
}

impl Figure {
    /// A figure with one value per round.
    pub(super) fn new(id: impl Into<String>, name: impl Into<String>, values: &[f64]) -> Figure {
        Figure::beside(id, name, values, ("", &[]))
    }

    /// The same with a control: its name, and its values in the same rounds.
    pub(super) fn beside(
        id: impl Into<String>,
        name: impl Into<String>,
        values: &[f64],
        (control_name, control): (&str, &[f64]),
    ) -> Figure {
        let rounds = values.iter().zip(control).filter(|(_, control)| **control > 0.0);
        Figure {
            id: id.into(),
            name: name.into(),
            measured: spread(values.iter().copied()),
            control_name: control_name.to_owned(),
            control: spread(control.iter().copied()),
            ratio: spread(rounds.map(|(value, control)| value / control)),
            target: None,
            result: None,
        }
    }

    pub(super) fn with_target(self, target: Bound) -> Figure {
        let is_met = match target {
            Bound::RatioAtLeast(bound) => self.ratio.map(|[median, ..]| median >= bound),
            Bound::RatioAtMost(bound) => self.ratio.map(|[median, ..]| median <= bound),
            Bound::AtMost(bound) => self.measured.map(|[median, ..]| median <= bound),
        };
        let result = match is_met {
            Some(true) => GateResult::Passed,
            Some(false) => GateResult::Missed,
            None => GateResult::NotMeasured,
        };
        Figure { target: Some(target), result: Some(result), ..self }
    }

    fn cells(&self) -> [String; 6] {
        let control = match (self.control_name.as_str(), self.control) {
            ("", _) => NONE.to_owned(),
            (name, None) => name.to_owned(),
            (name, control) => format!("{name}: {}", cell(control)),
        };
        let target = match self.target {
            None => NONE.to_owned(),
            Some(Bound::RatioAtLeast(bound)) => format!("ratio >= {bound}"),
            Some(Bound::RatioAtMost(bound)) => format!("ratio <= {bound}"),
            Some(Bound::AtMost(bound)) => format!("<= {bound}"),
        };
        let result = self.result.map_or(NONE, GateResult::word).to_owned();
        [self.name.clone(), cell(self.measured), control, cell(self.ratio), target, result]
    }
}

/// About three significant digits, and the range if there is one.
pub(super) fn cell(numbers: Option<[f64; 3]>) -> String {
    let Some(numbers @ [median, least, most]) = numbers else { return NONE.to_owned() };
    let digits = usize::from(median < 100.0) + usize::from(median < 10.0);
    if least < most { shown(numbers, digits) } else { format!("{median:.digits$}") }
}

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
    use super::*;

    fn figure(control: &[f64]) -> Figure {
        Figure::beside("set", "SET/s", &[50.0, 600.0, 40.0], ("alone", control))
    }

    #[test]
    fn the_median_of_the_ratios_within_rounds_meets_the_target_or_not() {
        let result = |bound| figure(&[100.0, 1000.0, 100.0]).with_target(bound).result.unwrap();
        assert_eq!(result(Bound::RatioAtLeast(0.5)), GateResult::Passed);
        assert_eq!(result(Bound::RatioAtLeast(0.51)), GateResult::Missed);
        assert_eq!(result(Bound::RatioAtMost(0.49)), GateResult::Missed);
        assert_eq!(result(Bound::AtMost(50.0)), GateResult::Passed);
        let row = figure(&[100.0, 1000.0, 100.0]).with_target(Bound::RatioAtLeast(0.5)).cells();
        assert_eq!(
            row.join(" | "),
            "SET/s | 50.0 (40.0 to 600.0) | alone: 100 (100 to 1000) | 0.50 (0.40 to 0.60) | \
             ratio >= 0.5 | passed"
        );
    }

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
