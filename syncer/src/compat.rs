//! The public paths of release 0.1.0 whose items have moved. Re-exports only, for programs that were
//! written against that release; Flotilla itself does not use them.

pub mod config {
    pub use crate::process::config::{
        AUDIT_EVERY_DEFAULT, AUDIT_EVERY_MIN, Addresses, Config, GROUP_MEMORY_MAX,
        GROUP_MEMORY_MIN, MEMORY_DEFAULT,
    };
}

pub mod driver {
    pub use crate::process::Syncer;
}

pub mod ports {
    pub use crate::process::ports::{
        AppendThrottles as Doors, RaftService as RpcDoor, StartError, bind_link, bind_rpc,
        check_identity, with_port,
    };
}
