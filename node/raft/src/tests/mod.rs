//! Tests of multi-replica groups in one process, with real on-disk logs and a network that can be
//! partitioned.

mod cluster;
mod force;
mod harness;
mod inbound;
mod leases;
mod net;
mod parking;
mod random_faults;
mod real;
mod recovery;
mod starved;
mod suite;
mod wire;
