//! Tests with real processes: the `flotilla` binary as users run it. One executable, one busy cluster at
//! a time, free ports, temporary directories, waiting by condition only.

mod audit;
mod blocking;
mod chaos;
mod clients;
mod clock_jump;
mod conflicts;
mod damage;
mod demo_load;
mod full_state;
mod handover;
mod hangup;
mod harness;
mod hints;
mod internal_ports;
mod limits;
mod link_ops;
mod lone_reads;
mod oracle;
mod parked;
mod read_leases;
mod rejoin;
mod release;
mod replaced;
mod returns;
mod rolling_restart;
mod space;
mod standalone;
mod status;
mod stretched;
mod switched_on;
mod syncs;
mod takeover;
mod transactions;
mod two_datacenters;
mod usage;
