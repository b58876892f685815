//! The part of `flotilla topology check` that lists the witnesses and compares the setups.

use super::{latency, lost_writes, table};
use crate::file::namespace::Namespace;
use crate::file::witness::Witness;
use crate::plan::{PlannedHome, Setup, SetupKind, Site};
use crate::units::format_size;
use serde::Serialize;
use std::fmt;

/// What holds with a [`PlannedHome`].
const HOME_TERMS: &str = "\
* Only the home accepts writes. The other cluster is a standby, which serves reads.
* Each write takes a round trip longer, because it waits for the standby.
* An automatic takeover loses no acknowledged write.
* While the standby or the link is down, the home goes on alone. Its writes then have one copy, in
  its own cluster, and no takeover happens until the standby has caught up.
* Writes stop without a majority of the clusters and witnesses.
This and the table of losses hold for `default` and the numbered databases. Any other namespace
needs a command of its own. deploy.yml turns the setup on; without it, run this once:";

/// What a valid file amounts to besides its [`super::Plan`].
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
#[non_exhaustive]
pub struct Comparison {
    /// All witnesses.
    pub witnesses: Vec<Witness>,
    /// The ways to run a namespace over these datacenters.
    pub setups: Vec<Setup>,
    /// The home that the databases need, if links alone do not meet `[wants]`.
    pub home: Option<PlannedHome>,
    /// The declared namespaces.
    pub namespaces: Vec<Namespace>,
}

impl Comparison {
    /// The comparison for the text of a file; empty if that is invalid.
    pub fn of(text: &str) -> Comparison {
        let Ok(Site { topology, witnesses, home, namespaces, .. }) = Site::parse(text) else {
            return Comparison::default();
        };
        Comparison { setups: topology.setups(&witnesses), witnesses, home, namespaces }
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = String::new();
        if !self.witnesses.is_empty() {
            let mut rows = vec![["witness", "id", "datacenter", "address"].map(str::to_owned)];
            rows.extend(self.witnesses.iter().map(|it| {
                [it.name.clone(), it.id.to_string(), it.datacenter.clone(), it.rpc.clone()]
            }));
            out.push('\n');
            table(&mut out, &rows)?;
        }
        if !self.namespaces.is_empty() {
            let header = ["namespace", "partitions", "size limit", "home", "failover"];
            let mut rows = vec![header.map(str::to_owned)];
            rows.extend(self.namespaces.iter().map(namespace_row));
            out.push('\n');
            table(&mut out, &rows)?;
        }
        if !self.setups.is_empty() {
            let header = ["setup", "write", "lost writes", "writes resume", "note"];
            let mut rows = vec![header.map(str::to_owned)];
            rows.extend(self.setups.iter().map(row));
            out.push_str("\nFor a namespace with one writer, at the loss of a datacenter:\n");
            table(&mut out, &rows)?;
        }
        f.write_str(&out)?;
        if let Some(PlannedHome { cluster, command, .. }) = &self.home {
            writeln!(f, "\nSelected for an rpo of 0: an automatic home, at first {cluster}.")?;
            writeln!(f, "{HOME_TERMS}\n  {command}")?;
        }
        Ok(())
    }
}

fn namespace_row(namespace: &Namespace) -> [String; 5] {
    let limit = namespace.max_size.and_then(|size| size.limit().ok().flatten());
    let cells = [
        Some(namespace.name.clone()),
        namespace.partitions.map(|count| count.to_string()),
        limit.map(|limit| format_size(limit.max_bytes.get())),
        namespace.home.clone(),
        namespace.failover.map(|policy| policy.flags()),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn row(setup: &Setup) -> [String; 5] {
    let name = match setup.setup {
        SetupKind::Async => "async",
        SetupKind::Automatic => "async, --auto",
        SetupKind::AutomaticWaiting => "async, --auto --wait-regions 1",
        SetupKind::Stretched => "stretched",
    };
    let recovery = setup.recovery.map_or("not by themselves".to_owned(), |range| {
        format!("in {:.1}-{:.1} s", range.min_ms / 1000.0, range.max_ms / 1000.0)
    });
    [name.to_owned(), latency(setup.write), lost_writes(setup.rpo_ms), recovery, setup.note.clone()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Check;
    use crate::testing::{build, with_witness};

    /// The lines of the text, with single spaces.
    fn lines(text: &str) -> Vec<String> {
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn a_witness_makes_two_regions_recover_and_waiting_costs_their_round_trip() {
        let text = with_witness();
        let shown = lines(&Comparison::of(&text).to_string());
        for line in [
            "london 100 london 10.0.9.11:7700",
            "async, --auto 2.0 ms 44 ms in 4.0-5.2 s",
            "async, --auto --wait-regions 1 86.0 ms none in 4.0-5.2 s",
            "stretched 11.5-156.5 ms none in 1.7-2.4 s needs nodes with data in london",
        ] {
            assert!(shown.iter().any(|it| it == line), "{line}: {shown:#?}");
        }
        let plan = lines(&Check::of(&text).text("file"));
        let pauses = plan.iter().filter(|line| line.contains("replication across it pauses"));
        assert_eq!(pauses.count(), 1, "no link ends at the witness: {plan:#?}");
    }

    #[test]
    fn a_setup_recovers_only_if_every_loss_leaves_a_majority() {
        let recovers = |text: &str| -> Vec<bool> {
            Comparison::of(text).setups.iter().map(|it| it.recovery.is_some()).collect()
        };
        assert!(recovers(&build(1, 1, &[60.0]).to_toml()).is_empty());
        assert_eq!(recovers(&build(2, 2, &[60.0]).to_toml()), [false; 4]);
        for clusters in [0, 1, 3] {
            assert_eq!(recovers(&build(3, clusters, &[60.0]).to_toml()), [false, true, true, true]);
        }
        let mut crowded = build(2, 2, &[60.0]);
        let mut third = build(3, 3, &[60.0]).clusters.remove(2);
        third.datacenters = crowded.clusters[0].datacenters.clone();
        crowded.clusters.push(third);
        let note = &Comparison::of(&crowded.to_toml()).setups[1].note;
        assert_eq!(note, "too few voters after the loss of datacenter d0");
    }
}
