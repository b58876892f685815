//! The `[[witness]]` tables of a topology file.

use crate::ids::ClusterId;
use serde::Serialize;

/// The most witnesses that a file may declare: every node asks each of them twice a second.
pub const WITNESSES_MAX: usize = 4;

/// A process without data that votes in automatic failovers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Witness {
    /// 1 to 255, and no cluster's id. It is in the witness' certificate.
    pub id: ClusterId,
    /// Its name, as in its certificate.
    pub name: String,
    /// Its datacenter, which has no other voter.
    pub datacenter: String,
    /// `host:port` where the nodes and PDs of all clusters reach it.
    pub rpc: String,
}

impl Witness {
    /// A witness for a file that a program writes.
    pub fn new(id: ClusterId, name: &str, datacenter: &str, rpc: &str) -> Witness {
        Witness { id, name: name.into(), datacenter: datacenter.into(), rpc: rpc.into() }
    }

    /// Its table, to append to [`super::TopologyFile::to_toml`].
    pub fn to_toml(&self) -> String {
        let keys = toml::to_string(self).expect("a witness consists of strings and an integer");
        format!("\n[[witness]]\n{keys}")
    }
}
