//! The description of every metric. These tables provide the HELP texts, and generate the tables of
//! `docs/reference/metrics.md`. A project test checks that the page lists every metric.

mod common;
mod node;
mod pd;
mod syncer;
mod witness;

/// A heading of the page, and the metrics below it.
type Table = (&'static str, &'static [Metric]);

#[derive(Debug, Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

/// `labels` and `meaning` are Markdown, with links relative to the page.
struct Metric {
    name: &'static str,
    kind: Kind,
    #[cfg_attr(not(test), expect(dead_code, reason = "only the page shows the labels"))]
    labels: &'static str,
    meaning: &'static str,
}

const fn counter(name: &'static str, labels: &'static str, meaning: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, labels, meaning }
}

const fn gauge(name: &'static str, labels: &'static str, meaning: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, labels, meaning }
}

const fn histogram(name: &'static str, labels: &'static str, meaning: &'static str) -> Metric {
    Metric { name, kind: Kind::Histogram, labels, meaning }
}

const fn summary(name: &'static str, labels: &'static str, meaning: &'static str) -> Metric {
    Metric { name, kind: Kind::Summary, labels, meaning }
}

/// All tables, in the order of the page.
fn tables() -> impl Iterator<Item = Table> {
    [node::TABLES, syncer::TABLES, pd::TABLES, witness::TABLES, common::TABLES]
        .into_iter()
        .flatten()
        .copied()
}

/// Starts collecting metrics, each with its description.
pub fn install() {
    flotilla_net::http::install_metrics();
    for metric in tables().flat_map(|(_, metrics)| metrics) {
        let (name, help) = (metric.name, plain(metric.meaning));
        match metric.kind {
            Kind::Counter => metrics::describe_counter!(name, help),
            Kind::Gauge => metrics::describe_gauge!(name, help),
            Kind::Histogram | Kind::Summary => metrics::describe_histogram!(name, help),
        }
    }
}

/// Markdown without its links and code marks.
fn plain(markdown: &str) -> String {
    let mut parts = markdown.split("](");
    let first = parts.next().unwrap_or_default();
    let after_links = parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest));
    [first].into_iter().chain(after_links).collect::<String>().replace(['[', '`'], "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_base::manual::{assert_current, table};
    use std::collections::BTreeSet;

    fn row(Metric { name, kind, labels, meaning }: &Metric) -> [String; 4] {
        let kind = format!("{kind:?}").to_lowercase();
        [format!("`{name}`"), kind, labels.to_string(), meaning.to_string()]
    }

    #[test]
    fn the_manual_shows_these_metrics() {
        let mut tables = tables();
        assert_current("reference/metrics.md", |block| {
            let (title, metrics) = tables.next().expect("the code has every table of the page");
            assert_eq!(title, block);
            table(["Metric", "Type", "Labels", "Meaning"], metrics.iter().map(row))
        });
        assert_eq!(tables.next().map(|(title, _)| title), None, "the page lacks a table");
    }

    #[test]
    fn a_meaning_becomes_plain_text() {
        assert_eq!(plain("The [lag](x.md#y) (if any) of `b`."), "The lag (if any) of b.");
    }

    #[test]
    fn every_metric_is_listed_once_with_a_sentence() {
        let mut names = BTreeSet::new();
        for metric in tables().flat_map(|(_, metrics)| metrics) {
            assert!(names.insert(metric.name) && metric.meaning.ends_with('.'), "{}", metric.name);
        }
    }
}
