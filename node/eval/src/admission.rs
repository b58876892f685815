//! Decides whether a command may run under a policy, whatever is stored.
//!
//! The router asks before it forwards a command, and the leader asks for each command of a script.

use flotilla_protocol::command::{Command, Family, Flags, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::policy::{DiskRoom, Policy};

/// How every refusal for lack of disk space begins.
pub const DISK_FULL: &str = "ERR the disk is nearly full: writes are refused until space is freed";
const OVER_SIZE_LIMIT: &str = "OOM this namespace has exceeded its size limit";

/// Checks a command against the format levels, the disk and the size limits.
#[inline]
pub fn admit(policy: &Policy, command: &Command) -> Result<(), Reply> {
    admit_explained(policy, command, || None)
}

/// As [`admit`]. `space_error` names the node or the limit that leaves no space for the command.
#[inline]
pub fn admit_explained(
    policy: &Policy,
    command: &Command,
    space_error: impl FnOnce() -> Option<String>,
) -> Result<(), Reply> {
    let spec = command.spec;
    if policy.loading {
        return Err(Reply::error("LOADING this namespace is being copied from another cluster"));
    }
    // An older node could not decode the batch that such a command is forwarded in.
    if spec.flags.has(Flags::LEVEL_4) {
        require(policy, Feature::CommandsOf040, spec.name)?;
    }
    if let Some(feature) = feature_of(command) {
        require(policy, feature, spec.name)?;
        if spec.family == Family::Scripting {
            require_scripts(policy)?;
        }
    }
    if matches!(spec.id, Id::Zrank | Id::ZrevRank) && command.args.len() > 3 {
        require(policy, Feature::CommandsOf020, "withscore")?;
    }
    if policy.lacks_space() && needs_space(policy, command) {
        return Err(no_space(policy, space_error()));
    }
    command.keys().try_for_each(|key| admit_key(policy, key))?;
    let value_max = policy.value_bytes_max;
    match command.args.iter().find(|arg| arg.len() > value_max) {
        None => Ok(()),
        Some(arg) => Err(Reply::error(format!(
            "ERR an argument of {} bytes is above limits.value_bytes_max ({value_max})",
            arg.len()
        ))),
    }
}

/// Whether a command can add data.
pub fn adds_data(command: &Command) -> bool {
    command.spec.is_write() && command.spec.flags.has(Flags::DENYOOM)
}

/// Whether a policy that lacks space refuses a command.
fn needs_space(policy: &Policy, command: &Command) -> bool {
    let spec = command.spec;
    // The commands of a script are checked one by one.
    let is_script = spec.family == Family::Scripting && spec.id != Id::Function;
    // Nothing else would ever free an exhausted disk.
    let deletes_keys = matches!(spec.id, Id::Del | Id::Unlink | Id::FlushDb | Id::FlushAll);
    adds_data(command)
        || (policy.disk == DiskRoom::None && spec.is_write() && !is_script && !deletes_keys)
}

/// The refusal of a write under a policy that lacks space: `error`, if the node has provided one.
pub fn no_space(policy: &Policy, error: Option<String>) -> Reply {
    let general = if policy.disk == DiskRoom::Enough { OVER_SIZE_LIMIT } else { DISK_FULL };
    Reply::error(error.unwrap_or_else(|| general.to_owned()))
}

/// The reply to a write in a namespace whose home is another cluster.
pub fn read_only(home: &str) -> Reply {
    Reply::error(format!("READONLY the home of this namespace is cluster `{home}`: write there"))
}

/// The refusal of a write in an automatic home that has lost its lease.
pub fn no_lease() -> Reply {
    Reply::error(
        "TRYAGAIN not applied: a majority of the voters does not renew the lease of this home, and \
         another cluster may take over (see flotilla status)",
    )
}

/// The refusal of a write in a strict home that would be alone.
pub fn no_region() -> Reply {
    Reply::error(
        "NOREPLICAS not applied: this namespace is strict, and no other region confirms its writes \
         (see flotilla status)",
    )
}

/// Refuses scripts and functions on a node where they are turned off.
pub fn require_scripts(policy: &Policy) -> Result<(), Reply> {
    match policy.scripts {
        true => Ok(()),
        false => {
            Err(Reply::error("ERR scripts are turned off in a node's configuration (scripts)"))
        }
    }
}

/// Whether the format levels allow a command.
pub fn has_level_for(policy: &Policy, command: &Command) -> bool {
    feature_of(command).is_none_or(|feature| policy.allows(feature))
}

/// The feature of a command that release 0.1.0 lacks.
#[inline]
fn feature_of(command: &Command) -> Option<Feature> {
    let flags = command.spec.flags;
    flags.has(Flags::LEVEL_2).then(|| match flags.has(Flags::SHIPS_LEVEL_2) {
        true => Feature::ShippedCommands,
        false => Feature::CommandsOf020,
    })
}

/// Checks the length of a key.
#[inline]
pub fn admit_key(policy: &Policy, key: &[u8]) -> Result<(), Reply> {
    let (bytes, max) = (key.len(), policy.key_bytes_max);
    if bytes <= max {
        return Ok(());
    }
    Err(Reply::error(format!("ERR a key of {bytes} bytes is above limits.key_bytes_max ({max})")))
}

/// Refuses `what`, a command or an option, until the format levels allow its feature.
#[inline]
pub fn require(policy: &Policy, feature: Feature, what: &str) -> Result<(), Reply> {
    policy
        .require(feature)
        .map_err(|missing| Reply::error(format!("ERR '{what}' needs {missing:#}")))
}
