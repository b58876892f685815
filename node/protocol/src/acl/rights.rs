//! What a user may do, and the form in which a script's caller sends that to a group's leader.
//!
//! Wire format: no bytes for unrestricted rights. Otherwise a version byte, the number of rules,
//! and each rule as length-prefixed text.

use super::KeyAccess;
use super::catalog::entry_of;
use super::denied::Denied;
use super::rule_error::{Fault, has_separator, push_within};
use super::selector::{Selector, common_globs};
use crate::command::{Command, Flags, glob_matches};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use quick_cache::sync::Cache;
use std::sync::{Arc, LazyLock};

const VERSION: u8 = 1;
/// Selectors of a user, including the one that its plain rules form.
const SELECTORS_MAX: usize = 64;
/// Patterns in a `namespaces=` rule.
const NAMESPACES_MAX: usize = 256;
/// Rules that are read at once: more than the rules of any valid user.
pub(super) const RULES_MAX: usize = 4096;
/// Bytes of all rules of a user.
pub(super) const USER_BYTES_MAX: usize = 64 * 1024;
/// Decoded rights that a process keeps.
const DECODED_MAX: usize = 256;

/// The commands, keys, channels and namespaces that a user may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rights {
    /// Never empty: the first one holds the rules outside parentheses.
    selectors: Vec<Selector>,
    /// Glob patterns that limit all selectors; `None` allows every namespace.
    namespaces: Option<Vec<String>>,
}

impl Rights {
    /// Allows everything.
    pub fn unrestricted() -> Rights {
        Rights { selectors: vec![Selector::all()], namespaces: None }
    }

    /// The rights of a new user: no command, key or channel.
    pub(super) fn none() -> Rights {
        Rights { selectors: vec![Selector::none()], namespaces: None }
    }

    /// Whether no check can fail.
    pub fn is_unrestricted(&self) -> bool {
        self.namespaces.is_none() && self.selectors[0].allows_everything()
    }

    /// Checks a command with its keys and channels. The caller checks the namespaces that it uses,
    /// and the commands that it contains.
    pub fn check(&self, command: &Command) -> Result<(), Denied> {
        if command.spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        // A script can ask about a request that was never parsed.
        if !command.spec.takes(command.args.len()) {
            let mut results = self.selectors.iter().map(|selector| selector.check_name(command));
            return results.find(Result::is_ok).unwrap_or(Err(Denied::Command(command.spec.name)));
        }
        self.check_selectors(command)?;
        if self.namespaces.is_some() && concerns_all_namespaces(command) {
            return Err(Denied::Namespace(Bytes::from_static(b"*")));
        }
        Ok(())
    }

    fn check_selectors(&self, command: &Command) -> Result<(), Denied> {
        let Err(mut denied) = self.selectors[0].check(command) else { return Ok(()) };
        for selector in &self.selectors[1..] {
            match selector.check(command) {
                Ok(()) => return Ok(()),
                // A selector that has the command gives the more useful reason.
                Err(other) if matches!(denied, Denied::Command(_)) => denied = other,
                Err(_) => {}
            }
        }
        Err(denied)
    }

    /// Checks that `command` may read a key that its key specification does not show.
    pub fn check_read(&self, command: &Command, key: &Bytes) -> Result<(), Denied> {
        let allows = |selector: &Selector| {
            selector.check_name(command).is_ok() && selector.allows_key(key, KeyAccess::READS)
        };
        if self.selectors.iter().any(allows) { Ok(()) } else { Err(Denied::Key(key.clone())) }
    }

    /// True only if [`Rights::check_read`] allows every key that has one of these prefixes.
    pub fn may_read_prefixes(&self, command: &Command, prefixes: &[Bytes]) -> bool {
        prefixes.iter().all(|prefix| {
            let mut selectors = self.selectors.iter();
            selectors.any(|it| it.check_name(command).is_ok() && it.may_read_prefix(prefix))
        })
    }

    /// Checks that `command` may write every key that has one of these prefixes.
    pub fn check_write_prefixes(
        &self,
        command: &Command,
        prefixes: &[Bytes],
    ) -> Result<(), Denied> {
        let named = self.selectors.iter().filter(|selector| selector.check_name(command).is_ok());
        let results =
            named.map(|one| prefixes.iter().try_for_each(|it| one.check_write_prefix(it)));
        results.reduce(Result::or).unwrap_or(Err(Denied::Command(command.spec.name)))
    }

    /// Checks the namespace of this name.
    pub fn check_namespace(&self, name: &[u8]) -> Result<(), Denied> {
        let matches = |glob: &String| glob_matches(glob.as_bytes(), name, false);
        if self.namespaces.as_ref().is_none_or(|globs| globs.iter().any(matches)) {
            return Ok(());
        }
        // No namespace has a longer name, and the error quotes it.
        Err(Denied::Namespace(Bytes::copy_from_slice(&name[..name.len().min(64)])))
    }

    /// Whether a subscription to this channel or pattern may continue.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// The selector of the plain rules, followed by those in parentheses.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// The patterns of the allowed namespaces; `None` if all are allowed.
    pub fn namespaces(&self) -> Option<&[String]> {
        self.namespaces.as_deref()
    }

    /// Allows only what both do, and nothing if that takes too many rules. A selector in
    /// parentheses is kept if both have it.
    pub(super) fn intersection(&self, other: &Rights) -> Rights {
        let Ok(plain) = self.selectors[0].intersection(&other.selectors[0]) else {
            return Rights::none();
        };
        let mut selectors = self.selectors[1..].to_vec();
        selectors.retain(|it| other.selectors[1..].contains(it));
        selectors.sort_by_cached_key(Selector::rules);
        selectors.dedup();
        selectors.insert(0, plain);
        let namespaces = match (&self.namespaces, &other.namespaces) {
            (Some(ours), Some(theirs)) => Some(common_globs(ours, theirs)),
            (ours, theirs) => ours.as_ref().or(theirs.as_ref()).cloned(),
        };
        Rights { selectors, namespaces }
    }

    /// Applies one rule; a selector is one rule. After an error the rights must be discarded.
    pub(super) fn apply(&mut self, rule: &str) -> Result<(), Fault> {
        if let Some(inner) = rule.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
            let mut selector = Selector::none();
            inner.split_ascii_whitespace().try_for_each(|rule| selector.apply(rule))?;
            return push_within(&mut self.selectors, selector, "selectors", SELECTORS_MAX);
        }
        if let Some(list) = value_of(rule, "namespaces=") {
            self.namespaces = namespace_patterns(list)?;
        } else if rule.eq_ignore_ascii_case("allnamespaces") {
            self.namespaces = None;
        } else if rule.eq_ignore_ascii_case("clearselectors") {
            self.selectors.truncate(1);
        } else {
            self.selectors[0].apply(rule)?;
        }
        Ok(())
    }

    /// The rules that give these rights to a new user.
    pub(super) fn rules(&self) -> Vec<String> {
        let mut rules = self.selectors[0].rules();
        rules.extend(self.namespaces.iter().map(|globs| format!("namespaces={}", globs.join(","))));
        rules.extend(self.selectors[1..].iter().map(|one| format!("({})", one.rules().join(" "))));
        rules
    }

    /// The wire encoding: empty if the rights are unrestricted.
    pub fn to_wire(&self) -> Bytes {
        if self.is_unrestricted() {
            return Bytes::new();
        }
        let (rules, mut out) = (self.rules(), Encoder::new());
        out.put_u8(VERSION);
        out.put_varint(rules.len() as u64);
        rules.iter().for_each(|rule| out.put_text(rule));
        out.into_bytes()
    }

    /// As [`Rights::from_wire`], from a cache: every script call carries its caller's rights. The
    /// key is the whole encoding, so an entry is never stale.
    pub fn from_wire_cached(bytes: &[u8]) -> Result<Arc<Rights>, DecodeError> {
        static DECODED: LazyLock<Cache<Vec<u8>, Arc<Rights>>> =
            LazyLock::new(|| Cache::new(DECODED_MAX));
        if let Some(rights) = DECODED.get(bytes) {
            return Ok(rights);
        }
        let rights = Arc::new(Rights::from_wire(bytes)?);
        DECODED.insert(bytes.to_vec(), rights.clone());
        Ok(rights)
    }

    /// Reads what [`Rights::to_wire`] wrote.
    pub fn from_wire(bytes: &[u8]) -> Result<Rights, DecodeError> {
        if bytes.is_empty() {
            return Ok(Rights::unrestricted());
        }
        let (mut input, mut rights) = (Decoder::new(bytes), Rights::none());
        input.version(VERSION)?;
        for _ in 0..input.count(RULES_MAX, 1)? {
            let unknown = input.error("an ACL rule that this release knows");
            rights.apply(input.text(USER_BYTES_MAX)?).map_err(|_| unknown)?;
        }
        input.finish()?;
        Ok(rights)
    }
}

/// Whether an administrative command shows the data of other namespaces, as MONITOR does, or acts
/// on their clients. `ACL SETUSER` would even lift the limit.
fn concerns_all_namespaces(command: &Command) -> bool {
    let Some(sub) = entry_of(command).1 else { return command.spec.flags.has(Flags::ADMIN) };
    match sub.full_name {
        // Job queues and session stores use these.
        "client|list" | "client|no-evict" | "config|get" => false,
        "config|set" => {
            let mut names = command.args[2..].iter().step_by(2);
            names.any(|name| !name.eq_ignore_ascii_case(b"notify-keyspace-events"))
        }
        _ => sub.flags.has(Flags::ADMIN),
    }
}

/// The name of the namespace that a database number or name stands for: 0 is `default`.
pub fn namespace_named(given: &[u8]) -> &[u8] {
    if given == b"0" { b"default" } else { given }
}

/// The text after `prefix`, which may be in any case.
pub(super) fn value_of<'r>(rule: &'r str, prefix: &str) -> Option<&'r str> {
    let (start, value) = rule.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(value)
}

/// Reads comma-separated patterns; `None` if one of them is `*`.
fn namespace_patterns(list: &str) -> Result<Option<Vec<String>>, Fault> {
    if has_separator(list.as_bytes()) {
        return Err(Fault::Syntax);
    }
    let mut globs = Vec::new();
    for glob in list.split(',').filter(|glob| !glob.is_empty()) {
        let glob = if glob == "0" { "default" } else { glob };
        push_within(&mut globs, glob.to_owned(), "namespace patterns", NAMESPACES_MAX)?;
    }
    Ok(Some(globs).filter(|globs| globs.iter().all(|glob| glob != "*")))
}
