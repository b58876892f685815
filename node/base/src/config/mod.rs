//! Reads TOML configuration files, with errors that name the file and the line. The readers for
//! single values are in [`flotilla_topology::lenient`].

mod fields;
#[cfg(feature = "lab")]
pub mod fuzz;
mod password;
mod paths;
mod source;
mod text;

pub use fields::field_names;
pub use password::{
    BYTE_ORDER_MARK, binary_password, hide_credentials, login_password, password_from_environment,
    password_from_file, placeholder_warning,
};
pub use paths::{absolute, expand_home, path};
pub use source::Source;
pub use text::read_text;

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
    #[error("{}", hide_credentials(&.0.join("\n")))]
    Invalid(Vec<String>),
}

/// Reads a TOML file into a configuration type, with errors that name the file and the line.
pub fn read_toml<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T, ConfigError> {
    Source::read(path)?.parse()
}
