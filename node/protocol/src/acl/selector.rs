//! A selector: a set of commands, with the keys and channels that they may use.

mod intersection;

pub(super) use intersection::common_globs;

use super::KeyAccess;
use super::catalog::{self, Entry};
use super::denied::Denied;
use super::key_access::{key_accesses, sort_pattern};
use super::rule_error::{Fault, has_separator, push_within};
use crate::command::glob_covers;
use crate::command::{Command, Id, glob_matches, is_container, lookup, refusal_of};
use bytes::Bytes;

/// Key patterns, channel patterns or command rules of one selector. Each key of each command is
/// compared with the patterns one by one.
const RULES_MAX: usize = 1024;
/// Grants of what only the Sentinel port has, as in the user of Redis Sentinel's manual. The right
/// to `sentinel|get-master-addr-by-name` includes them, so they cannot be denied. They are not
/// stored, because earlier releases could not read them.
const IMPLIED_GRANTS: [&str; 2] = ["+sentinel|ckquorum", "+sentinel|myid"];

/// Commands, keys and channels that are allowed together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    /// Whether the command rules start from `+@all` rather than `-@all`.
    from_all: bool,
    /// The command rules after that, in lower case and in order. They are kept, and not only their
    /// result, so that a category also covers the commands that a later release adds to it.
    command_rules: Vec<String>,
    /// The result of the rules, by entry.
    allowed: Vec<bool>,
    /// Commands that are allowed only with a certain first argument, as by `+select|0`.
    first_arguments: Vec<(Entry, String)>,
    keys: Vec<KeyPattern>,
    channels: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyPattern {
    glob: String,
    read: bool,
    write: bool,
}

impl KeyPattern {
    fn all() -> KeyPattern {
        KeyPattern { glob: "*".to_owned(), read: true, write: true }
    }

    fn is_all(&self) -> bool {
        self.glob == "*" && self.read && self.write
    }

    fn allows(&self, key: &[u8], access: KeyAccess) -> bool {
        (self.read || !access.needs_read())
            && (self.write || !access.needs_write())
            && (self.glob == "*" || glob_matches(self.glob.as_bytes(), key, false))
    }

    fn rule(&self) -> String {
        let prefix = match (self.read, self.write) {
            (true, true) => "",
            (true, false) => "%R",
            (false, _) => "%W",
        };
        format!("{prefix}~{}", self.glob)
    }
}

impl Selector {
    /// Allows nothing.
    pub(super) fn none() -> Selector {
        Selector {
            from_all: false,
            command_rules: Vec::new(),
            allowed: vec![false; catalog::entries()],
            first_arguments: Vec::new(),
            keys: Vec::new(),
            channels: Vec::new(),
        }
    }

    /// Allows everything.
    pub(super) fn all() -> Selector {
        let mut all =
            Selector { keys: vec![KeyPattern::all()], channels: vec!["*".into()], ..Self::none() };
        all.reset_commands(true);
        all
    }

    pub(super) fn allows_everything(&self) -> bool {
        let all_commands = self.from_all && self.command_rules.is_empty();
        all_commands && self.has_all_keys() && self.has_all_channels()
    }

    fn has_all_keys(&self) -> bool {
        self.keys.first().is_some_and(KeyPattern::is_all)
    }

    fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|glob| glob == "*")
    }

    /// Applies one rule. After an error the selector must be discarded.
    pub(super) fn apply(&mut self, rule: &str) -> Result<(), Fault> {
        if has_separator(rule.as_bytes()) {
            return Err(Fault::Syntax);
        }
        let lower = rule.to_ascii_lowercase();
        match (lower.as_str(), rule.split_at_checked(1)) {
            ("allkeys" | "~*", _) => self.keys = vec![KeyPattern::all()],
            ("resetkeys", _) => self.keys.clear(),
            ("allchannels" | "&*", _) => self.channels = vec!["*".to_owned()],
            ("resetchannels", _) => self.channels.clear(),
            ("allcommands" | "+@all", _) => self.reset_commands(true),
            ("nocommands" | "-@all", _) => self.reset_commands(false),
            // Valkey lists its users with this, its default. It lifts no `namespaces=` rule.
            ("alldbs", _) => {}
            (rule, _) if rule == "resetdbs" || rule.starts_with("db=") => {
                return Err(Fault::Databases);
            }
            (_, Some(("~", glob))) => self.add_keys("rw", glob)?,
            (_, Some(("%", rest))) => {
                let (rights, glob) = rest.split_once('~').ok_or(Fault::Syntax)?;
                self.add_keys(&rights.to_ascii_lowercase(), glob)?;
            }
            (_, Some(("&", glob))) => self.add_channels(glob)?,
            (_, Some(("+" | "-", _))) => self.add_command_rule(lower.clone())?,
            _ => return Err(Fault::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, rights: &str, glob: &str) -> Result<(), Fault> {
        if self.has_all_keys() {
            return Err(Fault::AfterAllKeys);
        }
        if rights.is_empty() || rights.contains(|letter| !matches!(letter, 'r' | 'w')) {
            return Err(Fault::Syntax);
        }
        let (read, write) = (rights.contains('r'), rights.contains('w'));
        match self.keys.iter_mut().find(|pattern| pattern.glob == glob) {
            Some(known) => (known.read, known.write) = (known.read || read, known.write || write),
            None => {
                let pattern = KeyPattern { glob: glob.to_owned(), read, write };
                push_within(&mut self.keys, pattern, "key patterns", RULES_MAX)?;
            }
        }
        // `%R~* %W~*` is written as `~*`, after which no other pattern could be read back.
        if self.keys.iter().any(KeyPattern::is_all) {
            self.keys = vec![KeyPattern::all()];
        }
        Ok(())
    }

    fn add_channels(&mut self, glob: &str) -> Result<(), Fault> {
        if self.has_all_channels() {
            return Err(Fault::AfterAllChannels);
        }
        if self.channels.iter().any(|known| known == glob) {
            return Ok(());
        }
        push_within(&mut self.channels, glob.to_owned(), "channel patterns", RULES_MAX)
    }

    fn reset_commands(&mut self, allow: bool) {
        self.from_all = allow;
        self.command_rules.clear();
        self.allowed.fill(allow);
        self.first_arguments.clear();
    }

    /// Applies `+name`, `-name`, `+@category` or `-@category`, given in lower case.
    fn add_command_rule(&mut self, rule: String) -> Result<(), Fault> {
        if IMPLIED_GRANTS.contains(&rule.as_str()) {
            return Ok(());
        }
        let (allow, name) = (rule.starts_with('+'), &rule[1..]);
        if let Some(commands) = super::later_commands::commands_for(name) {
            let mut rules = commands.iter().map(|command| format!("{}{command}", &rule[..1]));
            return rules.try_for_each(|rule| self.add_command_rule(rule));
        }
        let mut entries = match name.strip_prefix('@') {
            Some(category) => {
                catalog::members_of(category.as_bytes()).ok_or(Fault::UnknownCommand)?.to_vec()
            }
            None => catalog::entries_named(name),
        };
        // `+@write` does not grant a restore, but a user who may not write must not have it.
        if rule == "-@write" {
            entries.extend(catalog::entries_named("flotilla|restore"));
        }
        // Rules that were written for Redis may name commands that Flotilla refuses anyway.
        if entries.is_empty() && !name.starts_with('@') && refusal_of(name.as_bytes()).is_none() {
            let allowed = first_argument(allow, name)?;
            self.first_arguments.retain(|known| Some(known) != allowed.as_ref());
            self.first_arguments.extend(allowed);
        }
        self.first_arguments.retain(|(entry, _)| !entries.contains(entry));
        entries.into_iter().for_each(|entry| self.allowed[entry] = allow);
        // The new rule decides everything that these earlier ones did.
        self.command_rules.retain(|earlier| {
            !catalog::covers(name, &earlier[1..]) || (allow && earlier == "-@write")
        });
        push_within(&mut self.command_rules, rule, "command rules", RULES_MAX)
    }

    /// The key patterns, as rules.
    pub fn key_rules(&self) -> Vec<String> {
        self.keys.iter().map(KeyPattern::rule).collect()
    }

    /// The channel patterns, as rules.
    pub fn channel_rules(&self) -> Vec<String> {
        self.channels.iter().map(|glob| format!("&{glob}")).collect()
    }

    /// The command rules, starting with `+@all` or `-@all`.
    pub fn command_rules(&self) -> Vec<String> {
        let start = if self.from_all { "+@all" } else { "-@all" };
        [start.to_owned()].into_iter().chain(self.command_rules.iter().cloned()).collect()
    }

    /// All rules, in the order of `ACL LIST`.
    pub(super) fn rules(&self) -> Vec<String> {
        let mut rules = self.key_rules();
        rules.extend((!self.has_all_channels()).then(|| "resetchannels".to_owned()));
        rules.extend(self.channel_rules());
        rules.extend(self.command_rules());
        rules
    }

    pub(super) fn check(&self, command: &Command) -> Result<(), Denied> {
        self.check_name(command)?;
        if !self.has_all_keys() {
            self.check_keys(command)?;
        }
        let (channels, are_patterns) = channels_of(command);
        match channels.iter().find(|channel| !self.allows_channel(channel, are_patterns)) {
            Some(channel) => Err(Denied::Channel(channel.clone())),
            None => Ok(()),
        }
    }

    pub(super) fn check_name(&self, command: &Command) -> Result<(), Denied> {
        let entry = catalog::entry_of(command).0;
        let is_given = |(of, wanted): &(Entry, String)| {
            let given = command.args.get(1);
            *of == entry && given.is_some_and(|given| given.eq_ignore_ascii_case(wanted.as_bytes()))
        };
        if self.allowed[entry] || self.first_arguments.iter().any(is_given) {
            return Ok(());
        }
        Err(Denied::Command(catalog::name_of(entry)))
    }

    fn check_keys(&self, command: &Command) -> Result<(), Denied> {
        let mut keys = key_accesses(command);
        if let Some((key, _)) = keys.find(|(key, access)| !self.allows_key(key, *access)) {
            return Err(Denied::Key(key.clone()));
        }
        let is_own = |name: &[u8]| {
            command.spec.id == Id::Flotilla && command.args[1].eq_ignore_ascii_case(name)
        };
        let on_all = |write: bool| {
            self.keys.iter().any(|it| it.glob == "*" && if write { it.write } else { it.read })
        };
        if (is_own(b"backup") && !on_all(false)) || (is_own(b"restore") && !on_all(true)) {
            return Err(Denied::Key(Bytes::from_static(b"*")));
        }
        // DD deletes keys that the command does not name.
        let is_dd = |word: &Bytes| word.eq_ignore_ascii_case(b"DD");
        if command.spec.id == Id::FtDropIndex
            && command.args[2..].iter().any(is_dd)
            && !on_all(true)
        {
            return Err(Denied::Key(Bytes::from_static(b"*")));
        }
        if command.is_clean() {
            return self.check_clean(&command.args[2..]);
        }
        if self.keys.iter().any(|pattern| pattern.read && pattern.glob == "*") {
            return Ok(());
        }
        if let Some(prefix) = command.args.get(2).filter(|_| is_own(b"range")) {
            let covers = |it: &KeyPattern| it.read && glob_covers(it.glob.as_bytes(), prefix);
            if !self.keys.iter().any(covers) {
                return Err(Denied::Key([&prefix[..], b"*"].concat().into()));
            }
        }
        // The list of conflicts shows values of any key.
        if command.spec.id == Id::Flotilla && command.args[1].eq_ignore_ascii_case(b"conflicts") {
            return Err(Denied::Key(Bytes::from_static(b"*")));
        }
        sort_pattern(command).map_or(Ok(()), |option| Err(Denied::SortOption(option)))
    }

    /// A clean needs one pattern that allows writing every key under its prefix.
    fn check_clean(&self, args: &[Bytes]) -> Result<(), Denied> {
        let prefix: &[u8] = match args {
            [word, prefix, ..] if word.eq_ignore_ascii_case(b"PREFIX") => prefix,
            _ => b"",
        };
        self.check_write_prefix(prefix)
    }

    /// Checks that one pattern allows writing every key with this prefix.
    pub(super) fn check_write_prefix(&self, prefix: &[u8]) -> Result<(), Denied> {
        let covers = |KeyPattern { glob, write, .. }: &KeyPattern| {
            *write && (glob == "*" || glob_covers(glob.as_bytes(), prefix))
        };
        match self.keys.iter().any(covers) {
            true => Ok(()),
            false => Err(Denied::Key([prefix, b"*"].concat().into())),
        }
    }

    /// Whether one pattern allows reading every key with this prefix.
    pub(super) fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        self.keys.iter().any(|KeyPattern { glob, read, .. }| {
            *read && (glob == "*" || glob_covers(glob.as_bytes(), prefix))
        })
    }

    pub(super) fn allows_key(&self, key: &[u8], access: KeyAccess) -> bool {
        self.keys.iter().any(|pattern| pattern.allows(key, access))
    }

    /// A subscription's pattern must be one of the user's literally: `a*` matches the text `a?`
    /// and also the text `a[^x]`, but that says nothing of the channels that those patterns match.
    pub(super) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let allows = |glob: &String| match is_pattern {
            true => glob.as_bytes() == channel,
            false => glob_matches(glob.as_bytes(), channel, false),
        };
        self.has_all_channels() || self.channels.iter().any(allows)
    }
}

/// Reads `command|argument`, where the command has no subcommands. `None` if Flotilla refuses the
/// command.
fn first_argument(allow: bool, name: &str) -> Result<Option<(Entry, String)>, Fault> {
    let (command, argument) = name.rsplit_once('|').ok_or(Fault::UnknownCommand)?;
    let spec = lookup(command.as_bytes());
    let is_known = !catalog::entries_named(command).is_empty();
    if !allow || !(is_known || refusal_of(command.as_bytes()).is_some()) {
        return Err(Fault::UnknownCommand);
    }
    if command.contains('|') {
        return Err(Fault::ArgumentOfSubcommand);
    }
    match spec {
        _ if argument.is_empty() => Err(Fault::Syntax),
        Some(spec) if is_container(spec.id) => Err(Fault::UnknownCommand),
        spec => Ok(spec.map(|spec| (spec.position(), argument.to_owned()))),
    }
}

/// The channels that a command publishes or subscribes to, and whether they are patterns.
fn channels_of(command: &Command) -> (&[Bytes], bool) {
    match command.spec.id {
        Id::Publish | Id::Spublish => (&command.args[1..2], false),
        Id::Subscribe | Id::Ssubscribe => (&command.args[1..], false),
        Id::Psubscribe => (&command.args[1..], true),
        _ => (&[], false),
    }
}
