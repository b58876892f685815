//! The figures of the section `types`, and its table with one row for each workload.

use super::super::figure::cell;
use super::super::store::NO_KVROCKS;
use super::super::{Bound, Figure};
use super::Cost;
use crate::bench::GateResult;
use std::fmt::Write;

/// The most CPU time that a synced namespace may take, as a multiple of an unsynced one's.
const SYNCED_MAX: f64 = 1.5;

/// The figures of one workload, from its rounds on each server.
pub(super) fn figures(name: &str, costs: &[Vec<Cost>; 3], cpu_target: f64) -> [Figure; 4] {
    let each = |value: fn(&Cost) -> f64| {
        costs.each_ref().map(|rounds| rounds.iter().map(value).collect::<Vec<f64>>())
    };
    let [rate, synced_rate, kvrocks_rate] = each(|cost| cost.per_second);
    let [cpu, synced_cpu, _] = each(|cost| cost.cpu_us);
    let [per_cpu, _, kvrocks_per_cpu] = each(|cost| 1e6 / cost.cpu_us);
    let kvrocks = if kvrocks_rate.is_empty() { NO_KVROCKS } else { "Kvrocks" };
    let figure = |suffix: &str, unit: &str, values: &[f64], control: (&str, &[f64])| {
        let id = format!("{}{suffix}", name.replace('-', "_"));
        Figure::beside(id, format!("{name}, {unit}"), values, control)
    };
    [
        figure("", "per second", &rate, (kvrocks, &kvrocks_rate)),
        figure("_per_cpu", "per second of CPU time", &per_cpu, (kvrocks, &kvrocks_per_cpu))
            .with_target(Bound::RatioAtLeast(cpu_target)),
        figure("_synced", "synced, per second", &synced_rate, ("unsynced", &rate)),
        figure("_synced_cpu", "synced, CPU us each", &synced_cpu, ("unsynced", &cpu))
            .with_target(Bound::RatioAtMost(SYNCED_MAX)),
    ]
}

/// Lays out the [`figures`] of all workloads as Markdown. Only the ratios with a target show their
/// range.
pub(in super::super) fn table(figures: &[Figure]) -> String {
    let (workloads, _) = figures.as_chunks();
    let Some([_, cpu, _, synced_cpu]) = workloads.first() else { return String::new() };
    let mut text = format!(
        "| workload | per second | Kvrocks | ratio | CPU us | Kvrocks | Kvrocks by ours{} \
         | synced, per second | CPU us | by unsynced{} |\n|---|{}\n",
        target(cpu),
        target(synced_cpu),
        "--:|".repeat(9)
    );
    let median = |numbers: Option<[f64; 3]>| cell(numbers.map(|[median, ..]| [median; 3]));
    let us = |per_cpu: Option<[f64; 3]>| median(per_cpu.map(|all| all.map(|one| 1e6 / one)));
    for [rate, cpu, synced_rate, synced_cpu] in workloads {
        let cells = [
            rate.name.split(',').next().unwrap_or_default().to_owned(),
            median(rate.measured),
            median(rate.control),
            median(rate.ratio),
            us(cpu.measured),
            us(cpu.control),
            judged(cpu),
            median(synced_rate.measured),
            median(synced_cpu.measured),
            judged(synced_cpu),
        ];
        // Writing to a string cannot fail.
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
    if cpu.control.is_none() {
        let _ = writeln!(text, "\n{}.", cpu.control_name);
    }
    text
}

fn target(figure: &Figure) -> String {
    match figure.target {
        Some(Bound::RatioAtLeast(bound)) => format!(" (>= {bound})"),
        Some(Bound::RatioAtMost(bound) | Bound::AtMost(bound)) => format!(" (<= {bound})"),
        None => String::new(),
    }
}

fn judged(figure: &Figure) -> String {
    match figure.result {
        None | Some(GateResult::Passed) => cell(figure.ratio),
        Some(result) => format!("{} {}", cell(figure.ratio), result.word()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_is_one_row_that_marks_each_target_it_misses() {
        let cost = |per_second, cpu_us| vec![Cost { per_second, cpu_us }];
        let text = |synced_us, kvrocks| {
            let costs = [cost(500.0, 20.0), cost(200.0, synced_us), kvrocks];
            table(&figures("zadd-large", &costs, 0.85))
        };
        let met = text(30.0, cost(1000.0, 18.0));
        assert!(met.contains("Kvrocks by ours (>= 0.85)") && met.contains("unsynced (<= 1.5)"));
        let row = "| zadd-large | 500 | 1000 | 0.50 | 20.0 | 18.0 | 0.90 | 200 | 30.0 | 1.50 |\n";
        assert!(met.ends_with(row), "{met}");
        let missed = text(32.0, cost(1000.0, 16.0));
        assert!(missed.ends_with("| 0.80 MISSED | 200 | 32.0 | 1.60 MISSED |\n"), "{missed}");
        let alone = text(30.0, vec![]);
        assert!(alone.contains("NOT MEASURED") && alone.contains(NO_KVROCKS), "{alone}");
    }
}
