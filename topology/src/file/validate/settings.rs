//! Validates the values that `[deploy]`, `[settings]` and each `[[host]]` have in common.

use super::super::deployment::{LocalFile, Ports, ROLES, merge};
use super::super::raw::{At, RawSettings};
use super::Checker;
use crate::ids::Role;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use toml::Spanned;

/// Configuration keys that follow from the file, each with the keys that decide it.
const DERIVED: [(&str, &str); 15] = [
    ("name", "host.name"),
    ("cluster", "host.cluster"),
    ("cluster_name", "cluster.name"),
    ("datacenter", "host.datacenter"),
    ("dir", "deploy.dir or host.dir"),
    ("pd", "host.roles"),
    ("listen", "host.listen and deploy.ports"),
    ("advertise", "host.address and deploy.ports"),
    ("replica_port", "deploy.ports.replica"),
    ("sentinel_port", "deploy.ports.sentinel"),
    ("sentinel_replica_port", "deploy.ports.sentinel_replica"),
    ("forwarding_port", "deploy.ports.forwarding"),
    ("tls", "the CA in the output directory"),
    ("topology", "the topology file itself"),
    ("requirepass", "deploy.password_file"),
];
/// Directories that the systemd units hide from a server, or replace with temporary ones.
const HIDDEN: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];
/// Longest DNS name.
const ADDRESS_BYTES_MAX: usize = 253;
/// Longest user name or file name.
const WORD_BYTES_MAX: usize = 128;
/// Longest data directory.
const DIR_BYTES_MAX: usize = 512;

impl RawSettings {
    fn of(&self, role: Role) -> &toml::Table {
        match role {
            Role::Pd => &self.pd,
            Role::Syncer => &self.syncer,
            Role::Node | Role::Client => &self.node,
        }
    }
}

/// The settings of one role in all layers; later layers win.
pub(super) fn merged(layers: &[&RawSettings], role: Role) -> toml::Table {
    let mut table = toml::Table::new();
    layers.iter().for_each(|layer| merge(&mut table, layer.of(role)));
    table
}

/// Whether the text starts with a letter, digit or `_`, and has only those, `.`, `-` and `extra`.
fn is_word(text: &str, extra: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c) || extra.contains(c);
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') && text.chars().all(inner)
}

/// Whether rendering itself writes a file of this name for a host.
fn is_generated(name: &str) -> bool {
    let of_role = |role: &Role| {
        let role = role.as_str();
        [format!("{role}.toml"), format!("{role}.pem"), format!("{role}.conf")]
    };
    ["ca.pem", "password", "topology.toml"].contains(&name)
        || ROLES.iter().flat_map(of_role).any(|generated| generated == name)
}

impl Checker<'_> {
    /// Reports settings that would contradict the rest of the file.
    pub(super) fn settings(&mut self, prefix: &str, line: usize, settings: &RawSettings) {
        for role in ROLES {
            for (key, source) in DERIVED {
                if settings.of(role).contains_key(key) {
                    let message = format!("{prefix}settings.{}.{key} cannot be set", role.as_str());
                    self.problem(line, message, format!("it follows from {source}"));
                }
            }
        }
    }

    /// The text, if it is there and `is_valid`.
    fn text(
        &mut self,
        key: &str,
        text: Option<&Spanned<String>>,
        is_valid: impl Fn(&str) -> bool,
        remedy: &str,
    ) -> Option<String> {
        let At { line, value } = self.lines.locate(text?);
        if !is_valid(value) {
            self.problem(line, format!("{key} {value:?} is not allowed"), remedy);
            return None;
        }
        Some(value.clone())
    }

    pub(super) fn address(&mut self, key: &str, text: Option<&Spanned<String>>) -> Option<String> {
        let is_valid = |text: &str| match text.parse::<IpAddr>() {
            Ok(ip) => !ip.is_unspecified(),
            Err(_) => text.len() <= ADDRESS_BYTES_MAX && is_word(text, ""),
        };
        self.text(key, text, is_valid, "give the machine's IP address or DNS name, without a port")
    }

    pub(super) fn listen(&mut self, text: Option<&Spanned<String>>) -> Option<String> {
        let is_valid = |text: &str| text.parse::<IpAddr>().is_ok();
        self.text("listen", text, is_valid, "give an IP address, such as \"0.0.0.0\"")
    }

    pub(super) fn ssh_user(&mut self, text: Option<&Spanned<String>>) -> Option<String> {
        let is_valid = |text: &str| text.len() <= WORD_BYTES_MAX && is_word(text, "@");
        self.text("ssh_user", text, is_valid, "use a-z A-Z 0-9 . _ - and @")
    }

    pub(super) fn dir(&mut self, text: Option<&Spanned<String>>) -> Option<String> {
        let is_valid = |text: &str| {
            let below_root = text.trim_end_matches('/').strip_prefix('/');
            text.len() <= DIR_BYTES_MAX
                && !HIDDEN.iter().any(|hidden| Path::new(text).starts_with(hidden))
                && below_root.is_some_and(|rest| rest.split('/').all(|part| is_word(part, "")))
        };
        let remedy = "give an absolute path of a-z A-Z 0-9 . _ -, outside /home, /root and /tmp";
        Some(self.text("dir", text, is_valid, remedy)?.trim_end_matches('/').to_owned())
    }

    /// A number from `min` to `max`, if it is there.
    pub(super) fn number(
        &mut self,
        key: &str,
        number: Option<&Spanned<i64>>,
        (min, max): (u16, u16),
    ) -> Option<u16> {
        let At { line, value } = self.lines.locate(number?);
        let valid = u16::try_from(*value).ok().filter(|number| (min..=max).contains(number));
        if valid.is_none() {
            let remedy = format!("use a number from {min} to {max}");
            self.problem(line, format!("{key} cannot be {value}"), remedy);
        }
        valid
    }

    /// `ports` with the given numbers.
    pub(super) fn ports(
        &mut self,
        mut ports: Ports,
        given: &BTreeMap<String, Spanned<i64>>,
    ) -> Ports {
        let mut keyed = ports.keyed();
        let keys = keyed.iter().map(|(key, ..)| *key).collect::<Vec<_>>().join(", ");
        for (key, number) in given {
            let Some((_, _, port)) = keyed.iter_mut().find(|(known, ..)| known == key) else {
                let line = self.lines.locate(number).line;
                self.problem(
                    line,
                    format!("port {key:?} is unknown"),
                    format!("use one of {keys}"),
                );
                continue;
            };
            let is_off =
                matches!(key.as_str(), "replica" | "sentinel" | "sentinel_replica" | "forwarding")
                    && *number.get_ref() == 0;
            // The services have no capabilities, so they cannot bind a privileged port.
            let range = (if is_off { 0 } else { 1024 }, u16::MAX);
            if let Some(number) = self.number(&format!("port {key}"), Some(number), range) {
                **port = number;
            }
        }
        ports
    }

    pub(super) fn local_file(&self, path: &Spanned<String>) -> LocalFile {
        let At { line, value } = self.lines.locate(path);
        LocalFile { line, path: value.clone() }
    }

    /// `files` with the given ones, each of which replaces an earlier one of the same name.
    pub(super) fn files(
        &mut self,
        mut files: Vec<LocalFile>,
        given: &[Spanned<String>],
    ) -> Vec<LocalFile> {
        let mut seen = BTreeMap::new();
        for path in given {
            let file = self.local_file(path);
            let name = file.name();
            if name.len() > WORD_BYTES_MAX || !is_word(name, "") || is_generated(name) {
                let message = format!("the file name {name:?} is not allowed");
                let remedy = "use a-z A-Z 0-9 . _ -, and not the name of a generated file";
                self.problem(file.line, message, remedy);
                continue;
            }
            self.unique("file", &mut seen, name.to_owned(), file.line);
            files.retain(|earlier| earlier.name() != name);
            files.push(file);
        }
        files
    }
}
