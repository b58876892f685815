//! The metrics of a node.

use super::{Metric, Table, counter, gauge, histogram, summary};

pub(super) const TABLES: &[Table] = &[
    ("Clients and commands", CLIENTS_AND_COMMANDS),
    ("Raft groups", RAFT_GROUPS),
    ("Archives and restores", ARCHIVES_AND_RESTORES),
    ("Log and storage", LOG_AND_STORAGE),
    ("Replication between clusters", REPLICATION_BETWEEN_CLUSTERS),
];

const CLIENTS_AND_COMMANDS: &[Metric] = &[
    gauge(
        "flotilla_clients",
        "`door`: `plain`, `cluster`",
        "Open client connections, by port. `plain` includes `forwarding_port`, `sentinel_port` \
         and `sentinel_replica_port`.",
    ),
    gauge("flotilla_clients_waiting", "", "Clients blocked in a command such as `BLPOP`."),
    counter("flotilla_clients_accepted_total", "", "Connections accepted."),
    counter(
        "flotilla_clients_rejected_total",
        "",
        "Connections refused at `limits.connections_max`, or at the [lower \
         limit](../operate/sizing.md#memory-and-open-files) that open files allow.",
    ),
    counter(
        "flotilla_clients_closed_total",
        "`reason`: `protocol`, `output_limit`, `output_stall`, `idle`, `stranger`, `memory`, \
         `killed`, `message_gap`, `home_moved`, `loading`, `shutdown`",
        "Connections that the node closed. `output_limit` and `message_gap` are [subscribers that \
         fell behind](limits.md#pubsub). `output_stall` is a client that stopped reading, and \
         `stranger` one that did not authenticate in time. `memory` is one whose request did not \
         fit `limits.clients_memory_max`, or that stopped reading while another reply needed its \
         memory. `loading` wrote to the forwarding port after `-LOADING`.",
    ),
    counter(
        "flotilla_client_tls_failures_total",
        "",
        "Clients whose TLS handshake failed or timed out, or that did not use TLS. The log has \
         the cause.",
    ),
    counter(
        "flotilla_acl_denied_total",
        "`reason`: `auth`, `command`, `key`, `channel`, `namespace`",
        "Failed logins, and commands that a [user](../operate/security.md#users) lacked a right \
         for.",
    ),
    gauge(
        "flotilla_api_connections",
        "",
        "Open connections to the [HTTP API](http-api.md). Those that are served also count as \
         clients of the plain port.",
    ),
    counter(
        "flotilla_api_requests_total",
        "`path`, `status`",
        "Responses of the HTTP API. An unknown path counts as `other`.",
    ),
    counter("flotilla_client_bytes_total", "`way`: `in`, `out`", "Bytes from and to clients."),
    counter("flotilla_commands_total", "`command`; `status`: `ok`, `error`", "Commands answered."),
    histogram(
        "flotilla_command_seconds",
        "`class`: `read`, `write`, `transaction`, `connection`",
        "Time from reading a batch of requests to having a command's reply, without time spent \
         blocked.",
    ),
    counter(
        "flotilla_transactions_total",
        "`outcome`: `done`, `changed`, `refused`",
        "Transactions that this node evaluated as leader. `changed` means that a watched key had \
         changed.",
    ),
    counter(
        "flotilla_scripts_stopped_total",
        "",
        "Scripts that this node, as leader, stopped at a \
         [limit](../develop/scripting.md#errors-and-limits).",
    ),
    counter(
        "flotilla_scripts_waited_total",
        "",
        "Scripts that had to wait for this node's \
         [memory for scripts](../develop/scripting.md#memory).",
    ),
    counter(
        "flotilla_mixed_slots_total",
        "`namespace`, `command`",
        "Requests that [mix slots](../concepts/namespaces.md#requests-that-mix-slots), which more \
         partitions may refuse. A transaction counts as `exec`, or as `txn` if it has conditions.",
    ),
    counter(
        "flotilla_large_write_pieces_total",
        "`phase`: `staged`, `installed`",
        "Pieces of [large commands](../develop/large-commands.md), and of large keys restored in \
         place, that this node has prepared (`staged`) or applied (`installed`) as leader. A \
         linked cluster only applies them.",
    ),
    counter(
        "flotilla_large_write_waits_total",
        "",
        "Large commands, and the writes, transactions and scripts that waited for one.",
    ),
    counter("flotilla_forwarded_total", "", "Requests forwarded to a leader on another node."),
    counter(
        "flotilla_forwarding_writes_total",
        "`outcome`: `done`, `unknown`, `not_applied`",
        "Writes on `forwarding_port` whose home was another cluster. `done` means that the client \
         got the home's reply, which may be an error.",
    ),
    histogram(
        "flotilla_forwarding_seconds",
        "",
        "Time that a request with such writes took, including retries and the wait for them to \
         arrive locally.",
    ),
    counter(
        "flotilla_forwarding_frames_total",
        "",
        "Frames that this node sent to a home. Under load, one has the writes of many clients.",
    ),
    counter(
        "flotilla_forwarding_accepted_total",
        "",
        "Writes that this node accepted from the forwarding ports of other clusters.",
    ),
    counter(
        "flotilla_forwarding_resolved_total",
        "`outcome`: `applied`, `absent`",
        "Unanswered forwarded writes whose outcome was found out.",
    ),
    counter("flotilla_unknown_outcomes_total", "", "Writes answered with `-UNKNOWN`."),
    counter("flotilla_leased_reads_total", "", "Reads served under a follower read lease."),
    counter(
        "flotilla_read_lease_waits_total",
        "",
        "Times that a leader waited for a read lease to expire.",
    ),
    counter(
        "flotilla_expired_keys_total",
        "",
        "Expired keys deleted, or left to compactions, in namespaces that are not synced. Only \
         leaders count them.",
    ),
    gauge(
        "flotilla_expiry_backlog_seconds",
        "`group`",
        "Time since the oldest key or hash field that awaits removal expired. In a synced \
         namespace it includes the wait for all peers. Only the leader reports it.",
    ),
];

const RAFT_GROUPS: &[Metric] = &[
    gauge("flotilla_group_leads", "`group`", "1 if this node leads the group, else 0."),
    gauge(
        "flotilla_group_applied_index",
        "`group`",
        "Last log index that this replica has applied.",
    ),
    gauge("flotilla_groups_parked", "`as`: `leader`, `follower`", "Quiesced groups on this node."),
    gauge("flotilla_node_ready", "", "1 if `/ready` returns 200, else 0."),
    gauge(
        "flotilla_groups_without_leader",
        "",
        "Local replicas that are not in contact with a leader that has a majority.",
    ),
    gauge("flotilla_nodes_unreachable", "", "Other nodes that do not answer this node's probes."),
    counter(
        "flotilla_raft_leader_changes_total",
        "",
        "Elections and leader transfers that this node's replicas have seen, sampled once a \
         second.",
    ),
    gauge(
        "flotilla_raft_groups_backing_off",
        "",
        "Local replicas that delay their next election, because their group has had several lately.",
    ),
    gauge(
        "flotilla_task_cpu_seconds",
        "`task`",
        "CPU time since the start, estimated from a sample, of the tasks that use one core each: \
         the `evaluator` and `apply` of each group, and the node's `log` writer.",
    ),
    gauge(
        "flotilla_clock_ahead_ms",
        "`group`",
        "Deprecated: `flotilla_clock_ahead_seconds` in milliseconds.",
    ),
    gauge(
        "flotilla_clock_ahead_seconds",
        "`group`",
        "How far the leader's wall clock is ahead of the median of the voters' clocks. The leader \
         caps its timestamps at 500 ms ahead.",
    ),
    summary("flotilla_entry_bytes", "", "Size of proposed log entries."),
    counter(
        "flotilla_entries_fenced_total",
        "",
        "Log entries that the sequence guard rejected, so that they had no effect. This is \
         unrelated to fencing a cluster.",
    ),
    counter(
        "flotilla_raft_catch_up_sent_bytes_total",
        "",
        "Bytes of old log entries sent to lagging replicas.",
    ),
    gauge(
        "flotilla_raft_catch_up_share",
        "",
        "Fraction of `raft.catch_up_bytes_per_second` currently allowed, from 1/32 to 1. It falls \
         while the node is busy.",
    ),
    counter("flotilla_raft_snapshot_sent_bytes_total", "", "Bytes of Raft snapshots sent."),
    counter("flotilla_raft_snapshot_received_bytes_total", "", "Bytes of Raft snapshots received."),
    gauge(
        "flotilla_log_held_bytes",
        "",
        "Log bytes kept, regardless of the backlog budget, for replicas and peers that are behind \
         and progressing.",
    ),
    gauge(
        "flotilla_log_receivers_outrun",
        "",
        "Replicas and peers of this node's leaders that do not catch up at the current write rate. \
         `flotilla status` names the remedy.",
    ),
    counter(
        "flotilla_log_holds_given_up_total",
        "`reason`",
        "Purges of log that such a replica or peer still needed: `stalled`, `disk` or `memory`.",
    ),
];

const ARCHIVES_AND_RESTORES: &[Metric] = &[
    gauge(
        "flotilla_archives",
        "",
        "Continuous archives that follow the groups which this node leads.",
    ),
    gauge(
        "flotilla_archive_lag_seconds",
        "",
        "Age of the oldest write that an archive may lack. Archives report every 10 s, so the \
         true lag is up to that much lower.",
    ),
    gauge("flotilla_archive_gaps", "", "Gaps that the archives have recorded."),
    gauge(
        "flotilla_archives_without_base",
        "",
        "Archives that are taking their first base, or a new one after a gap.",
    ),
    gauge("flotilla_exports", "", "Exports that follow the groups which this node leads."),
    gauge(
        "flotilla_export_lag_seconds",
        "",
        "Age of the oldest write that an export may lack. Exports report every 10 s, so the true \
         lag is up to that much lower.",
    ),
    gauge("flotilla_export_gaps", "", "Gaps that the exports have counted."),
    gauge(
        "flotilla_groups_restoring",
        "",
        "Groups that refuse clients because a restore has not finished.",
    ),
];

const LOG_AND_STORAGE: &[Metric] = &[
    counter("flotilla_log_bytes_total", "", "Bytes written to the Raft log."),
    counter("flotilla_log_syncs_total", "", "Synced writes to the Raft log."),
    histogram("flotilla_log_sync_seconds", "", "Duration of a synced write."),
    summary("flotilla_log_batch_entries", "", "Entries per synced write."),
    gauge("flotilla_log_disk_bytes", "", "Size of the Raft log on disk."),
    gauge("flotilla_log_tail_bytes", "", "Size of the recent entries held in memory."),
    counter(
        "flotilla_log_disk_reads_total",
        "",
        "Log reads that went to disk because the entries were no longer in memory.",
    ),
    gauge(
        "flotilla_disk_free_bytes",
        "",
        "Free space of the data directory, including the node's ballast.",
    ),
    gauge(
        "flotilla_replicas_stopped",
        "",
        "Replicas that refuse entries or a snapshot for lack of disk space.",
    ),
    gauge(
        "flotilla_disk_reserve_bytes",
        "",
        "Free space below which the node refuses writes: `limits.disk_reserve`.",
    ),
    gauge(
        "flotilla_namespace_bytes",
        "`namespace`",
        "Estimated size of this node's replicas of the namespace on disk, updated every 10 s. It \
         excludes the Raft log and rows that are not flushed yet.",
    ),
    gauge(
        "flotilla_storage_pressure",
        "",
        "Write throttle, from 0 (off) to 1 (strongest). It rises as flushes and compactions fall \
         behind.",
    ),
    counter(
        "flotilla_storage_prefetched_rows_total",
        "",
        "Rows that were loaded ahead of their commands. It grows only while reads from RocksDB \
        are slow.",
    ),
    counter(
        "flotilla_storage_shed_requests_total",
        "",
        "Write requests that the throttle shed before evaluation. The server retries them for up \
         to 5 s.",
    ),
    gauge(
        "flotilla_storage_pending_compaction_bytes",
        "",
        "RocksDB's estimate of pending compaction work.",
    ),
    gauge(
        "flotilla_storage_garbage_bytes",
        "",
        "Estimated bytes of deleted, shrunken or expired data that the node has not \
         [reclaimed](../internals/storage.md#reclaiming-space) yet. It may stay above 0 while the \
         garbage is a small part of the data.",
    ),
    counter(
        "flotilla_storage_reclaim_compactions_total",
        "",
        "Range compactions that the node ran to drop deleted data.",
    ),
    gauge(
        "flotilla_storage_damaged",
        "",
        "1 from when the node finds its stores damaged or rolled back until its replicas are \
         rebuilt or repaired.",
    ),
    gauge(
        "flotilla_scrub_backlog_bytes",
        "",
        "Estimated bytes on disk that the running scrub has yet to read, updated about once a \
         minute. 0 between passes.",
    ),
    gauge(
        "flotilla_storage_rows_estimate",
        "",
        "RocksDB's estimate of the number of rows. One key can have many rows.",
    ),
    gauge("flotilla_storage_block_cache_bytes", "", "Memory used by the block cache."),
    gauge("flotilla_storage_row_cache_bytes", "", "Memory used by the row cache."),
    counter("flotilla_storage_row_cache_hits_total", "", "Row cache hits."),
    counter("flotilla_storage_row_cache_misses_total", "", "Row cache misses."),
];

const REPLICATION_BETWEEN_CLUSTERS: &[Metric] = &[
    gauge(
        "flotilla_backlog_bytes",
        "`group`",
        "Log bytes after the lowest position that peers have acknowledged.",
    ),
    gauge(
        "flotilla_backlog_budget_bytes",
        "",
        "Backlog of one group beyond which a peer needs a full sync: PD's `backlog_budget_bytes`.",
    ),
    gauge(
        "flotilla_node_link_lag_seconds",
        "`peer`",
        "Age of the oldest client write that the peer has not acknowledged, in the groups that \
         this node leads. It needs neither a syncer nor PD, and can be up to 2 s too high. NaN if \
         unknown.",
    ),
    counter(
        "flotilla_shipped_messages_dropped_total",
        "",
        "Pub/sub messages from other clusters that were dropped because they were older than 60 \
         s.",
    ),
    counter(
        "flotilla_home_refused_writes_total",
        "",
        "Writes that this node refused as leader, because another cluster is the home of their \
         namespace or the home has lost its lease.",
    ),
    counter(
        "flotilla_home_unconfirmed_replies_total",
        "",
        "Batches of writes to an automatic home that got `UNKNOWN`, because the lease ended or no \
         peer confirmed them.",
    ),
    counter(
        "flotilla_merged_effects_total",
        "",
        "Effects from other clusters that this node merged as leader.",
    ),
    counter(
        "flotilla_merge_scanned_rows_total",
        "",
        "Rows read to compare or send them in full syncs, and to find cut-off writes.",
    ),
    counter(
        "flotilla_merge_losers_total",
        "`kind`: `register`, `expiry`, `type`, `floor`, `replaced`",
        "Writes that lost a conflict. [Merge rules](../concepts/merge-rules.md#conflicts) \
         explains the kinds.",
    ),
    counter(
        "flotilla_collected_total",
        "",
        "Tombstones, expiries and key metadata rows that were garbage-collected.",
    ),
    gauge(
        "flotilla_collect_waiting",
        "`group`",
        "Garbage that the collector examined in its latest step and could not remove yet. \
         `flotilla census` gives the total.",
    ),
    gauge(
        "flotilla_collect_backlog_seconds",
        "`group`",
        "Age of the timestamp of the oldest tombstone that awaits garbage collection, including \
         the wait for all peers. Only the leader reports it.",
    ),
    counter(
        "flotilla_syncer_snapshots_total",
        "",
        "Times that a leader notified a syncer that the syncer is behind the retained log.",
    ),
];
