//! One figure of a section, with its control and its target.

use super::super::gates::GateResult;
use super::super::sample::{shown, spread};
use super::super::table::NONE;
use serde::{Deserialize, Serialize};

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

    pub(super) fn cells(&self) -> [String; 6] {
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

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn figure(control: &[f64]) -> Figure {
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
}
