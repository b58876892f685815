//! The metrics of a syncer.

use super::{Metric, Table, counter, gauge, histogram};

pub(super) const TABLES: &[Table] = &[
    ("Sending", SENDING),
    ("Connections", CONNECTIONS),
    ("Receiving", RECEIVING),
    ("Anti-entropy check", ANTI_ENTROPY_CHECK),
];

const SENDING: &[Metric] = &[
    gauge(
        "flotilla_link_live",
        "`peer`, `group`",
        "1 if the link is making progress, 0 if not. `NaN` once this syncer no longer serves that \
         group and peer.",
    ),
    histogram(
        "flotilla_link_lag_seconds",
        "`peer`",
        "Delay of delivered writes: the time from evaluating one here to committing it in the \
         peer, corrected for clock offset.",
    ),
    histogram(
        "flotilla_link_stage_seconds",
        "`stage`: `learn`, `to_syncer`, `queue`, `link`, `commit_there`",
        "Parts of that delay, per batch. `learn` is evaluation to sending, and consists of \
         `to_syncer` (until the syncer has the committed write) and `queue`. `link` is sending to \
         arrival, and `commit_there` arrival to commit in the peer.",
    ),
    gauge(
        "flotilla_link_age_seconds",
        "`peer`, `group`",
        "The [lag](../internals/link-protocol.md#lag): age of the oldest acknowledged client \
         write that the peer lacks. `NaN` where the syncer cannot know it, or no longer serves \
         that group and peer.",
    ),
    gauge(
        "flotilla_link_backlog_entries",
        "`peer`, `group`",
        "Log entries that the peer has not acknowledged.",
    ),
    gauge("flotilla_link_backlog_bytes", "`peer`, `group`", "Size of that backlog."),
    counter("flotilla_link_sent_batches_total", "`peer`", "Batches sent."),
    counter("flotilla_link_sent_effects_total", "`peer`", "Effects sent."),
    counter(
        "flotilla_link_sent_raw_bytes_total",
        "`peer`",
        "Bytes of effects sent, before compression.",
    ),
    counter(
        "flotilla_link_sent_bytes_total",
        "`peer`",
        "Bytes sent on the log streams, after compression.",
    ),
    counter(
        "flotilla_link_throttled_milliseconds_total",
        "`peer`",
        "Time during which data for the peer waited for the bandwidth cap.",
    ),
    counter("flotilla_merge_sent_bytes_total", "`peer`", "Bytes sent for full syncs."),
];

const CONNECTIONS: &[Metric] = &[
    gauge(
        "flotilla_link_connected",
        "`peer`",
        "1 while the outgoing QUIC connection is up, else 0.",
    ),
    gauge("flotilla_link_rtt_seconds", "`peer`", "Round-trip time of the connection."),
    gauge("flotilla_link_window_bytes", "`peer`", "Congestion window of the connection."),
    gauge("flotilla_link_packets_lost", "`peer`", "Packets lost since the connection opened."),
    gauge(
        "flotilla_link_clock_offset_seconds",
        "`peer`",
        "How far the peer syncer's clock is ahead of this one.",
    ),
];

const RECEIVING: &[Metric] = &[
    counter("flotilla_link_received_batches_total", "", "Batches received."),
    counter("flotilla_link_received_effects_total", "", "Effects received."),
    counter(
        "flotilla_link_gaps_total",
        "",
        "Times that a batch started beyond the cursor and the sender had to rewind.",
    ),
    counter(
        "flotilla_link_parked_total",
        "",
        "Times that a stream was held because its timestamps were ahead of this cluster's clock.",
    ),
    counter(
        "flotilla_link_refused_total",
        "`reason`: `too_many`, `identity`, `protocol`, `lost`",
        "Incoming connections that were refused or closed with an error.",
    ),
    counter("flotilla_merge_received_rows_total", "", "Rows received in full syncs."),
];

const ANTI_ENTROPY_CHECK: &[Metric] = &[
    gauge(
        "flotilla_link_different_slots",
        "`peer`, `group`",
        "Slots that differ between the clusters although no write is in flight.",
    ),
    gauge(
        "flotilla_link_undecided_slots",
        "`peer`, `group`",
        "Slots for which the last complete pass reached no result.",
    ),
    gauge(
        "flotilla_link_audit_age_seconds",
        "`peer`, `group`",
        "Time since the last complete pass. Before the first pass, the time since one became due.",
    ),
    gauge(
        "flotilla_link_audit_backlog_slots",
        "`peer`, `group`",
        "Slots that the running pass has yet to decide. 0 between passes.",
    ),
    counter(
        "flotilla_link_audited_slots_total",
        "`peer`",
        "Slots for which the check reached a result.",
    ),
];
