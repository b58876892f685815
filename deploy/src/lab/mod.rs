//! The subcommands that test and measure Flotilla. They need the Cargo feature `lab`.

pub mod bench;
pub mod chaos;
pub mod fuzz;
pub mod machines;
pub mod replicas;
pub mod simulate;
pub mod world;
