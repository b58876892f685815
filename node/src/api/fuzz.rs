//! Fuzz targets for what the API parses itself: queries, the headers that it checks, and bodies.

use super::bodies::{self, JoinBody, TxnBody};
use super::guard;
use super::query::Query;
use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

const REFUSED: DecodeError = DecodeError { expected: "a valid API request", offset: 0 };

const TXN: &str = r#"{"conditions": [{"key": "a", "op": "exists"},
    {"key": {"base64": "/wA="}, "op": "less_equal", "value": "\u00e9\n"}],
    "if_then": [{"op": "set", "key": "a", "value": "1"}],
    "else_then": [{"op": "delete", "key": "a"}], "return_previous": true}"#;
const JOIN: &str = r#"{"node_id": 4, "endpoint": "127.0.0.1:7004", "wait_ms": 10}"#;

fn body<T>(name: &'static str, sample: &str) -> Target
where
    T: DeserializeOwned + Serialize + PartialEq + 'static,
{
    let read = |bytes: &[u8]| bodies::parse::<T>(bytes).map_err(|_| REFUSED);
    let written = |body: &T| Bytes::from(serde_json::to_vec(body).expect("a body is JSON"));
    let sample = read(sample.as_bytes()).expect("the samples are valid");
    Target::new(name, vec![sample], move |bytes| read(bytes), written)
}

fn query() -> Target {
    let read = |bytes: &[u8]| Query::parse(bytes, &["key", "namespace"]).map_err(|_| REFUSED);
    let written = |query: &Query| {
        let pair = |(name, value): (&&str, &Bytes)| {
            format!("{name}={}", percent_encode(value, NON_ALPHANUMERIC))
        };
        Bytes::from(query.0.iter().map(pair).collect::<Vec<_>>().join("&"))
    };
    let sample = read(b"key=a+b%00%ff&namespace=1").expect("the sample is valid");
    Target::new("API query", vec![sample], move |bytes| read(bytes), written)
}

/// Accepts a value that is valid as a host or as a login.
fn header(bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let value = HeaderValue::from_bytes(bytes).map_err(|_| REFUSED)?;
    let names = [header::HOST, header::AUTHORIZATION];
    let headers: HeaderMap = names.into_iter().map(|name| (name, value.clone())).collect();
    let is_host = guard::check_sender(&headers, &[], false).is_ok();
    (guard::credentials(&headers).is_ok() || is_host).then(|| bytes.clone()).ok_or(REFUSED)
}

/// All targets of the API.
pub fn targets() -> Vec<Target> {
    let headers = ["[::1]:80", "127.0.0.1:80", "Basic YXBwOmFiYw=="].map(Bytes::from).into();
    vec![
        query(),
        Target::of_bytes("API header", headers, header),
        body::<TxnBody>("API transaction", TXN),
        body::<JoinBody>("API join", JOIN),
    ]
}

#[cfg(test)]
mod tests {
    #[test]
    fn mutated_requests_are_refused_or_read_consistently() {
        let run = flotilla_base::fuzz::Fuzzer::new(super::targets())
            .and_then(|fuzzer| fuzzer.run(1, 0..20_000));
        assert_eq!(run.err(), None);
    }
}
