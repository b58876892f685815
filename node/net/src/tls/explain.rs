//! Names the likely cause of a failed TLS handshake. rustls reports what it saw, such as
//! `BadSignature`, which does not tell an operator what to change.

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use std::io;

const OTHER_CA: &str = "the certificates are not from the same CA: give both sides the same `ca` \
                        file, and certificates issued by it";
const NOT_VALID_NOW: &str = "a certificate has expired or is not valid yet: check both sides with \
                             `flotilla cert show`, and their clocks";
const NOT_TLS: &str = "the other side does not speak TLS: use the address of an `rpc` port here, \
                       not of an `http` or client port";

fn cause(error: &Error) -> Option<&'static str> {
    use AlertDescription as Alert;
    use CertificateError as Certificate;
    match error {
        // Two CAs with the same name show as a bad signature.
        Error::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature)
        | Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => Some(OTHER_CA),
        Error::InvalidCertificate(
            Certificate::Expired
            | Certificate::ExpiredContext { .. }
            | Certificate::NotValidYet
            | Certificate::NotValidYetContext { .. },
        )
        | Error::AlertReceived(Alert::CertificateExpired) => Some(NOT_VALID_NOW),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(NOT_TLS),
        _ => None,
    }
}

/// The error of a handshake over TCP, with its cause in front if that is known.
pub(crate) fn handshake_error(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()).and_then(cause) {
        Some(cause) => io::Error::new(error.kind(), format!("{cause} ({error})")),
        None => error,
    }
}

/// The cause of a QUIC handshake that either side ended with this TLS alert, if it is known.
pub fn alert_cause(alert: u8) -> Option<&'static str> {
    cause(&Error::AlertReceived(AlertDescription::from(alert)))
}

/// Why a process's own certificate does not verify against its own CA file.
pub(super) fn own_certificate(error: &Error) -> String {
    match cause(error) {
        Some(OTHER_CA) => format!("it was not issued by the CA in the `ca` file ({error})"),
        _ => error.to_string(),
    }
}
