//! A TOML file on its way into a configuration type.
//!
//! Errors name the line and the key. They never quote the line, which may hold a password.

use super::{ConfigError, hide_credentials, read_text};
use flotilla_topology::lenient::syntax_hint;
use flotilla_topology::units::parse_percent;
use serde::de::DeserializeOwned;
use std::ops::Range;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};

/// The key for log levels. It is in every server's file but belongs to the process, so the
/// configuration types do not have it.
const LOG: &str = "log";

/// The text of a configuration file.
pub struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    /// Reads a file.
    pub fn read(path: &Path) -> Result<Source, ConfigError> {
        Ok(Source { path: path.to_owned(), text: read_text(path)? })
    }

    /// Parses the whole file.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        self.parse_without(&[])
    }

    /// Parses a server's file, apart from its log levels.
    pub fn parse_server<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        self.parse_server_without(&[])
    }

    /// As [`Source::parse_server`], also apart from top-level `keys` that the caller reads itself.
    pub fn parse_server_without<T: DeserializeOwned>(
        &self,
        keys: &[&str],
    ) -> Result<T, ConfigError> {
        self.log_levels()?;
        self.parse_without(&[keys, &[LOG]].concat())
    }

    /// The log levels in a server's file.
    pub fn log_levels(&self) -> Result<Option<String>, ConfigError> {
        let not_text = |at| self.error(at, "expected a string such as \"info\"");
        self.string(LOG)?.map(|(text, span)| text.ok_or_else(|| not_text(span.start))).transpose()
    }

    /// If the size at the dotted `key` is a percentage, replaces it with that share of `whole`.
    pub fn resolve_percent(
        &mut self,
        key: &str,
        whole: impl FnOnce() -> Result<u64, String>,
    ) -> Result<(), ConfigError> {
        let Some((Some(text), span)) = self.string(key)? else { return Ok(()) };
        if !text.trim_end().ends_with('%') {
            return Ok(());
        }
        let failed = |message: String| self.error(span.start, &message);
        let percent = parse_percent(&text).map_err(|error| failed(error.to_string()))?;
        let bytes = (whole().map_err(failed)? as f64 * percent / 100.0) as u64;
        self.text.replace_range(span, &bytes.to_string());
        Ok(())
    }

    /// Where the value of a dotted key is, and the value if it is a string.
    fn string(&self, key: &str) -> Result<Option<Found>, ConfigError> {
        let document = DeTable::parse(&self.text).map_err(|error| self.explain(&error))?;
        let (mut table, mut found) = (Some(document.get_ref()), None);
        for part in key.split('.') {
            found = table.and_then(|table| table.get(part));
            table = found.and_then(|value| value.get_ref().as_table());
        }
        Ok(found.map(|value| (value.get_ref().as_str().map(str::to_owned), value.span())))
    }

    fn parse_without<T: DeserializeOwned>(&self, keys: &[&str]) -> Result<T, ConfigError> {
        let mut document = DeTable::parse(&self.text).map_err(|error| self.explain(&error))?;
        for key in keys {
            document.get_mut().remove(*key);
        }
        let top_level: Vec<_> = document.get_ref().keys().map(|key| key.span()).collect();
        T::deserialize(toml::Deserializer::from(document)).map_err(|error| {
            // Serde's list of the expected keys lacks those that were removed.
            match error.span().filter(|span| top_level.contains(span)) {
                Some(span) if error.message().starts_with("unknown field") => {
                    let more: String = keys.iter().map(|key| format!(", `{key}`")).collect();
                    self.error(span.start, &format!("{}{more}", error.message()))
                }
                _ => self.explain(&error),
            }
        })
    }

    fn explain(&self, error: &toml::de::Error) -> ConfigError {
        let at = error.span().map_or(0, |span| span.start);
        // A key that is missing at the top level has no line.
        if at == 0 && error.message().starts_with("missing field") {
            let message = error.message().to_owned();
            return ConfigError::Parse { path: self.path.clone(), message };
        }
        self.error(at, error.message())
    }

    fn error(&self, at: usize, message: &str) -> ConfigError {
        let before = &self.text[..self.text.floor_char_boundary(at)];
        let number = before.split('\n').count();
        let mut message = hide_credentials(&message.split('\n').collect::<Vec<_>>().join(" "));
        let key = match DeTable::parse(&self.text) {
            Ok(document) => key_at(document.get_ref(), at),
            Err(_) => {
                message += syntax_hint(self.text.split('\n').nth(number - 1).unwrap_or_default());
                None
            }
        };
        let key = key.map(|key| format!(", key `{}`", key.escape_debug())).unwrap_or_default();
        let message = format!("line {number}{key}: {message}");
        ConfigError::Parse { path: self.path.clone(), message }
    }
}

type Found = (Option<String>, Range<usize>);

/// The dotted key of the innermost value at a byte position.
fn key_at(table: &DeTable<'_>, at: usize) -> Option<String> {
    table.iter().find_map(|(key, value)| {
        let inner = match value.get_ref() {
            DeValue::Table(table) => key_at(table, at),
            _ => None,
        };
        let key = key.get_ref();
        match inner {
            Some(inner) => Some(format!("{key}.{inner}")),
            None => value.span().contains(&at).then(|| key.to_string()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::lenient;

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Sample {
        #[serde(deserialize_with = "lenient::secret")]
        password: Option<String>,
        #[serde(deserialize_with = "lenient::size")]
        size: u64,
        inner: Option<Box<Sample>>,
    }

    fn source(text: &str) -> Source {
        Source { path: "a.toml".into(), text: text.into() }
    }

    fn error(text: &str) -> String {
        source(text).parse_server::<Sample>().unwrap_err().to_string()
    }

    #[test]
    fn an_error_names_the_line_and_the_key() {
        let text = error("log = 'debug'\n[inner]\nsize = 'big'");
        assert!(
            text.starts_with("a.toml: line 3, key `inner.size`: `big` is not a size"),
            "{text}"
        );
        assert!(error("\nsize = 4GiB").contains("line 2: "));
        assert!(error("size = 4GiB").contains("put text in quotes"));
        assert!(error("size = “4GiB”").contains("plain quotes"));
        assert!(error("log = 5").contains("key `log`"));
    }

    #[test]
    fn no_error_quotes_a_password() {
        for text in [
            "password = 987654",
            "password = 98765498765498765498765498765",
            "password = a987654",
            "password = \"987654",
            "password = \"98\\7654\"",
            "password = ['987654']",
            "password 987654",
            "pasword = '987654'",
            "password = '987654'\npassword = '987654'",
            "inner = { password = '987654', size = 'big' }",
            "inner = 'redis://user:987654@host'",
        ] {
            let error = error(text);
            assert!(!error.contains("7654"), "{text}: {error}");
        }
    }

    #[test]
    fn a_percentage_becomes_its_share() {
        let mut file = source("size = '5kb'\ninner = { size = ' 12.5 %' }");
        file.resolve_percent("size", || unreachable!()).unwrap();
        file.resolve_percent("inner.size", || Ok(800)).unwrap();
        file.resolve_percent("size.inner", || unreachable!()).unwrap();
        let read: Sample = file.parse().unwrap();
        assert_eq!((read.size, read.inner.unwrap().size), (5 << 10, 100));
        assert!(source("size = '101%'").resolve_percent("size", || Ok(1)).is_err());
    }
}
