//! The numeric kinds of RPC requests. A number is never reused for another meaning; the payload has
//! its own version byte.

/// Raft: append entries, or a heartbeat.
pub const RAFT_APPEND: u16 = 1;
/// Raft: ask for a vote.
pub const RAFT_VOTE: u16 = 2;
/// Raft: ask whether a vote could be won, without raising terms.
pub const RAFT_PRE_VOTE: u16 = 3;
/// Raft: a snapshot begins.
pub const SNAPSHOT_BEGIN: u16 = 4;
/// Raft: one chunk of a snapshot.
pub const SNAPSHOT_CHUNK: u16 = 5;
/// Raft: a snapshot is complete.
pub const SNAPSHOT_END: u16 = 6;
/// Raft: transfer leadership.
pub const TRANSFER_LEADER: u16 = 7;
/// Raft: a coalesced heartbeat for all parked groups that the sender leads on the receiver.
pub const RAFT_PARKED: u16 = 8;

/// Execute forwarded commands.
pub const EXEC: u16 = 20;
/// Ask the leader for a read index and the group clock.
pub const READ_INDEX: u16 = 21;
/// Ask the leader for an entry that only moves the group clock.
pub const TICK: u16 = 22;
/// Ask a node for read indexes and group clocks of several groups that it leads.
pub const READ_INDEXES: u16 = 25;
/// Like [`READ_INDEXES`], with read leases where they are granted.
pub const READ_LEASES: u16 = 26;
/// Ask the leader to watch keys, or to execute a transaction.
pub const ASK: u16 = 23;
/// Like [`ASK`], but the reply to a transaction may be provisional. Needs format level 4.
pub const ASK_PROVISIONALLY: u16 = 27;
/// Ask whether a provisional reply may be sent to its client. Needs format level 4.
pub const RELEASE: u16 = 28;
/// Ask the leader to respond when a key exists.
pub const WAIT: u16 = 24;
/// Like [`WAIT`], but also in a group that is not an open home. Needs format level 5.
pub const WAIT_ANYWHERE: u16 = 29;

/// Ask a node for the messages and changed keys of the groups that it leads.
pub const FEED_POLL: u16 = 50;

/// Merge a batch of another cluster's effects.
pub const REMOTE_BATCH: u16 = 30;
/// Ask for the cursors of remote streams.
pub const CURSORS: u16 = 31;
/// Record what a peer cluster has acknowledged.
pub const LINK_FLOOR: u16 = 32;
/// Ask where a link should start.
pub const LINK_SEED: u16 = 33;
/// Ask for digests: of slots, of the keys of a slot, of a replica.
pub const DIGEST: u16 = 34;

/// Apply one step of a full sync from another cluster.
pub const MERGE_STEP: u16 = 35;
/// Take, read or compare a sync snapshot.
pub const FULL_STATE: u16 = 36;

/// Count a replica's rows.
pub const CENSUS: u16 = 37;

/// Ask a leader for what identifies its group's history.
pub const LINK_HISTORY: u16 = 39;

/// Ask how far a node's replicas of several groups have applied.
pub const APPLIED: u16 = 40;

/// A notice to the leader of a synced group.
pub const NOTICE: u16 = 41;

/// Ask a leader for the progress of its group's anti-entropy checks. Needs format level 4.
pub const AUDIT_CHECKPOINTS: u16 = 44;

/// Ask a replica for the keys in which another copy can differ. Needs format level 5.
pub const CHANGES: u16 = 45;

/// Ask a leader how its log continues that of a split group. Needs format level 5.
pub const LINK_SUCCESSION: u16 = 46;

/// Ask a replica whether its group has stored anything, in JSON. Needs format level 6.
pub const COPY_USE: u16 = 47;

/// Ask a replica for the sizes of the groups that a split would make of it, in JSON. Releases
/// before 0.6.0 refuse it.
pub const CHILD_SIZES: u16 = 48;

/// Ask a node's script cache.
pub const SCRIPTS: u16 = 55;

/// Ask a node for the key counts of its replicas of several groups.
pub const KEY_COUNTS: u16 = 60;

/// Ask a leader how far the other nodes have replicated its group's log.
pub const REPLICATED: u16 = 65;

/// Ask a node for its replica port.
pub const REPLICA_PORT: u16 = 66;

/// Ask a node for its default of `cluster_port_keys`. The reply is empty while it has none.
pub const CLUSTER_PORT_KEYS: u16 = 67;

/// Ask a node for the penalty by which `/serving` compares nodes: eight bytes, big-endian.
pub const PENALTY: u16 = 68;

/// A request of `flotilla backup` or `flotilla restore`.
pub const BACKUP: u16 = 120;

/// A request to a placement driver.
pub const PD_CALL: u16 = 100;

/// A request of a PD whose cluster an automatic failover has fenced, to a surviving cluster's PD.
pub const RETURN_CALL: u16 = 145;
/// The same for a read that the surviving PD passes on to one of its nodes.
pub const RETURN_READ: u16 = 146;
/// Tell the leading PD of a cluster about this PD's files with cut-off writes.
pub const RETURN_NOTICES: u16 = 147;

/// Ask a node how far the logs of its replicas go.
pub const REPLICA_LOGS: u16 = 115;
/// Ask a node to snapshot or purge the logs of some replicas.
pub const LOG_ACTION: u16 = 116;
/// Ask a node which replicas its map places on the sender, if that map is newer.
pub const HOSTED: u16 = 117;
/// Ask a leader for a write mark, which covers its group's writes so far.
pub const MARK: u16 = 135;
/// Ask a leader whether its group has the writes of a mark.
pub const ARRIVAL: u16 = 136;
/// Ask a syncer which peers have acknowledged a group's writes.
pub const DELIVERY: u16 = 137;
/// Ask a syncer for the marks of a peer.
pub const PROBE_PEER: u16 = 138;
/// Ask a syncer how far the most advanced peer has acknowledged a group's writes.
pub const DELIVERED: u16 = 139;
/// Ask a syncer for the live nodes and the assignments of all peers.
pub const PEER_NODES: u16 = 150;
/// Ask a syncer for its open incoming streams of namespaces with a home, as JSON.
pub const HOME_STREAMS: u16 = 151;
/// Ask the leading PD of a cluster for the newest part of its dashboard history.
pub const PD_HISTORY: u16 = 140;
/// A request to a voter of automatic failover: a PD or a witness.
pub const FAILOVER: u16 = 141;
/// Ask the leading PD of a cluster about its function libraries, indexes and users.
pub const PD_DEFINITIONS: u16 = 155;
/// PD's request to read or change the function libraries or indexes of a node's groups.
pub const NODE_DEFINITIONS: u16 = 156;
/// Ask a syncer to carry a request to a node of a peer. Needs format level 5.
pub const RELAY: u16 = 160;
/// A syncer delivers the forwarded commands of a peer. Needs format level 5.
pub const RELAYED: u16 = 161;
/// Ask a leader whether its group has the writes of earlier homes. Needs format level 5.
pub const EARLIER_WRITES: u16 = 162;
/// As [`ASK_PROVISIONALLY`], and the leader records the reply. Needs format level 5.
pub const ASK_RECORDED: u16 = 163;
/// Ask a leader for the recorded reply to a forwarded write. Needs format level 5.
pub const RECORDED_REPLY: u16 = 164;
/// Ask a leader to respond when a request no longer waits for a large command. Needs format level 6.
pub const LOCK_POLL: u16 = 165;
/// Ask a syncer how long a namespace's new writes need to reach a peer.
pub const BACKLOG: u16 = 166;
/// Ask a node for the write marks of several groups that it leads. Needs format level 6.
pub const MARKS: u16 = 167;
/// Ask a leader whether its group has received a peer's copy. Needs format level 6.
pub const IS_FILLED: u16 = 168;
/// Tell a node to read a namespace at its home. Needs format level 6.
pub const DETOUR: u16 = 169;
/// Like [`EXEC`] for commands that write, but the replies may be provisional. Needs format level 6.
pub const EXEC_PROVISIONALLY: u16 = 170;
/// Read the events that a PD knows, or have it store some. Releases before 0.6.0 refuse it, like
/// the next three. All have JSON payloads.
#[doc(hidden)]
pub const PD_EVENTS: u16 = 171;
/// Ask a node for its hot keys and clients and its slow requests.
#[doc(hidden)]
pub const ACTIVITY: u16 = 172;
/// Ask a leader what the requests of its group have waited for.
#[doc(hidden)]
pub const WAITS: u16 = 173;
/// Ask a node or a PD for its settings and metrics.
#[doc(hidden)]
pub const PROCESS_REPORT: u16 = 174;
