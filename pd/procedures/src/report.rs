//! What a procedure reports. The fields are those of `--json`.

pub use flotilla_cut_off::Acknowledged;
use flotilla_cut_off::{Progress, Saved};
use serde::Serialize;

/// Shows the steps of a procedure: on a terminal, or in a server's log.
pub trait Output {
    /// Shows one line.
    fn line(&self, line: &str);

    /// Shows what a procedure waits for. A terminal adds the seconds that have passed and may pass.
    fn waiting(&self, why: &str, _seconds: [u64; 2]) {
        self.line(&format!("waiting: {why}"));
    }

    /// Starts a phase, which ends when the result is dropped.
    fn progress(&self, _label: &str, _unit: &'static str) -> Box<Progress> {
        Box::new(|_, _, _| ())
    }
}

impl<F: Fn(&str)> Output for F {
    fn line(&self, line: &str) {
        self(line);
    }
}

/// What a procedure did, or would do.
#[derive(Default, Serialize)]
pub struct Report {
    #[serde(skip)]
    output: Option<Box<dyn Output>>,
    /// Whether anything was changed.
    pub changed: bool,
    /// Nothing may be changed.
    pub dry_run: bool,
    /// The procedure also sets a failover policy, so it may change something where no home moves.
    #[serde(skip)]
    pub sets_policy: bool,
    /// The homes that were moved, or were in place already.
    pub(crate) namespaces: Vec<Moved>,
    /// The clusters that a failover fenced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) fenced: Vec<String>,
    /// The earliest safe time of a failover's namespaces, unless one is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) safe_time_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) safe_time: Option<String>,
    /// The files to which a failback saved the writes that were cut off.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub saved: Vec<Saved>,
    /// What was printed on the way.
    steps: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Moved {
    pub(crate) namespace: String,
    /// The home before, if the namespace had one.
    pub(crate) from: Option<String>,
    pub(crate) to: String,
    pub(crate) epoch: u64,
}

impl Report {
    /// An empty report.
    pub fn new(output: impl Output + 'static, dry_run: bool) -> Report {
        Report { output: Some(Box::new(output)), dry_run, ..Report::default() }
    }

    /// Shows a step at once, since the next one may take long or fail.
    pub fn say(&mut self, line: impl Into<String>) {
        let line = line.into();
        self.print(&line);
        self.steps.push(line);
    }

    /// Shows a line that is no step.
    pub fn print(&self, line: &str) {
        self.output.iter().for_each(|output| output.line(line));
    }

    pub(crate) fn waiting(&self, why: &str, seconds: [u64; 2]) {
        self.output.iter().for_each(|output| output.waiting(why, seconds));
    }

    pub(crate) fn progress(&self, label: &str, unit: &'static str) -> Box<Progress> {
        self.output.as_deref().unwrap_or(&|_: &str| ()).progress(label, unit)
    }
}

/// Seconds for people where only their order matters: `3 s`, `12 min`, `5 h`, `9 days`.
pub fn long(seconds: f64) -> String {
    match seconds {
        s if s < 120.0 => format!("{s:.0} s"),
        s if s < 7_200.0 => format!("{:.0} min", s / 60.0),
        s if s < 172_800.0 => format!("{:.0} h", s / 3_600.0),
        s => format!("{:.0} days", s / 86_400.0),
    }
}
