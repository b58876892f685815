//! The table of subcommands. Any subcommand that is not listed is rejected by name, and the
//! documentation, COMMAND and HELP are all derived from these rows. Arity and flags match Redis.

use super::access::KeyAccess;
use super::origin::Origin;
use super::parse::CommandError;
use super::spec::{Flags, KeySpec, Spec, arity_fits};
use super::table::{Id, TABLE};
use bytes::Bytes;

/// One subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subcommand {
    /// The command that it belongs to.
    pub container: Id,
    /// `container|name`, in lower case.
    pub full_name: &'static str,
    /// The number of arguments, including both names. `-n` means at least `n`.
    pub arity: i16,
    /// The flags that COMMAND reports.
    pub flags: Flags,
    /// A one-line description.
    pub summary: &'static str,
}

impl Subcommand {
    /// The name without the container, in lower case.
    pub fn name(&self) -> &'static str {
        self.full_name.split_once('|').map_or(self.full_name, |(_, name)| name)
    }

    /// The row of the command that it belongs to.
    pub fn container(&self) -> &'static Spec {
        &TABLE[self.container as usize]
    }

    /// Whether a request of `args` arguments, both names included, has the right number.
    pub fn takes(&self, args: usize) -> bool {
        arity_fits(self.arity, args)
    }

    /// The positions of its key arguments.
    pub fn keys(&self) -> KeySpec {
        let data = self.flags.has(Flags::READONLY) || self.flags.has(Flags::WRITE);
        if data { self.container().keys } else { KeySpec::NONE }
    }

    /// Access control categories, as COMMAND shows them.
    pub fn categories(&self) -> Vec<&'static str> {
        let all = [
            ("@keyspace", self.container == Id::Object || self.full_name == "flotilla|clean"),
            ("@write", self.flags.has(Flags::WRITE) && !self.flags.has(Flags::ADMIN)),
            ("@read", self.flags.has(Flags::READONLY)),
            ("@pubsub", self.flags.has(Flags::PUBSUB)),
            ("@stream", matches!(self.container, Id::Xgroup | Id::Xinfo)),
            ("@admin", self.flags.has(Flags::ADMIN)),
            ("@slow", true),
            ("@dangerous", self.flags.has(Flags::ADMIN) || self.full_name == "flotilla|clean"),
            ("@connection", matches!(self.container, Id::Client | Id::Command | Id::Sentinel)),
            ("@connection", matches!(self.full_name, "flotilla|after" | "flotilla|token")),
            ("@scripting", matches!(self.container, Id::Script | Id::Function)),
        ];
        all.into_iter().filter(|(_, has)| *has).map(|(category, _)| category).collect()
    }
}

/// The optional fields of a subcommand's row. Each overrides that field of the container's row.
pub(crate) struct Details {
    pub(super) origin: Option<Origin>,
    pub(crate) access: Option<KeyAccess>,
    pub(super) between_clusters: Option<&'static str>,
    pub(super) syntax: Option<&'static str>,
}

const INHERITED: Details =
    Details { origin: None, access: None, between_clusters: None, syntax: None };

const ANY_TIME: Flags = Flags::LOADING.and(Flags::STALE);
const SESSION: Flags = ANY_TIME.and(Flags::NOSCRIPT);
const ADMIN: Flags = SESSION.and(Flags::ADMIN);
const INSPECT: Flags = ANY_TIME.and(Flags::ADMIN);
const TOPOLOGY: Flags = Flags::STALE.and(Flags::ADMIN);
const CHANNELS: Flags = ANY_TIME.and(Flags::PUBSUB);
const KILLS: Flags = Flags::NOSCRIPT.and(Flags::ALLOW_BUSY);
const UNLOADS: Flags = Flags::NOSCRIPT.and(Flags::WRITE);
const LOADS: Flags = UNLOADS.and(Flags::DENYOOM);
const TOKEN: &str = "a token is valid in every linked cluster";
const LIST_NAMES: &str = "Lists the subcommands.";

macro_rules! subcommands {
    ($($container:ident $full_name:literal $arity:literal $flags:expr, $summary:expr
       $(, $field:ident: $value:expr)*;)*) => {
        /// The optional fields, in the order of [`SUBCOMMANDS`].
        pub(crate) static SUBCOMMAND_DETAILS: &[Details] =
            &[$(Details { $($field: Some($value),)* ..INHERITED },)*];

        /// All supported subcommands.
        pub const SUBCOMMANDS: &[Subcommand] = &[$(Subcommand {
            container: Id::$container,
            full_name: $full_name,
            arity: $arity,
            flags: $flags,
            summary: $summary,
        },)*];
    };
}

subcommands! {
    Object "object|encoding" 3 Flags::READONLY, "The encoding that Redis would choose for a value; it says nothing of how it is stored here. Looks at 512 elements at most.",
        syntax: "key";
    Object "object|freq" 3 Flags::READONLY, "The error of Redis without an LFU policy, since no accesses are counted.",
        syntax: "key";
    Object "object|help" 2 ANY_TIME, LIST_NAMES;
    Object "object|idletime" 3 Flags::READONLY, "0 for a key that exists: no access times are kept.",
        syntax: "key";
    Object "object|refcount" 3 Flags::READONLY, "1 for a key that exists: values are not shared.",
        syntax: "key";

    Acl "acl|cat" -2 SESSION, "The categories, or the commands of one.",
        syntax: "[category]";
    Acl "acl|deluser" -3 ADMIN, "Deletes users from the cluster and closes their connections.",
        syntax: "user...";
    Acl "acl|dryrun" -4 ADMIN, "Whether a user may execute a command, without executing it.",
        syntax: "user command [argument]...";
    Acl "acl|genpass" -2 SESSION, "A random password of 256 bits, or of as many as given.",
        syntax: "[bits]";
    Acl "acl|getuser" 3 ADMIN, "The flags, password hashes and rights of a user.",
        syntax: "user";
    Acl "acl|help" 2 ANY_TIME, LIST_NAMES;
    Acl "acl|list" 2 ADMIN, "All users with their rules.";
    Acl "acl|load" 2 ADMIN, "The error of Redis without an ACL file: users are not read from one.";
    Acl "acl|log" -2 ADMIN, "The latest denied commands and failed logins on this node; RESET clears them.",
        syntax: "[count | RESET]";
    Acl "acl|save" 2 ADMIN, "The error of Redis without an ACL file: every change is stored at once.";
    Acl "acl|setuser" -3 ADMIN, "Creates a user or applies rules to it, on all nodes of the cluster.",
        syntax: "user [rule]...";
    Acl "acl|users" 2 ADMIN, "The names of all users.";
    Acl "acl|whoami" 2 SESSION, "The name of the connection's user.";

    Xgroup "xgroup|create" -5 Flags::WRITE.and(Flags::DENYOOM), "key group id [MKSTREAM] [ENTRIESREAD n]: creates a consumer group that reads after an ID, or after the last one if that is $.",
        syntax: "key group (id | $) [MKSTREAM] [ENTRIESREAD count]";
    Xgroup "xgroup|createconsumer" 5 Flags::WRITE.and(Flags::DENYOOM), "key group consumer: creates a consumer.",
        syntax: "key group consumer";
    Xgroup "xgroup|delconsumer" 5 Flags::WRITE, "key group consumer: removes a consumer and its pending entries.",
        access: KeyAccess::REMOVES,
        syntax: "key group consumer";
    Xgroup "xgroup|destroy" 4 Flags::WRITE, "key group: removes a consumer group.",
        access: KeyAccess::REMOVES,
        syntax: "key group";
    Xgroup "xgroup|help" 2 ANY_TIME, LIST_NAMES;
    Xgroup "xgroup|setid" -5 Flags::WRITE, "key group id [ENTRIESREAD n]: sets a group's last delivered ID.",
        access: KeyAccess::UPDATES,
        syntax: "key group (id | $) [ENTRIESREAD count]";

    Xinfo "xinfo|consumers" 4 Flags::READONLY, "key group: the consumers of a group.",
        syntax: "key group";
    Xinfo "xinfo|groups" 3 Flags::READONLY, "key: the consumer groups of a stream.",
        syntax: "key";
    Xinfo "xinfo|help" 2 ANY_TIME, LIST_NAMES;
    Xinfo "xinfo|stream" -3 Flags::READONLY, "key [FULL [COUNT n]]: a stream's counters, and with FULL its entries and groups.",
        syntax: "key [FULL [COUNT count]]";

    Client "client|caching" 3 SESSION, "YES or NO: whether the keys of the next command are tracked, under OPTIN or OPTOUT.",
        syntax: "(YES | NO)";
    Client "client|getname" 2 SESSION, "The connection's name.";
    Client "client|getredir" 2 SESSION, "The client that gets this one's invalidations: 0 for itself, -1 if tracking is off.";
    Client "client|help" 2 ANY_TIME, LIST_NAMES;
    Client "client|id" 2 SESSION, "The connection's id, never reused within this process.";
    Client "client|info" 2 SESSION, "The connection's line of CLIENT LIST.";
    Client "client|kill" -3 ADMIN, "Closes connections of this node, by ID, TYPE, USER, ADDR, LADDR, MAXAGE and SKIPME.",
        syntax: "(address | (ID id | TYPE type | USER user | ADDR address | LADDR address | \
            MAXAGE seconds | SKIPME (YES | NO))...)";
    Client "client|list" -2 ADMIN, "A line for each connection of this node, by TYPE or by ID.",
        syntax: "[TYPE type | ID id...]";
    Client "client|no-evict" 3 ADMIN, "ON or OFF: no connection is ever evicted, so there is nothing to change.",
        syntax: "(ON | OFF)";
    Client "client|no-touch" 3 SESSION, "ON or OFF: no access times are kept, so only the flag in CLIENT LIST changes.",
        origin: Origin::Redis(7, 2),
        syntax: "(ON | OFF)";
    Client "client|pause" -3 ADMIN, "Holds back ALL commands, or each WRITE, of this node's clients for so many milliseconds.",
        syntax: "milliseconds [WRITE | ALL]";
    Client "client|unpause" 2 ADMIN, "Ends CLIENT PAUSE.";
    Client "client|reply" 3 SESSION, "ON, OFF or SKIP: which replies are sent.",
        syntax: "(ON | OFF | SKIP)";
    Client "client|setinfo" 4 SESSION, "LIB-NAME or LIB-VER: what CLIENT LIST says of the client's library.",
        origin: Origin::Redis(7, 2),
        syntax: "(LIB-NAME | LIB-VER) value";
    Client "client|setname" 3 SESSION, "Names the connection, for CLIENT LIST.",
        syntax: "name";
    Client "client|tracking" -3 SESSION, "ON or OFF: invalidations for client-side caching, with REDIRECT, BCAST, PREFIX, OPTIN, OPTOUT and NOLOOP.",
        syntax: "(ON | OFF) [REDIRECT id] [PREFIX prefix]... [BCAST] [OPTIN | OPTOUT] [NOLOOP]";
    Client "client|trackinginfo" 2 SESSION, "The connection's tracking options.";
    Client "client|unblock" -3 ADMIN, "Ends the wait of another connection of this node in a command such as BLPOP, as if its time were up (TIMEOUT) or with an error (ERROR): 1 if it waited, else 0.",
        syntax: "id [TIMEOUT | ERROR]";

    Command "command|count" 2 ANY_TIME, "How many commands there are, without subcommands.";
    Command "command|docs" -2 ANY_TIME, "What commands do, by name or all.",
        syntax: "[command]...";
    Command "command|getkeys" -4 ANY_TIME, "Which arguments of a command are keys.",
        syntax: "command argument...";
    Command "command|getkeysandflags" -4 ANY_TIME, "The keys of a command, each with what the command does to it.",
        syntax: "command argument...";
    Command "command|help" 2 ANY_TIME, LIST_NAMES;
    Command "command|info" -2 ANY_TIME, "Arity, flags and keys of commands, by name or all.",
        syntax: "[command]...";
    Command "command|list" -2 ANY_TIME, "Names of commands and subcommands, with FILTERBY MODULE, ACLCAT or PATTERN.",
        syntax: "[FILTERBY (MODULE name | ACLCAT category | PATTERN pattern)]";

    Config "config|get" -3 ADMIN, "Settings of this node that match a pattern, under Redis' names where they exist.",
        syntax: "pattern...";
    Config "config|help" 2 ANY_TIME, LIST_NAMES;
    Config "config|resetstat" 2 ADMIN, "Sets the counters of INFO to zero.";
    Config "config|set" -4 ADMIN, "Changes the settings that can change at run time, all or none. Any other accepts only the value that it has.",
        syntax: "(setting value)...";

    Slowlog "slowlog|get" -2 INSPECT, "The newest entries: 10, so many, or all for -1.",
        syntax: "[count]";
    Slowlog "slowlog|help" 2 ANY_TIME, LIST_NAMES;
    Slowlog "slowlog|len" 2 INSPECT, "How many entries there are.";
    Slowlog "slowlog|reset" 2 INSPECT, "Removes all entries.";

    Latency "latency|doctor" 2 ADMIN, "A summary of the spikes, as text.";
    Latency "latency|graph" 3 ADMIN, "An event's spikes as a bar chart.",
        syntax: "event";
    Latency "latency|help" 2 ANY_TIME, LIST_NAMES;
    Latency "latency|histogram" -2 ADMIN, "Cumulative histograms of the durations of commands, by name or all.",
        syntax: "[command]...";
    Latency "latency|history" 3 ADMIN, "The times and durations of an event's spikes.",
        syntax: "event";
    Latency "latency|latest" 2 ADMIN, "The latest and the longest spike of each event.";
    Latency "latency|reset" -2 ADMIN, "Removes the spikes of events, by name or all.",
        syntax: "[event]...";

    Memory "memory|doctor" 2 Flags::NONE, "The memory of this node and of its clients, as text, with warnings.";
    Memory "memory|help" 2 ANY_TIME, LIST_NAMES;
    Memory "memory|stats" 2 Flags::NONE, "The resident memory of this node, its peak, and what clients hold.";
    Memory "memory|usage" -3 Flags::READONLY, "The bytes of a key's rows before compression, estimated from SAMPLES elements: 5, or all for 0.",
        syntax: "key [SAMPLES count]";

    Module "module|help" 2 ANY_TIME, LIST_NAMES;
    Module "module|list" 2 Flags::ADMIN.and(Flags::NOSCRIPT), "An empty list.";

    PubSub "pubsub|channels" -2 CHANNELS, "The channels that have subscribers, all or by a pattern.",
        syntax: "[pattern]";
    PubSub "pubsub|help" 2 ANY_TIME, LIST_NAMES;
    PubSub "pubsub|numpat" 2 CHANNELS, "How many different patterns have subscribers.";
    PubSub "pubsub|numsub" -2 CHANNELS, "How many subscribers each of the channels has.",
        syntax: "[channel]...";
    PubSub "pubsub|shardchannels" -2 CHANNELS, "The shard channels that have subscribers, all or by a pattern.",
        syntax: "[pattern]";
    PubSub "pubsub|shardnumsub" -2 CHANNELS, "How many subscribers each of the shard channels has.",
        syntax: "[channel]...";

    Script "script|exists" -3 Flags::NOSCRIPT, "Whether a node of this cluster has cached the scripts with these digests.",
        syntax: "digest...";
    Script "script|flush" -2 Flags::NOSCRIPT, "Empties the script cache of every node that can be reached.",
        syntax: "[ASYNC | SYNC]";
    Script "script|help" 2 ANY_TIME, LIST_NAMES;
    Script "script|kill" 2 KILLS, "Stops long-running scripts, and discards their writes.";
    Script "script|load" 3 Flags::NOSCRIPT.and(Flags::STALE), "Compiles and caches a script, and returns its digest.",
        syntax: "script";

    Function "function|delete" 3 UNLOADS, "Deletes a library.",
        syntax: "library";
    Function "function|dump" 2 Flags::NOSCRIPT, "All libraries as one payload, in the format of Redis.";
    Function "function|flush" -2 UNLOADS, "Deletes all libraries.",
        syntax: "[ASYNC | SYNC]";
    Function "function|help" 2 ANY_TIME, LIST_NAMES;
    Function "function|kill" 2 KILLS, "Stops long-running functions, and discards their writes.";
    Function "function|list" -2 Flags::NOSCRIPT, "The libraries and their functions, with LIBRARYNAME and WITHCODE.",
        syntax: "[LIBRARYNAME pattern] [WITHCODE]";
    Function "function|load" -3 LOADS, "Stores a library, with REPLACE.",
        syntax: "[REPLACE] code";
    Function "function|restore" -3 LOADS, "Stores the libraries of a payload, with APPEND, REPLACE or FLUSH.",
        syntax: "payload [APPEND | REPLACE | FLUSH]";
    Function "function|stats" 2 KILLS, "The numbers of libraries and functions.";

    Sentinel "sentinel|get-master-addr-by-name" 3 SESSION, "The host and port of a node that takes writes, or nil if none is known.",
        syntax: "name";
    Sentinel "sentinel|help" 2 ANY_TIME, LIST_NAMES;
    Sentinel "sentinel|master" 3 SESSION, "That node, with its flags.",
        syntax: "name";
    Sentinel "sentinel|masters" 2 SESSION, "The same for every name whose master is known.";
    Sentinel "sentinel|replicas" 3 SESSION, "Live nodes outside the home.",
        syntax: "name";
    Sentinel "sentinel|sentinels" 3 SESSION, "The other live nodes of this cluster and, with a home, of its peers.",
        syntax: "name";
    Sentinel "sentinel|slaves" 3 SESSION, "The same as REPLICAS.",
        syntax: "name";

    Flotilla "flotilla|after" 4 Flags::NOSCRIPT, "token timeout: waits until this cluster has the writes of a token.",
        between_clusters: TOKEN,
        syntax: "token milliseconds";
    Flotilla "flotilla|backup" -3 ADMIN, "A request of `flotilla backup` to a standalone node. Needs the right to read all keys.",
        syntax: "request...";
    Flotilla "flotilla|clean" -3 Flags::WRITE.and(Flags::NOSCRIPT), "PREFIX prefix or ALLKEYS, then [FROM name] [TO name] [TIME start end [FIELD n] [SEPARATOR c]] [WRITTEN start end] [DRYRUN] [CURSOR cursor]: deletes the selected keys as DEL does, and counts them.",
        between_clusters: "a DEL of each key",
        syntax: "(PREFIX prefix | ALLKEYS) [FROM name] [TO name] [TIME start end [FIELD number] \
            [SEPARATOR character]] [WRITTEN start end] [DRYRUN] [CURSOR cursor]";
    Flotilla "flotilla|conflicts" -2 Flags::READONLY, "[KEY key] [COUNT n]: writes that lost against another cluster's, the newest first.",
        between_clusters: "lists the writes that lost when this cluster merged; another cluster may know of others",
        syntax: "[KEY name] [COUNT count]";
    Flotilla "flotilla|help" 2 ANY_TIME, LIST_NAMES;
    Flotilla "flotilla|range" -3 Flags::READONLY, "prefix [AFTER key] [FROM a] [TO b] [COUNT n] [TYPE type] [REV] [WITHVALUES]: a page of the keys under a prefix that fixes their slot, in key order.",
        syntax: "prefix [AFTER name] [FROM name] [TO name] [COUNT count] [TYPE type] [REV] \
            [WITHVALUES]";
    Flotilla "flotilla|restore" -3 ADMIN.and(Flags::WRITE), "A request of `flotilla restore` to a standalone node. Needs the right to write all keys.",
        syntax: "request...";
    Flotilla "flotilla|token" 2 Flags::NOSCRIPT, "A token for the connection's writes so far, for AFTER in another cluster.",
        between_clusters: TOKEN;

    Cluster "cluster|count-failure-reports" 3 TOPOLOGY, "1 if the placement driver considers the node dead, else 0.",
        syntax: "node-id";
    Cluster "cluster|countkeysinslot" 3 Flags::STALE, "How many keys a slot has, whichever node serves it. Visits them all.",
        syntax: "slot";
    Cluster "cluster|getkeysinslot" 4 Flags::STALE, "So many keys of a slot, whichever node serves it.",
        syntax: "slot count";
    Cluster "cluster|myshardid" 2 Flags::STALE, "An id that a master shares with its replicas in CLUSTER NODES.",
        origin: Origin::Redis(7, 2);
    Cluster "cluster|replicas" 3 TOPOLOGY, "The lines of CLUSTER NODES for a master's replicas.",
        syntax: "node-id";
    Cluster "cluster|slaves" 3 TOPOLOGY, "The old name of CLUSTER REPLICAS.",
        syntax: "node-id";
    Cluster "cluster|help" 2 ANY_TIME, LIST_NAMES;
    Cluster "cluster|info" 2 Flags::STALE, "Whether all slots are served, and by how many nodes.";
    Cluster "cluster|keyslot" 3 Flags::STALE, "The slot of a key.",
        syntax: "name";
    Cluster "cluster|links" 2 Flags::STALE, "None: nodes have no connections of Redis Cluster's kind.";
    Cluster "cluster|myid" 2 Flags::STALE, "This node's id, as in the other CLUSTER replies.";
    Cluster "cluster|nodes" 2 Flags::STALE, "The nodes and their slots, as lines.";
    Cluster "cluster|shards" 2 Flags::STALE, "The groups of the namespace with their slots and nodes.";
    Cluster "cluster|slots" 2 Flags::STALE, "Ranges of slots with their nodes, the leader first.";
}

/// Whether a command has subcommands. A table lookup, because it is called for every request.
pub fn is_container(id: Id) -> bool {
    const CONTAINERS: [bool; 512] = {
        let (mut all, mut at) = ([false; 512], 0);
        while at < SUBCOMMANDS.len() {
            all[SUBCOMMANDS[at].container as usize] = true;
            at += 1;
        }
        all
    };
    CONTAINERS.get(id as usize) == Some(&true)
}

/// The subcommands of a command; most have none.
pub fn subcommands_of(container: Id) -> impl Iterator<Item = &'static Subcommand> {
    SUBCOMMANDS.iter().filter(move |sub| sub.container == container)
}

/// Finds a subcommand by name, ignoring case.
pub fn named_subcommand(container: Id, name: &[u8]) -> Option<&'static Subcommand> {
    subcommands_of(container).find(|sub| name.eq_ignore_ascii_case(sub.name().as_bytes()))
}

/// Finds the subcommand that `args[1]` names, and checks its arity.
pub fn subcommand(container: Id, args: &[Bytes]) -> Result<&'static Subcommand, CommandError> {
    let given = args.get(1).map_or(&[][..], |name| name);
    match named_subcommand(container, given) {
        None => {
            let name = args.first().map_or("", |name| std::str::from_utf8(name).unwrap_or(""));
            Err(CommandError::subcommand(name, given))
        }
        Some(sub) if !sub.takes(args.len()) => Err(CommandError::arity(sub.full_name)),
        Some(sub) => Ok(sub),
    }
}
