//! The Redis 7.0 commands that Flotilla lacks.
//!
//! The documentation counts supported commands from these lists, and the error reply to an
//! unsupported command takes its reason from them. A test checks against a running Redis that they
//! and the command table together cover all of COMMAND DOCS.

/// The release whose commands are counted.
pub const REDIS_COUNTED: &str = "7.0.15";

/// Commands and subcommands of Redis that are refused for one reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused {
    /// The feature area of these commands.
    pub topic: &'static str,
    /// One line: why there are none, or what to use.
    pub why: &'static str,
    /// In lower case, subcommands as `container|name`.
    pub names: &'static [&'static str],
}

macro_rules! refused {
    ($($topic:literal, $why:literal: $($name:literal)*;)*) => {
        /// All unsupported Redis commands, grouped by reason.
        pub const REFUSED: &[Refused] =
            &[$(Refused { topic: $topic, why: $why, names: &[$($name),*] },)*];
    };
}

refused! {
    "debugging scripts", "there is no Lua debugger: use redis.log":
        "script|debug";
    "modules", "modules cannot be loaded":
        "module|load" "module|loadex" "module|unload";
    "replication", "Raft replicates within a cluster and the syncer between clusters":
        "failover" "psync" "replconf" "replicaof" "slaveof";
    "downloading an RDB file", "to get an RDB file, run flotilla export --format rdb":
        "sync";
    "saving", "there is no append-only file; the Raft log is purged automatically":
        "bgrewriteaof";
    "changing Redis Cluster", "the placement driver assigns the slots":
        "cluster|addslots" "cluster|addslotsrange" "cluster|bumpepoch"
        "cluster|delslots" "cluster|delslotsrange" "cluster|failover"
        "cluster|flushslots" "cluster|forget" "cluster|meet" "cluster|replicate" "cluster|reset"
        "cluster|saveconfig" "cluster|set-config-epoch" "cluster|setslot";
    "swapping databases", "each database has its own Raft groups, so two cannot change atomically":
        "swapdb";
    "the process", "a supervisor and the node's config file control it":
        "config|rewrite" "debug" "shutdown";
    "the allocator", "it returns freed memory by itself and is not inspected: see MEMORY STATS":
        "memory|malloc-stats" "memory|purge";
    "Redis' own tests", "they inspect Redis' internals":
        "pfdebug" "pfselftest";
}

/// The reason for refusing a Redis command, if it is refused.
pub fn refusal_of(name: &[u8]) -> Option<&'static Refused> {
    REFUSED.iter().find(|refused| {
        refused.names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{BEYOND_REDIS, SUBCOMMANDS, TABLE};
    use std::collections::BTreeSet;

    #[test]
    fn no_command_is_both_supported_and_refused() {
        let mut supported: BTreeSet<&str> = TABLE.iter().map(|spec| spec.name).collect();
        supported.extend(SUBCOMMANDS.iter().map(|sub| sub.full_name));
        assert!(BEYOND_REDIS.iter().all(|name| supported.contains(name)));
        let mut seen = BTreeSet::new();
        for refused in REFUSED {
            for name in refused.names {
                assert!(!supported.contains(name), "{name} is supported: take it out of REFUSED");
                assert!(seen.insert(name), "{name} is refused twice");
                assert_eq!(refusal_of(name.to_ascii_uppercase().as_bytes()), Some(refused));
            }
        }
    }
}
