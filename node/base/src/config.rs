//! Reads TOML configuration files, with errors that name the file and the line.

use std::path::{Path, PathBuf};

/// A configuration is unusable. The message has one line for each problem.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// Path of the configuration file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file is not valid TOML, or has an unknown key or a wrong type.
    #[error("{path}: {message}")]
    Parse {
        /// Path of the configuration file.
        path: PathBuf,
        /// The parser's message, with the position of the error.
        message: String,
    },
    /// The file is well formed, but its values are out of range or contradict each other.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
}

/// Reads a TOML file into a configuration type, with errors that name the file and the line.
pub fn read_toml<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T, ConfigError> {
    let text = std::fs::read_to_string(path)
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    toml::from_str(&text).map_err(|error| ConfigError::Parse {
        path: path.to_owned(),
        message: error.to_string().trim_end().to_owned(),
    })
}
