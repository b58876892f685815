//! Reports the expiry of this process's certificate, as a metric, as a log warning and to PD.
//!
//! Open connections outlive a certificate, so nothing fails on the day it expires; but after the
//! next network fault, all processes fail to reconnect at once.

use flotilla_base::clock;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The log warns when a certificate expires in fewer days than this.
const WARN_DAYS: i64 = 30;

const DAY_S: i64 = 24 * 3600;

/// For each certificate file in use: its expiry in Unix seconds, and the number of internal
/// authorities that are trusted with it.
static IN_USE: Mutex<BTreeMap<PathBuf, (i64, usize)>> = Mutex::new(BTreeMap::new());

fn expiries<'a>(chain: &'a [CertificateDer<'_>]) -> impl Iterator<Item = i64> + 'a {
    chain.iter().filter_map(|der| {
        let (_, cert) = X509Certificate::from_der(der).ok()?;
        Some(cert.validity().not_after.timestamp())
    })
}

fn now_s() -> i64 {
    i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX)
}

/// Records the chain that is now in use from `file`: it is valid as long as all of it is.
pub(super) fn note(file: &Path, chain: &[CertificateDer<'_>], authorities: usize) {
    let until = expiries(chain).min().unwrap_or(i64::MAX);
    let mut in_use = IN_USE.lock();
    // The client ports may share the file of the internal one.
    let known = in_use.get(file).map_or(0, |(_, known)| *known);
    in_use.insert(file.to_owned(), (until, if authorities == 0 { known } else { authorities }));
    drop(in_use);
    warn();
}

/// Brings the metrics up to date.
pub(crate) fn update_metrics() {
    if let Some(seconds) = seconds_left() {
        metrics::gauge!("flotilla_certificate_seconds_left").set(seconds as f64);
        let authorities = IN_USE.lock().values().map(|(_, count)| *count).max().unwrap_or(0);
        metrics::gauge!("flotilla_certificate_authorities").set(authorities as f64);
    }
}

/// A warning if a certificate in this PEM file expires soon, or has expired.
pub fn file_warning(file: &Path) -> Option<String> {
    let chain = super::chain(&super::read(file).ok()?, "").ok()?;
    let (days, file) = ((expiries(&chain).min()? - now_s()).div_euclid(DAY_S), file.display());
    match days {
        WARN_DAYS.. => None,
        0.. => Some(format!("a certificate in {file} expires in {days} days")),
        _ => Some(format!("a certificate in {file} has expired")),
    }
}

/// Logs a warning if a certificate in use expires soon, or has expired.
pub(crate) fn warn() {
    if let Some(line) = seconds_left().and_then(warning) {
        tracing::warn!("{line}");
    }
}

/// Time until this process's certificate expires; `None` if it has none.
pub fn seconds_left() -> Option<i64> {
    IN_USE.lock().values().map(|(until, _)| until - now_s()).min()
}

fn warning(seconds: i64) -> Option<String> {
    let days = seconds.div_euclid(DAY_S);
    let what_to_do = "issue a new one with `flotilla cert issue` and replace the file";
    match days {
        WARN_DAYS.. => None,
        0.. => Some(format!("the certificate expires in {days} days: {what_to_do}")),
        _ => Some(format!(
            "the certificate has expired, so new connections are rejected: {what_to_do}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_warns_from_a_month_before() {
        assert_eq!(warning(WARN_DAYS * DAY_S), None);
        let soon = warning(WARN_DAYS * DAY_S - 1).unwrap();
        assert!(soon.contains("in 29 days") && soon.contains("flotilla cert issue"), "{soon}");
        assert!(warning(-1).unwrap().contains("has expired"));
    }
}
