//! Everything that a topology file declares.

use super::home::Voters;
use super::{PlannedHome, Report, Topology};
use crate::file::Problems;
use crate::file::deployment::Hosts;
use crate::file::namespace::Namespace;
use crate::file::witness::Witness;

/// A validated topology file. Programs build [`Topology`] with literals, so it cannot get more
/// fields, and newer tables of the file go here.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Site {
    /// The clusters and their links.
    pub topology: Topology,
    /// The machines, if the file lists any.
    pub hosts: Hosts,
    /// The voters that are not clusters.
    pub witnesses: Vec<Witness>,
    /// The home that the databases need, if links alone do not meet `[wants]`.
    pub home: Option<PlannedHome>,
    /// The declared namespaces.
    pub namespaces: Vec<Namespace>,
}

impl Site {
    /// Reads and checks a topology file, and decides what it leaves open.
    ///
    /// # Errors
    /// Everything that is wrong, each with its line and remedy.
    pub fn parse(text: &str) -> Result<Site, Problems> {
        let mut problems = Vec::new();
        match super::draft(text, &mut problems).and_then(|it| super::resolve(it, &mut problems)) {
            Some(site) if problems.is_empty() => Ok(site),
            _ => Err(Problems::new(problems).expect("no topology, so there was a problem")),
        }
    }

    /// What each possible loss leaves of the databases, with their home if one was selected.
    pub fn report(&self) -> Report {
        let mut report = self.topology.report();
        let voters = Voters::of(&self.topology.file, &self.witnesses);
        if let Some(voters) = voters.filter(|_| self.home.is_some()) {
            for outcome in &mut report.outcomes {
                voters.apply(outcome, &self.topology.distances);
            }
        }
        report
    }
}
