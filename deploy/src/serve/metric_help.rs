//! Gives every metric its HELP text. The manual is the only source of these texts, and a test
//! checks that it lists every metric.

const MANUAL: &str = include_str!("../../../docs/reference/metrics.md");

/// Starts collecting metrics, each with its description.
pub fn install() {
    flotilla_net::http::install_metrics();
    for (name, kind, help) in MANUAL.lines().filter_map(row) {
        match kind {
            "counter" => metrics::describe_counter!(name, help),
            "gauge" => metrics::describe_gauge!(name, help),
            _ => metrics::describe_histogram!(name, help),
        }
    }
}

/// The name, type and meaning in a table row of the manual.
fn row(line: &str) -> Option<(&str, &str, String)> {
    let cells: Vec<&str> = line.strip_prefix('|')?.splitn(4, '|').map(str::trim).collect();
    let [name, kind, _labels, meaning] = cells[..] else { return None };
    let name = name.strip_prefix('`')?.strip_suffix('`')?;
    Some((name, kind, plain(meaning.trim_end_matches(['|', ' ']))))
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

    #[test]
    fn a_row_becomes_plain_text() {
        let line = "| `a_total` | counter | `b`: `c` | The [lag](x.md#y) (if any) of `b`. |";
        assert_eq!(row(line), Some(("a_total", "counter", "The lag (if any) of b.".to_owned())));
        assert_eq!(row("| Metric | Type | Labels | Meaning |"), None);
    }

    #[test]
    fn every_metric_of_the_manual_has_a_type_and_a_sentence() {
        for line in MANUAL.lines().filter(|line| line.starts_with("| `")) {
            let (_, kind, help) = row(line).unwrap_or_else(|| panic!("{line}"));
            assert!(["counter", "gauge", "histogram", "summary"].contains(&kind), "{line}");
            assert!(help.ends_with('.'), "{line}");
        }
    }
}
