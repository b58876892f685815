//! The duration flags of `backup`, `export` and `clean`, in which `M` means months.

use flotilla_topology::duration::Period;
use std::time::Duration;

/// Parses a flag's value, and warns if it could be mistaken for minutes.
pub fn parse_period(text: &str) -> Result<Duration, String> {
    let period: Period = text.parse().map_err(|_| {
        format!("`{text}` is not a duration: write it as in 30s, 10min, 12h, 30d or 6months")
    })?;
    if let Some(warning) = period.warning {
        eprintln!("warning: {warning}");
    }
    Ok(period.duration)
}
