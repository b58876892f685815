//! The metrics of PD.

use super::{Metric, Table, counter, gauge, histogram};

pub(super) const TABLES: &[Table] = &[("Placement driver", PLACEMENT_DRIVER)];

const PLACEMENT_DRIVER: &[Metric] = &[
    gauge("flotilla_pd_leads", "", "1 if this PD is the leader."),
    gauge("flotilla_pd_problems", "", "Number of problems that `flotilla status` lists."),
    gauge(
        "flotilla_pd_crisis_namespaces",
        "`kind`: `writes-stopped`, `one-copy`",
        "Namespaces in that crisis, as far as this cluster can see.",
    ),
    gauge("flotilla_pd_home_open", "`namespace`", "1 while this cluster is the open home."),
    gauge(
        "flotilla_pd_home_leased",
        "`namespace`",
        "1 while this PD hears that the [automatic home](../operate/automatic-failover.md) \
         holds its lease.",
    ),
    gauge(
        "flotilla_pd_home_alone",
        "`namespace`",
        "1 while the home acknowledges writes without a peer, despite `--wait-regions 1`.",
    ),
    gauge("flotilla_pd_failover_possible", "`namespace`", "1 if a standby could take over now."),
    gauge(
        "flotilla_pd_voters_absent",
        "`namespace`",
        "Voters that are unreachable or still learning.",
    ),
    counter(
        "flotilla_pd_automatic_failovers_total",
        "",
        "Takeovers that this PD has made or learned of.",
    ),
    gauge("flotilla_pd_map_epoch", "", "Epoch of the cluster map."),
    gauge(
        "flotilla_pd_nodes",
        "`state`: `alive`, `silent`",
        "Registered nodes. A node counts as `silent` after 3 s without a heartbeat.",
    ),
    gauge(
        "flotilla_pd_syncers",
        "`state`: `alive`, `silent`",
        "Registered syncers. A syncer counts as `silent` after 1 s without a heartbeat.",
    ),
    gauge(
        "flotilla_pd_namespace_bytes",
        "`namespace`",
        "The [size](../concepts/namespaces.md#size-limit) of one copy of the namespace. NaN if \
         unknown.",
    ),
    gauge("flotilla_pd_namespace_max_bytes", "`namespace`", "Its size limit. NaN if it has none."),
    gauge(
        "flotilla_pd_namespace_over_limit",
        "`namespace`",
        "1 while its size limit refuses commands that add data.",
    ),
    gauge("flotilla_pd_groups", "", "Raft groups in the cluster."),
    gauge("flotilla_pd_groups_leaderless", "", "Groups without a leader that has a majority."),
    gauge(
        "flotilla_pd_groups_under_replicated",
        "",
        "Groups with a replica that is down, not running, or more than 5 s behind.",
    ),
    gauge(
        "flotilla_pd_link_lag_seconds",
        "`peer`",
        "The [replication lag](../operate/monitoring.md#replication-lag) that `flotilla lag` \
         shows. NaN if unknown.",
    ),
    gauge(
        "flotilla_pd_safe_timestamp_seconds",
        "`peer`, `namespace`, `direction`",
        "The [safe time](../develop/regions.md#safe-time) in seconds since 1970: up to when this \
         cluster has the peer's writes (`received`), or the peer has this cluster's \
         (`delivered`). NaN if unknown.",
    ),
    counter(
        "flotilla_pd_requests_total",
        "`method`, such as `node_heartbeat`",
        "RPC requests received.",
    ),
    counter(
        "flotilla_pd_refused_total",
        "`method`",
        "RPC requests refused as unauthorised or invalid.",
    ),
    histogram("flotilla_pd_commit_seconds", "", "Time to write a change to PD's store."),
];
