//! Paths in configuration files and flags. A relative one starts at the working directory.

use flotilla_topology::lenient;
use serde::Deserializer;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory. Release 0.1.0 created a directory named `~`
/// instead, so where that exists the path stays as it is.
pub fn expand_home(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !Path::new("~").is_dir() => home.join(rest),
        _ => path,
    }
}

/// The path as the operator should see it. It need not exist.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Reads a path with [`expand_home`], for `#[serde(deserialize_with = "...")]`.
pub fn path<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    lenient::rewritten(from, |value| match value.as_str() {
        Some(text) => {
            let path = expand_home(text.into());
            path.to_str().map(Into::into).ok_or("the home directory is not valid UTF-8".to_owned())
        }
        None => Err(format!("expected a path, found a value of type {}", value.type_str())),
    })
}
