//! Reads a password from a file or an environment variable, so that it need not be in a
//! configuration file or on a command line, and keeps passwords out of messages.

use std::io::Read;
use std::path::Path;

/// A client that has not authenticated cannot send a longer argument.
const PASSWORD_BYTES_MAX: usize = 16 * 1024;

/// Some editors start a UTF-8 file with this.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A server's password: the contents of a file, without one final line ending. The error never
/// quotes them.
pub fn password_from_file(path: &Path) -> Result<String, String> {
    let text = read_text(path, PASSWORD_BYTES_MAX as u64 + 6)?;
    let line = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(&text);
    checked(line, &format!("the password file {}", path.display()))
}

/// The password in a file, for a tool that logs in to a node. The node judges it, so it may be
/// empty or of several lines, which [`password_from_file`] refuses.
pub fn login_password(path: &Path) -> Result<Vec<u8>, String> {
    Ok(read_text(path, u64::MAX)?.trim_end_matches(['\r', '\n']).into())
}

/// The password in a file, for any Redis server: any bytes, without one final line ending. A byte
/// order mark stays, because that server may have taken it as part of its password.
pub fn binary_password(path: &Path) -> Result<Vec<u8>, String> {
    let mut password = read_file(path, u64::MAX)?;
    password.pop_if(|last| *last == b'\n');
    password.pop_if(|last| *last == b'\r');
    Ok(password)
}

fn read_text(path: &Path, bytes_max: u64) -> Result<String, String> {
    let text = String::from_utf8(read_file(path, bytes_max)?).map_err(|_| {
        format!("cannot read the password file {}: it is not valid UTF-8", path.display())
    })?;
    Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned())
}

fn read_file(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(bytes_max).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the password file {}: {error}", path.display()))?;
    Ok(bytes)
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
    fn tools_read_text_for_a_node_and_any_bytes_for_another_server() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let holding = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            file.path()
        };
        for read in [login_password, binary_password] {
            for text in [" s3cret", " s3cret\n", " s3cret\r", " s3cret\r\n"] {
                assert_eq!(read(holding(text.as_bytes())).unwrap(), b" s3cret");
            }
            for password in [&b""[..], b"two\nlines", &[b'x'; 2 * PASSWORD_BYTES_MAX]] {
                assert_eq!(read(holding(password)).unwrap(), password);
            }
        }
        let marked = holding("\u{feff}s3cret\n\r\n".as_bytes());
        assert_eq!(login_password(marked).unwrap(), b"s3cret");
        assert_eq!(binary_password(marked).unwrap(), "\u{feff}s3cret\n".as_bytes());
        assert!(login_password(holding(b"\xff\0")).unwrap_err().contains("UTF-8"));
        assert_eq!(binary_password(holding(b"\xff\0")).unwrap(), b"\xff\0");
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
