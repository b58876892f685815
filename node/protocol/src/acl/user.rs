//! A user: its passwords, its default namespace and its rights, built from rules.

use super::password::PasswordHash;
use super::rights::{RULES_MAX, Rights, USER_BYTES_MAX, value_of};
use super::rule_error::{Fault, RuleError, has_separator, push_within};

/// The user of a connection that has not named another one.
pub const DEFAULT_USER: &str = "default";

const NAME_BYTES_MAX: usize = 256;
/// Passwords of one user. Each is compared at every login.
const PASSWORDS_MAX: usize = 64;
/// Bytes of the rules in one request, which hold passwords and may undo each other.
const REQUEST_BYTES_MAX: usize = 2 * USER_BYTES_MAX;

/// An ACL user, without its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    enabled: bool,
    nopass: bool,
    /// The rule `requirepass`: the password in a node's configuration is one of this user's.
    configured_password: bool,
    /// Only reported: RESTORE always validates its payload.
    sanitize_payload: Option<bool>,
    passwords: Vec<PasswordHash>,
    default_namespace: Option<String>,
    rights: Rights,
}

/// Validates the name of a user that is to be created.
pub fn user_name(name: &[u8]) -> Result<&str, RuleError> {
    if has_separator(name) {
        return Err(RuleError("Usernames can't contain spaces or null characters".to_owned()));
    }
    let text = std::str::from_utf8(name).ok().filter(|text| text.len() <= NAME_BYTES_MAX);
    text.ok_or_else(|| {
        RuleError(format!("Usernames must be valid UTF-8 of at most {NAME_BYTES_MAX} bytes"))
    })
}

/// A new user: disabled, without passwords or rights.
impl Default for User {
    fn default() -> User {
        User {
            enabled: false,
            nopass: false,
            configured_password: false,
            sanitize_payload: None,
            passwords: Vec::new(),
            default_namespace: None,
            rights: Rights::none(),
        }
    }
}

impl User {
    /// The user of this name before any rule was applied. `default` may do everything, with the
    /// configured password or, on a node that has none, without one.
    pub fn initial(name: &str) -> User {
        if name != DEFAULT_USER {
            return User::default();
        }
        let rights = Rights::unrestricted();
        User { enabled: true, nopass: true, configured_password: true, rights, ..User::default() }
    }

    /// Reads what [`User::rules`] returned.
    pub fn from_rules<R: AsRef<[u8]>>(rules: &[R]) -> Result<User, RuleError> {
        User::default().with_rules(rules, None)
    }

    /// Applies the arguments of `ACL SETUSER`. `configured` is the node's `requirepass`, which a
    /// rule may remove like any other password.
    pub fn with_rules<R: AsRef<[u8]>>(
        mut self,
        rules: &[R],
        configured: Option<PasswordHash>,
    ) -> Result<User, RuleError> {
        let bytes: usize = rules.iter().map(|rule| rule.as_ref().len()).sum();
        let too_large = || {
            RuleError(format!("A user can have {RULES_MAX} rules of {USER_BYTES_MAX} bytes in all"))
        };
        if rules.len() > RULES_MAX || bytes > REQUEST_BYTES_MAX {
            return Err(too_large());
        }
        for rule in join_selectors(rules)? {
            self.apply(&rule, configured).map_err(|fault| RuleError::in_rule(&rule, fault))?;
        }
        if self.rules().iter().map(String::len).sum::<usize>() > USER_BYTES_MAX {
            return Err(too_large());
        }
        Ok(self)
    }

    fn apply(&mut self, rule: &[u8], configured: Option<PasswordHash>) -> Result<(), Fault> {
        let from_hex = |hex| PasswordHash::from_hex(hex).ok_or(Fault::BadHash);
        match rule {
            [] => Ok(()),
            [b'>', password @ ..] => self.add_password(PasswordHash::of(password)),
            [b'#', hex @ ..] => self.add_password(from_hex(hex)?),
            [b'<', password @ ..] => self.remove_password(PasswordHash::of(password), configured),
            [b'!', hex @ ..] => self.remove_password(from_hex(hex)?, configured),
            _ => self.apply_text(std::str::from_utf8(rule).map_err(|_| Fault::NotText)?),
        }
    }

    fn apply_text(&mut self, rule: &str) -> Result<(), Fault> {
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.enabled = true,
            "off" => self.enabled = false,
            "sanitize-payload" => self.sanitize_payload = Some(true),
            "skip-sanitize-payload" => self.sanitize_payload = Some(false),
            "nopass" => self.reset_passwords(true),
            "resetpass" => self.reset_passwords(false),
            "requirepass" => self.configured_password = true,
            "reset" => *self = User { sanitize_payload: Some(true), ..User::default() },
            _ => match value_of(rule, "default-namespace=") {
                Some(name) => self.default_namespace = default_namespace(name)?,
                None => self.rights.apply(rule)?,
            },
        }
        Ok(())
    }

    fn reset_passwords(&mut self, nopass: bool) {
        (self.nopass, self.configured_password) = (nopass, false);
        self.passwords.clear();
    }

    fn add_password(&mut self, hash: PasswordHash) -> Result<(), Fault> {
        self.nopass = false;
        if self.passwords.contains(&hash) {
            return Ok(());
        }
        push_within(&mut self.passwords, hash, "passwords", PASSWORDS_MAX)
    }

    fn remove_password(
        &mut self,
        hash: PasswordHash,
        configured: Option<PasswordHash>,
    ) -> Result<(), Fault> {
        if self.configured_password && configured == Some(hash) {
            (self.nopass, self.configured_password) = (false, false);
        } else if !self.passwords.contains(&hash) {
            return Err(Fault::NoSuchPassword);
        }
        self.passwords.retain(|known| *known != hash);
        Ok(())
    }

    /// The user as it is on a node whose `requirepass` has this hash.
    #[must_use]
    pub fn on_node(mut self, configured: Option<PasswordHash>) -> User {
        if let Some(hash) = configured.filter(|_| self.configured_password) {
            self.nopass = false;
            self.passwords.retain(|known| *known != hash);
            self.passwords.insert(0, hash);
        }
        self.configured_password = false;
        self
    }

    /// A disabled user without passwords that may do only what both may. The order of the two does
    /// not matter.
    #[must_use]
    pub fn common_rights(&self, other: &User) -> User {
        User {
            sanitize_payload: self.sanitize_payload.max(other.sanitize_payload),
            default_namespace: self.default_namespace.clone().max(other.default_namespace.clone()),
            rights: self.rights.intersection(&other.rights),
            ..User::default()
        }
    }

    /// Whether the user can log in with the password of this hash. All passwords are compared.
    pub fn accepts(&self, given: PasswordHash) -> bool {
        let matches = self.passwords.iter().fold(false, |found, hash| found | (*hash == given));
        self.enabled & (self.nopass | matches)
    }

    /// Whether the user is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether any password will do.
    pub fn is_nopass(&self) -> bool {
        self.nopass
    }

    /// The hashes of the passwords.
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// The namespace that the user's connections start in, unless that is `default`.
    pub fn default_namespace(&self) -> Option<&str> {
        self.default_namespace.as_deref()
    }

    /// What the user may do.
    pub fn rights(&self) -> &Rights {
        &self.rights
    }

    /// The flags that `ACL GETUSER` shows.
    pub fn flags(&self) -> Vec<&'static str> {
        let flags = [
            (self.enabled, "on"),
            (!self.enabled, "off"),
            (self.nopass, "nopass"),
            (self.configured_password, "requirepass"),
            (self.sanitize_payload == Some(false), "skip-sanitize-payload"),
            (self.sanitize_payload == Some(true), "sanitize-payload"),
        ];
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect()
    }

    /// The rules that make a new user this one, including the password hashes.
    pub fn rules(&self) -> Vec<String> {
        let mut rules: Vec<String> = self.flags().into_iter().map(str::to_owned).collect();
        rules.extend(self.passwords.iter().map(|hash| format!("#{}", hash.to_hex())));
        rules.extend(self.rights.rules());
        rules.extend(self.default_namespace.iter().map(|name| format!("default-namespace={name}")));
        rules
    }
}

/// Joins the arguments from an opening parenthesis to the closing one into a single rule.
fn join_selectors<R: AsRef<[u8]>>(rules: &[R]) -> Result<Vec<Vec<u8>>, RuleError> {
    let (mut joined, mut rules) = (Vec::new(), rules.iter().map(AsRef::as_ref));
    while let Some(first) = rules.next() {
        let mut rule = first.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend_from_slice(rules.next().ok_or_else(|| RuleError::unclosed(first))?);
        }
        joined.push(rule);
    }
    Ok(joined)
}

fn default_namespace(name: &str) -> Result<Option<String>, Fault> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match name {
        "0" | "default" => Ok(None),
        _ if (1..=64).contains(&name.len()) && name.bytes().all(is_valid) => {
            Ok(Some(name.to_owned()))
        }
        _ => Err(Fault::BadNamespace),
    }
}
