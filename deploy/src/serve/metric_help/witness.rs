//! The metrics of a witness.

use super::{Metric, Table, counter, gauge};

pub(super) const TABLES: &[Table] = &[("Witness", WITNESS)];

const WITNESS: &[Metric] = &[
    counter(
        "flotilla_witness_requests_total",
        "",
        "Requests of nodes and PDs that it has handled.",
    ),
    gauge("flotilla_witness_namespaces", "", "Namespaces with automatic failover that it knows."),
];
