//! Checks a request's headers: keeps web pages out, and reads the login.
//!
//! A page in the operator's browser can reach a loopback port in two ways:
//! * By a cross-site form, `fetch` or element. The browser then adds `Origin` or `Sec-Fetch-Site`,
//!   and sends a JSON content type only after a CORS preflight, which is refused.
//! * By DNS rebinding, which makes its own name resolve to this machine. That name is then in
//!   `Host`. Over TLS the browser refuses the certificate instead.

use super::failure::Failure;
use crate::kv::Reason;
use crate::server::direct::Credentials;
use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flotilla_net::hosts::is_allowed;

/// Refuses a request that a web page may have caused. `hosts` are the allowed names.
pub(super) fn check_sender(
    headers: &HeaderMap,
    hosts: &[String],
    encrypted: bool,
) -> Result<(), Failure> {
    // `none` marks an address that the user typed.
    let is_from_page = headers.get_all("sec-fetch-site").iter().any(|site| site != "none");
    if is_from_page || headers.contains_key(header::ORIGIN) {
        let message = "requests of web pages are refused: this one has an Origin or \
                       Sec-Fetch-Site header";
        return Err(Failure::because(Reason::Forbidden, message));
    }
    let mut given = headers.get_all(header::HOST).iter().map(|host| host.to_str().unwrap_or("?"));
    match given.find(|host| !encrypted && !is_allowed(host, hosts)) {
        None => Ok(()),
        Some(host) => Err(Failure::because(
            Reason::Forbidden,
            &format!(
                "the host `{host:.260}` is refused, to prevent DNS rebinding: use an IP address, \
                 localhost or TLS, or add the name to api.hosts"
            ),
        )),
    }
}

/// Refuses a body that is not declared as JSON.
pub(super) fn check_content_type(headers: &HeaderMap) -> Result<(), Failure> {
    let given = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = given.and_then(|value| value.split(';').next()).unwrap_or_default();
    if media_type.trim().eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    let message = "send the body with the header `Content-Type: application/json`";
    Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", message))
}

/// The login of HTTP basic authentication. An empty user name means `default`.
pub(super) fn credentials(headers: &HeaderMap) -> Result<Credentials, Failure> {
    let Some(given) = headers.get(header::AUTHORIZATION) else { return Ok(Credentials::Anonymous) };
    let parsed = given.to_str().ok().and_then(|value| {
        let (_, encoded) =
            value.split_once(' ').filter(|(it, _)| it.eq_ignore_ascii_case("basic"))?;
        let both = Bytes::from(STANDARD.decode(encoded.trim()).ok()?);
        let colon = both.iter().position(|byte| *byte == b':')?;
        let user = if colon == 0 { Bytes::from_static(b"default") } else { both.slice(..colon) };
        Some(Credentials::Password { user, password: both.slice(colon + 1..) })
    });
    let message = "the Authorization header must be `Basic`, with user:password in base64";
    parsed.ok_or_else(|| Failure::because(Reason::Unauthenticated, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_configured_names_are_hosts() {
        let hosts = ["db.example".to_owned()];
        for host in ["127.0.0.1:80", "10.1.2.3", "[::1]:80", "[::1]", "LocalHost:1", "DB.example:1"]
        {
            assert!(is_allowed(host, &hosts), "{host}");
        }
        for host in ["", "a.example", "localhost.a.example", "127.0.0.1.a.example:80", "[a]:80"] {
            assert!(!is_allowed(host, &hosts), "{host}");
            assert!(is_allowed(host, &["*".to_owned()]), "{host}");
        }
    }
}
