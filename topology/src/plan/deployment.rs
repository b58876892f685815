//! A topology together with the hosts that run it.

use super::{PlannedHome, Site, Topology};
use crate::file::deployment::Hosts;
use crate::file::namespace::Namespace;
use crate::file::witness::Witness;
use crate::file::{Problem, Problems};

/// A validated topology file with hosts.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Deployment {
    /// The topology. Cluster addresses that the file leaves out are those of the hosts.
    pub topology: Topology,
    /// The machines and what they share.
    pub hosts: Hosts,
    /// The witnesses. An address that the file leaves out is that of the host.
    pub witnesses: Vec<Witness>,
    /// The home that the databases need, if links alone do not meet `[wants]`.
    pub home: Option<PlannedHome>,
    /// The declared namespaces.
    pub namespaces: Vec<Namespace>,
}

impl Deployment {
    /// Reads and checks a topology file that must have hosts.
    ///
    /// # Errors
    /// Everything that is wrong, each with its line and remedy.
    pub fn parse(text: &str) -> Result<Deployment, Problems> {
        let Site { topology, hosts, witnesses, home, namespaces } = Site::parse(text)?;
        if hosts.all.is_empty() {
            return Err(Problems::one(Problem {
                line: 1,
                message: "the file has no hosts".to_owned(),
                remedy: "add a [[host]] for each machine, as in deploy/examples/two-regions.toml"
                    .to_owned(),
            }));
        }
        Ok(Deployment { topology, hosts, witnesses, home, namespaces })
    }
}
