//! The duration flags of `backup`, `export` and `clean`, in which `M` means months.

use flotilla_topology::duration::{DurationError, Period};
use std::time::Duration;

/// Parses a flag's value, and warns if it could be mistaken for minutes.
pub fn parse_period(text: &str) -> Result<Duration, DurationError> {
    let period: Period = text.parse()?;
    if let Some(warning) = period.warning {
        eprintln!("warning: {warning}");
    }
    Ok(period.duration)
}
