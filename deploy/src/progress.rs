//! Progress of a long command, on standard error: a bar on a terminal, plain lines elsewhere.

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// The shortest time between two plain lines.
const LINE_INTERVAL: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(200);

/// The progress of one phase. Dropping it removes the bar.
pub struct Progress {
    label: String,
    unit: &'static str,
    bar: Option<ProgressBar>,
    last_line: Mutex<Option<(Instant, String)>>,
}

impl Progress {
    /// Starts a phase such as `("copying", "keys")`.
    pub fn start(label: impl Into<String>, unit: &'static str) -> Progress {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::no_length();
            let style = ProgressStyle::with_template("{spinner} {bar:24} {elapsed:>3} {wide_msg}");
            bar.set_style(style.expect("the template is valid"));
            bar.enable_steady_tick(TICK);
            bar
        });
        Progress { label: label.into(), unit, bar, last_line: Mutex::new(None) }
    }

    /// [`Progress::update`] as a function, for the crates below.
    pub fn into_callback(self) -> Box<flotilla_cut_off::Progress> {
        Box::new(move |done, total, detail| self.update(done, total, detail))
    }

    /// Reports the amount done so far. `detail` may be empty.
    pub fn update(&self, done: u64, total: Option<u64>, detail: &str) {
        let line = self.line(done, total, detail);
        if let Some(bar) = &self.bar {
            total.inspect(|&total| bar.set_length(total));
            bar.set_position(done);
            bar.set_message(line);
        } else if self.is_due(&line, Instant::now()) {
            eprintln!("{line}");
        }
    }

    fn line(&self, done: u64, total: Option<u64>, detail: &str) -> String {
        let total = total.map(|total| format!(" of {total}")).unwrap_or_default();
        let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
        format!("{}: {done}{total} {}{detail}", self.label, self.unit)
    }

    fn is_due(&self, line: &str, now: Instant) -> bool {
        let mut last = self.last_line.lock();
        let due = last.as_ref().is_none_or(|(at, text)| now >= *at + LINE_INTERVAL && text != line);
        if due {
            *last = Some((now, line.to_owned()));
        }
        due
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.as_ref().inspect(|bar| bar.finish_and_clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_the_total_and_the_detail_if_there_are_any() {
        let progress = Progress::start("copying", "keys");
        assert_eq!(progress.line(3, None, ""), "copying: 3 keys");
        assert_eq!(progress.line(3, Some(9), "db 0"), "copying: 3 of 9 keys (db 0)");
    }

    #[test]
    fn plain_lines_are_spaced_and_never_repeated() {
        let (progress, start) = (Progress::start("copying", "keys"), Instant::now());
        assert!(progress.is_due("a", start));
        assert!(!progress.is_due("b", start + LINE_INTERVAL / 2));
        assert!(!progress.is_due("a", start + LINE_INTERVAL));
        assert!(progress.is_due("b", start + LINE_INTERVAL));
    }
}
