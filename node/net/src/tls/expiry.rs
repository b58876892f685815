//! Reports the expiry of this process's certificate, as a metric, as a log warning and to PD.
//!
//! The certificate is read once, at startup. Open connections outlive it, so nothing fails on the
//! day it expires; but after the next network fault, all processes fail to reconnect at once.

use flotilla_base::clock;
use rustls::pki_types::CertificateDer;
use std::sync::atomic::{AtomicI64, Ordering};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The log warns from so many days before on.
const WARN_DAYS: i64 = 30;

const DAY_S: i64 = 24 * 3600;

/// The earliest end of all certificates that this process has read, in seconds of the epoch.
static UNTIL_S: AtomicI64 = AtomicI64::new(i64::MAX);

/// Takes note of a chain that was read: it holds as long as all of it does. Warns at once.
pub(super) fn note(chain: &[CertificateDer<'_>]) {
    let until = chain.iter().filter_map(|der| {
        let (_, cert) = X509Certificate::from_der(der).ok()?;
        Some(cert.validity().not_after.timestamp())
    });
    UNTIL_S.fetch_min(until.min().unwrap_or(i64::MAX), Ordering::Relaxed);
    warn();
}

/// Brings the metric up to date.
pub(crate) fn tell() {
    if let Some(seconds) = seconds_left() {
        metrics::gauge!("flotilla_certificate_seconds_left").set(seconds as f64);
    }
}

/// Warns in the log when it is time.
pub(crate) fn warn() {
    if let Some(line) = seconds_left().and_then(warning) {
        tracing::warn!("{line}");
    }
}

/// Time until this process's certificate expires; `None` if it has none.
pub fn seconds_left() -> Option<i64> {
    let until = UNTIL_S.load(Ordering::Relaxed);
    let now = i64::try_from(clock::wall_ms() / 1000).ok()?;
    (until != i64::MAX).then(|| until - now)
}

fn warning(seconds: i64) -> Option<String> {
    let days = seconds.div_euclid(DAY_S);
    let what_to_do = "issue a new one with `flotilla cert issue` and restart this process with it";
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
