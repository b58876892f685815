//! Keys and values in JSON: a string if the bytes are UTF-8, and otherwise `{"base64": "..."}`.
//!
//! The two forms have different JSON types, so a client that knows only strings fails on binary
//! data instead of taking its encoding for the data.

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserializer, MapAccess, Visitor};
use serde::ser::{SerializeMap, Serializer};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Data(pub(super) Bytes);

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if let Ok(text) = std::str::from_utf8(&self.0) {
            return out.serialize_str(text);
        }
        let mut object = out.serialize_map(Some(1))?;
        let encoded = Base64Display::new(&self.0, &STANDARD);
        object.serialize_entry("base64", &format_args!("{encoded}"))?;
        object.end()
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Data, D::Error> {
        input.deserialize_any(DataVisitor)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Base64Form {
    base64: String,
}

struct DataVisitor;

impl<'de> Visitor<'de> for DataVisitor {
    type Value = Data;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(r#"a string or {"base64": "..."}"#)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Data, E> {
        Ok(Data(Bytes::copy_from_slice(text.as_bytes())))
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Data, A::Error> {
        let form = Base64Form::deserialize(MapAccessDeserializer::new(object))?;
        let invalid = |error| de::Error::custom(format_args!("invalid base64 ({error})"));
        STANDARD.decode(form.base64).map(|bytes| Data(bytes.into())).map_err(invalid)
    }
}
