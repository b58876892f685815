//! Reads a password from a file or an environment variable, so that it need not be in a
//! configuration file or on a command line.

use std::io::Read;
use std::path::Path;

/// A client that has not authenticated cannot send a longer argument.
const PASSWORD_BYTES_MAX: usize = 16 * 1024;

/// The contents of a file, without one final line ending. The error never quotes them.
pub fn password_from_file(path: &Path) -> Result<String, String> {
    let source = format!("the password file {}", path.display());
    let mut text = String::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(PASSWORD_BYTES_MAX as u64 + 3).read_to_string(&mut text))
        .map_err(|error| format!("cannot read {source}: {error}"))?;
    let line = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(&text);
    checked(line, &source)
}

/// The value of an environment variable. The error never quotes it.
pub fn password_from_environment(variable: &str) -> Result<String, String> {
    let source = format!("the environment variable {variable:?}");
    let value = std::env::var_os(variable).ok_or_else(|| format!("{source} is not set"))?;
    checked(value.to_str().ok_or_else(|| format!("{source} is not valid UTF-8"))?, &source)
}

/// An empty source is usually a secret that was not mounted, and must not open the node.
fn checked(password: &str, source: &str) -> Result<String, String> {
    match password.len() {
        0 => Err(format!("{source} is empty")),
        _ if password.contains('\n') => Err(format!("{source} has more than one line")),
        1..=PASSWORD_BYTES_MAX => Ok(password.to_owned()),
        _ => Err(format!("{source} is longer than {PASSWORD_BYTES_MAX} bytes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_file_holds_one_line_that_errors_never_quote() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("password");
        assert!(password_from_file(&path).unwrap_err().contains("cannot read"));
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            password_from_file(&path)
        };
        for text in [" s3cret", " s3cret\n", " s3cret\r\n"] {
            assert_eq!(read(text).unwrap(), " s3cret");
        }
        let long = "s3cret".repeat(3000);
        for (text, cause) in [("\n", "empty"), ("s3cret\nx", "one line"), (&long, "longer")] {
            let error = read(text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
        }
        assert!(password_from_environment("FLOTILLA_UNSET").unwrap_err().contains("not set"));
    }
}
