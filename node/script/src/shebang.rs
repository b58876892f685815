//! The first line of a script (`#!lua flags=...`) or of a library (`#!lua name=...`).
//!
//! The code that is returned starts with that line's line break, so line numbers stay right.

use bytes::Bytes;
use flotilla_protocol::resp::split_words;

/// The longest first line that may contain quotes.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The longest name of a library or a function.
const NAME_BYTES_MAX: usize = 1024;
/// How much of a client's word an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// The flags of a script or a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags(pub u8);

impl ScriptFlags {
    /// The script may not write.
    pub const NO_WRITES: ScriptFlags = ScriptFlags(1);
    /// The script may not be called through the cluster port.
    pub const NO_CLUSTER: ScriptFlags = ScriptFlags(1 << 3);

    /// The position of a name is the number of its bit, which is stored with functions.
    const NAMES: [&str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// Whether all flags of `other` are set.
    pub fn has(self, other: ScriptFlags) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = ScriptFlags::NAMES.into_iter().enumerate();
        all.filter(move |(bit, _)| self.0 >> bit & 1 == 1).map(|(_, name)| name)
    }

    /// These flags and the named one, if it exists.
    pub(crate) fn with(self, name: &[u8]) -> Option<ScriptFlags> {
        let bit = ScriptFlags::NAMES.iter().position(|known| known.as_bytes() == name)?;
        Some(ScriptFlags(self.0 | 1 << bit))
    }
}

/// Splits a script into its flags, if it has a shebang, and its code.
pub(crate) fn script(body: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), String> {
    if !body.starts_with(b"#!") {
        return Ok((None, body));
    }
    let (mut words, code) = first_line(body).ok_or("Invalid script shebang")?;
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {}", quoted(&engine)));
    }
    let mut flags = ScriptFlags::default();
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            return Err(format!("Unknown lua shebang option: {}", quoted(&word)));
        };
        for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
            let unknown = || format!("Unexpected flag in script shebang: {}", quoted(name));
            flags = flags.with(name).ok_or_else(unknown)?;
        }
    }
    Ok((Some(flags), code))
}

/// Whether a script has the flag `no-writes`.
pub fn is_read_only_script(body: &[u8]) -> bool {
    matches!(script(body), Ok((Some(flags), _)) if flags.has(ScriptFlags::NO_WRITES))
}

/// Splits a library into its name and its code.
pub(crate) fn library(text: &[u8]) -> Result<(String, &[u8]), String> {
    if !text.starts_with(b"#!") {
        return Err("Missing library metadata".into());
    }
    let (mut words, code) = first_line(text).ok_or("Invalid library metadata")?;
    let first = words.next().unwrap_or_default();
    let engine = first.get(2..).unwrap_or_default();
    let mut given = None;
    for word in words {
        match word.split_at_checked(5) {
            Some((key, name)) if key.eq_ignore_ascii_case(b"name=") => {
                if given.replace(name.to_vec()).is_some() {
                    let line = "Invalid metadata value, name argument was given multiple times";
                    return Err(line.into());
                }
            }
            _ => return Err(format!("Invalid metadata value given: {}", quoted(&word))),
        }
    }
    let given: Vec<u8> = given.ok_or("Library name was not given")?;
    let name = name(&given)?;
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(format!("Engine '{}' not found", quoted(engine)));
    }
    Ok((name, code))
}

/// Checks the name of a library or a function.
pub(crate) fn name(name: &[u8]) -> Result<String, String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("Library and function names may have at most {NAME_BYTES_MAX} bytes"));
    }
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Err("Library names can only contain letters, numbers, or underscores(_) and must \
                    be at least one character long"
            .into());
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

fn first_line(text: &[u8]) -> Option<(impl Iterator<Item = Bytes>, &[u8])> {
    let (line, rest) = text.split_at(text.iter().position(|byte| *byte == b'\n')?);
    let (plain, unquoted) = match line.iter().any(|byte| matches!(byte, b'"' | b'\'')) {
        true if line.len() > LINE_BYTES_MAX => return None,
        true => (&line[..0], split_words(line)?),
        false => (line, Vec::new()),
    };
    let plain = plain.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    Some((plain.map(Bytes::copy_from_slice).chain(unquoted), rest))
}

fn quoted(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED_BYTES_MAX)]).into_owned()
}
