//! The stages of the lag, from the difference between two scrapes of the sending syncers.
//!
//! They come from `flotilla_link_stage_seconds`: each stage's mean, and the bucket that holds its
//! p99. A stage that the measured build does not report is left empty.

use super::Figure;
use crate::vitals::samples;

const STAGE_METRIC: &str = "flotilla_link_stage_seconds";
/// Label and description. `learn` is the sum of the two before it, which older builds lack.
const STAGES: [(&str, &str); 5] = [
    ("to_syncer", "evaluation and commit, to the syncer"),
    ("queue", "queue in the syncer"),
    ("learn", "both of these"),
    ("link", "link"),
    ("commit_there", "merge and commit at the receiver"),
];

/// The mean and the p99 of each stage in milliseconds. A stage without samples has no values.
pub(super) fn figures(before: &str, after: &str) -> Vec<Figure> {
    let rows = STAGES.into_iter().flat_map(|(stage, what)| {
        let histogram = Histogram { before, after, label: format!("stage=\"{stage}\"") };
        [("mean", "mean", histogram.mean()), ("p99", "p99 at most", histogram.bound(0.99))].map(
            |(id, name, seconds)| {
                let (id, name) = (format!("{stage}_{id}"), format!("stage ms, {name}: {what}"));
                Figure::new(id, name, seconds.map(|seconds| seconds * 1e3).as_slice())
            },
        )
    });
    rows.collect()
}

/// What one stage recorded between two scrapes.
struct Histogram<'a> {
    before: &'a str,
    after: &'a str,
    label: String,
}

impl Histogram<'_> {
    /// The increase of the series with this suffix, and with `also` among its labels.
    fn increase(&self, suffix: &str, also: &str) -> f64 {
        let name = format!("{STAGE_METRIC}_{suffix}");
        let total = |text: &str| -> f64 {
            let is_wanted = |labels: &str| labels.contains(&self.label) && labels.contains(also);
            samples(text, &name).filter(|(labels, _)| is_wanted(labels)).map(|(_, n)| n).sum()
        };
        total(self.after) - total(self.before)
    }

    fn count(&self) -> Option<f64> {
        Some(self.increase("count", "")).filter(|count| *count > 0.0)
    }

    fn mean(&self) -> Option<f64> {
        Some(self.increase("sum", "") / self.count()?)
    }

    /// The lowest finite bucket bound that `share` of the samples do not exceed.
    fn bound(&self, share: f64) -> Option<f64> {
        let (wanted, name) = (self.count()? * share, format!("{STAGE_METRIC}_bucket"));
        let bounds = samples(self.after, &name).filter_map(|(labels, _)| {
            let (bound, _) = labels.split_once("le=\"")?.1.split_once('"')?;
            let holds = self.increase("bucket", &format!("le=\"{bound}\"")) >= wanted;
            bound.parse::<f64>().ok().filter(|bound| holds && bound.is_finite())
        });
        bounds.min_by(f64::total_cmp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(fast: u64, all: u64, sum: f64) -> String {
        format!(
            "{STAGE_METRIC}_bucket{{stage=\"learn\",le=\"0.002\"}} {fast}\n\
             {STAGE_METRIC}_bucket{{stage=\"learn\",le=\"0.025\"}} {all}\n\
             {STAGE_METRIC}_bucket{{stage=\"learn\",le=\"+Inf\"}} {all}\n\
             {STAGE_METRIC}_sum{{stage=\"learn\"}} {sum}\n\
             {STAGE_METRIC}_count{{stage=\"learn\"}} {all}\n"
        )
    }

    #[test]
    fn only_samples_between_the_scrapes_count_and_a_missing_stage_has_no_value() {
        let figures = figures(&scrape(9000, 9000, 1.0), &scrape(9090, 9100, 1.5));
        let value = |id: &str| figures.iter().find(|figure| figure.id == id).unwrap().measured;
        assert_eq!(value("learn_mean"), Some([5.0; 3]));
        assert_eq!(value("learn_p99"), Some([25.0; 3]));
        assert_eq!((value("queue_mean"), value("queue_p99")), (None, None));
    }
}
