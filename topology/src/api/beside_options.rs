//! The JSON of a namespace has the options of format level 5 beside `options`, not inside. Peers
//! and tools of earlier releases ignore an unknown field of a namespace, but refuse an unknown
//! option.

use crate::policy::{NamespaceOptions, SizeLimit, Split};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
struct Fields {
    #[serde(default, skip_serializing_if = "NamespaceOptions::is_default")]
    options: NamespaceOptions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size_limit: Option<SizeLimit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    split: Option<Split>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    from_peers: bool,
}

pub fn serialize<S: Serializer>(all: &NamespaceOptions, out: S) -> Result<S::Ok, S::Error> {
    let NamespaceOptions { size_limit, split, from_peers, .. } = *all;
    Fields { options: all.of_level_two(), size_limit, split, from_peers }.serialize(out)
}

pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<NamespaceOptions, D::Error> {
    let Fields { options, size_limit, split, from_peers } = Fields::deserialize(input)?;
    Ok(NamespaceOptions { size_limit, split, from_peers, ..options })
}

impl NamespaceOptions {
    /// The options that every release since format level 2 can read.
    #[must_use]
    pub fn of_level_two(self) -> Self {
        Self { size_limit: None, split: None, from_peers: false, ..self }
    }
}
