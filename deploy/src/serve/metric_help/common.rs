//! The metrics of every process.

use super::{Metric, Table, counter, gauge};

pub(super) const TABLES: &[Table] = &[("All processes", ALL_PROCESSES)];

const ALL_PROCESSES: &[Metric] = &[
    gauge(
        "flotilla_build_info",
        "`version`, `format_level`",
        "Always 1. The labels give the release and the highest format level that it supports.",
    ),
    gauge(
        "flotilla_certificate_seconds_left",
        "",
        "Time until the first certificate of the process expires, including that of the client \
         ports.",
    ),
    gauge(
        "flotilla_certificate_authorities",
        "",
        "Certificate authorities that the internal ports trust.",
    ),
    counter(
        "flotilla_certificate_reloads_total",
        "",
        "Changed certificate files that the process has adopted.",
    ),
    gauge(
        "flotilla_certificate_reload_failing",
        "",
        "1 while the certificate files cannot be used, and the process keeps the previous ones.",
    ),
    gauge(
        "flotilla_clock_jump_ignored_seconds",
        "",
        "Size of the [jump ahead](../operate/troubleshooting.md#a-clock-jumps-ahead) of the wall \
         clock that the process is ignoring, else 0.",
    ),
    gauge(
        "flotilla_transport_connections",
        "`class`; `side`: `client`, `server`",
        "Open connections.",
    ),
    counter(
        "flotilla_transport_bytes_total",
        "`class`; `direction`: `in`, `out`",
        "Bytes transferred.",
    ),
    counter(
        "flotilla_transport_frames_total",
        "`class`; `direction`: `in`, `out`",
        "Frames transferred.",
    ),
    counter(
        "flotilla_transport_calls_total",
        "`class`; `outcome`: `answered`, `refused`, `unreachable`, `lost`, `timeout`",
        "Completed outgoing calls.",
    ),
    counter(
        "flotilla_transport_dials_total",
        "`outcome`: `connected`, `failed`",
        "Outgoing connection attempts.",
    ),
    counter(
        "flotilla_transport_rejected_total",
        "`reason`: `connections`, `handshake`, `timeout`",
        "Incoming connections rejected: too many, a failed handshake, or a handshake that took \
         too long.",
    ),
    gauge(
        "flotilla_transport_rtt_seconds",
        "`peer`, `class`",
        "Best round-trip time of the last eight pings. `peer` identifies the remote process.",
    ),
    gauge(
        "flotilla_transport_clock_offset_seconds",
        "`peer`, `class`",
        "How far that process's wall clock is ahead of this one.",
    ),
];
