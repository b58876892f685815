//! Tests of multi-replica groups in one process, with real on-disk logs and a network that can be
//! partitioned.

mod cluster;
mod door;
mod force;
mod harness;
mod hunt;
mod leases;
mod net;
mod parking;
mod real;
mod recovery;
mod suite;
mod wire;
