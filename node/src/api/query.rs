//! The query of a URL. Values are bytes, so percent-encoding can express any key.

use super::failure::Failure;
use bytes::Bytes;
use percent_encoding::percent_decode;
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Query(pub(super) BTreeMap<&'static str, Bytes>);

impl Query {
    /// Reads a query that may have each of the `known` parameters once. Others are refused, because
    /// a misspelt `namespace` would send a write elsewhere.
    pub(super) fn parse(text: &[u8], known: &[&'static str]) -> Result<Query, Failure> {
        let mut query = Query::default();
        for pair in text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
            let mut parts = pair.splitn(2, |byte| *byte == b'=');
            let given = decode(parts.next().unwrap_or_default())?;
            let Some(name) = known.iter().find(|name| name.as_bytes() == given) else {
                let takes = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                let given = given[..given.len().min(64)].escape_ascii();
                let message =
                    format!("unknown query parameter `{given}`; this path takes: {takes}");
                return Err(Failure::invalid(&message));
            };
            let Some(value) = parts.next() else {
                return Err(Failure::invalid(&format!("the query parameter `{name}` lacks `=`")));
            };
            if query.0.insert(name, decode(value)?).is_some() {
                return Err(Failure::invalid(&format!("the query has `{name}` twice")));
            }
        }
        Ok(query)
    }

    pub(super) fn optional(&self, name: &str) -> Option<Bytes> {
        self.0.get(name).cloned()
    }

    pub(super) fn required(&self, name: &str) -> Result<Bytes, Failure> {
        let missing = || Failure::invalid(&format!("the query parameter `{name}` is missing"));
        self.optional(name).ok_or_else(missing)
    }
}

/// Decodes as an HTML form does, where `+` is a space, but refuses a stray `%`.
fn decode(text: &[u8]) -> Result<Bytes, Failure> {
    let is_escape = |at: usize| text.get(at + 1..at + 3).is_some_and(is_hex);
    if text.iter().enumerate().any(|(at, byte)| *byte == b'%' && !is_escape(at)) {
        return Err(Failure::invalid("a `%` in the query lacks two hex digits: write it as %25"));
    }
    let spaced: Vec<u8> =
        text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    Ok(percent_decode(&spaced).collect())
}

fn is_hex(digits: &[u8]) -> bool {
    digits.iter().all(u8::is_ascii_hexdigit)
}
