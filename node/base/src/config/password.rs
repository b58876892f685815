//! Reads a password from a file or an environment variable, so that it need not be in a
//! configuration file or on a command line, and keeps passwords out of messages.

use std::io::Read;
use std::path::Path;

/// A client that has not authenticated cannot send a longer argument.
const PASSWORD_BYTES_MAX: usize = 16 * 1024;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The line endings at the end of a file that are not part of its password.
#[derive(Debug, Clone, Copy)]
pub enum TrimEndings {
    /// Only the last, for a foreign server's password, which may be any bytes.
    Last,
    /// All of them.
    All,
}

/// The contents of a file, without one final line ending. The error never quotes them.
pub fn password_from_file(path: &Path) -> Result<String, String> {
    let source = format!("the password file {}", path.display());
    let bytes = read_file(path, PASSWORD_BYTES_MAX as u64 + 6)?;
    let text = str::from_utf8(&bytes)
        .map_err(|_| format!("cannot read {source}: it is not valid UTF-8"))?;
    let line = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text);
    checked(line, &source)
}

/// The password in a file, for a tool that logs in with it. The server judges it, so it may be
/// empty, binary or of several lines, which [`password_from_file`] refuses.
pub fn login_password(path: &Path, trim: TrimEndings) -> Result<Vec<u8>, String> {
    let mut password = read_file(path, u64::MAX)?;
    match trim {
        TrimEndings::Last => {
            password.pop_if(|last| *last == b'\n');
            password.pop_if(|last| *last == b'\r');
        }
        TrimEndings::All => {
            while let Some(b'\r' | b'\n') = password.last() {
                password.pop();
            }
        }
    }
    Ok(password)
}

/// Reads a password file, and drops the byte order mark that some editors write.
fn read_file(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(bytes_max).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the password file {}: {error}", path.display()))?;
    let mut contents = &bytes[..];
    while let Some(rest) = contents.strip_prefix(BYTE_ORDER_MARK) {
        contents = rest;
    }
    Ok(contents.to_vec())
}

/// The value of an environment variable. The error never quotes it.
pub fn password_from_environment(variable: &str) -> Result<String, String> {
    // Anything but a conventional name may be the password itself, typed in the wrong place.
    let is_name = variable.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
    let source = match is_name {
        true => format!("the environment variable {variable:?}"),
        false => "the environment variable for the password (give its name, without `$`)".into(),
    };
    let value = std::env::var_os(variable).ok_or_else(|| format!("{source} is not set"))?;
    checked(value.to_str().ok_or_else(|| format!("{source} is not valid UTF-8"))?, &source)
}

/// A warning if the password at `key` looks like a reference to a variable, which is not expanded.
pub fn placeholder_warning(key: &str, password: &str) -> Option<String> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    };
    let is_reference = (password.contains("${") && password.contains('}'))
        || (password.starts_with("{{") && password.ends_with("}}"))
        || password.strip_prefix('$').is_some_and(is_name);
    is_reference.then(|| {
        format!(
            "{key} looks like a reference to a variable, but that text itself is the password: \
             use {key}_env or {key}_file instead"
        )
    })
}

/// Hides the user and password of every URL in a message, and of every `user:password@host`.
pub fn hide_credentials(message: &str) -> String {
    let hide = |line: &str| {
        let Some(end) = line.rfind('@') else { return line.to_owned() };
        let word = line[..end].rfind([' ', '`', '"']).map_or(0, |at| at + 1);
        match line[..end].find("://") {
            Some(scheme) => format!("{}***{}", &line[..scheme + 3], &line[end..]),
            None if line[word..end].contains(':') => {
                format!("{}***{}", &line[..word], &line[end..])
            }
            None => line.to_owned(),
        }
    };
    message.split('\n').map(hide).collect::<Vec<_>>().join("\n")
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
        for text in [" s3cret", " s3cret\n", "\u{feff} s3cret\r\n"] {
            assert_eq!(read(text).unwrap(), " s3cret");
        }
        let long = "s3cret".repeat(3000);
        for (text, cause) in [("\n", "empty"), ("s3cret\nx", "one line"), (&long, "longer")] {
            let error = read(text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
        }
        assert!(password_from_environment("FLOTILLA_UNSET").unwrap_err().contains("not set"));
        assert!(!password_from_environment("s3cret").unwrap_err().contains("s3cret"));
    }

    #[test]
    fn tools_drop_a_byte_order_mark_and_accept_any_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8], trim| {
            std::fs::write(file.path(), bytes).unwrap();
            login_password(file.path(), trim).unwrap()
        };
        for trim in [TrimEndings::Last, TrimEndings::All] {
            for text in [" s3cret", " s3cret\n", " s3cret\r", "\u{feff} s3cret\r\n"] {
                assert_eq!(read(text.as_bytes(), trim), b" s3cret");
            }
            for password in [&b""[..], b"two\nlines", b"\xff\0", &[b'x'; 2 * PASSWORD_BYTES_MAX]] {
                assert_eq!(read(password, trim), password);
            }
        }
        assert_eq!(read(b"s3cret\n\r\n", TrimEndings::Last), b"s3cret\n");
        assert_eq!(read(b"s3cret\n\r\n", TrimEndings::All), b"s3cret");
    }

    #[test]
    fn references_to_variables_get_a_warning_and_urls_lose_their_credentials() {
        for (password, warns) in [("${PW}", true), ("$PW", true), ("$ecret", false)] {
            assert_eq!(placeholder_warning("requirepass", password).is_some(), warns, "{password}");
        }
        assert_eq!(hide_credentials("(`https://a:b @c@h:1`) is bad"), "(`https://***@h:1`) is bad");
        assert_eq!(hide_credentials("(`a:b@h:1`)\n/srv/a@b"), "(`***@h:1`)\n/srv/a@b");
    }
}
