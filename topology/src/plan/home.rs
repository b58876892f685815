//! The automatic home with which two linked clusters and a witness meet an rpo of 0.
//!
//! What else the file has can change the result:
//! * A `write_latency` below that of a waiting write is refused.
//! * So is a region in `survive` that has half of the voters or more, because writes would stop.
//! * No home is selected if `survive` lists only losses that leave both clusters serving, or if two
//!   stretched clusters meet the rpo by themselves.
//! * No home is selected with a third cluster, so the file must meet the rpo without one.

use super::latency::Distances;
use super::setups::{SetupKind, confirmed_write};
use super::survival::{Fate, Loss, Outcome};
use crate::database::DATABASES;
use crate::file::witness::Witness;
use crate::file::{Cluster, TopologyFile};
use crate::placement::majority;
use serde::Serialize;

/// The home that the numbered databases need so that `[wants]` is met.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlannedHome {
    /// How the databases run.
    pub setup: SetupKind,
    /// The name of their first home, which is the first cluster of the file.
    pub cluster: String,
    /// The command that turns the setup on in a new deployment.
    pub command: String,
}

impl PlannedHome {
    pub(super) fn at(cluster: &Cluster) -> PlannedHome {
        let (name, last) = (&cluster.name, DATABASES - 1);
        PlannedHome {
            setup: SetupKind::AutomaticWaiting,
            cluster: name.clone(),
            command: format!("flotilla namespace home 0-{last} {name} --auto --wait-regions 1"),
        }
    }
}

/// Two clusters, of which the first is the home, and their witnesses.
pub(super) struct Voters<'a> {
    file: &'a TopologyFile,
    clusters: [&'a Cluster; 2],
    witnesses: &'a [Witness],
}

impl<'a> Voters<'a> {
    /// `None` unless the file lists exactly two clusters and has a witness.
    pub(super) fn of(file: &'a TopologyFile, witnesses: &'a [Witness]) -> Option<Voters<'a>> {
        let [home, standby] = file.clusters.as_slice() else { return None };
        (!witnesses.is_empty()).then_some(Voters { file, clusters: [home, standby], witnesses })
    }

    /// Turns an outcome of the two linked clusters into that of a namespace with the home.
    pub(super) fn apply(&self, outcome: &mut Outcome, distances: &Distances) {
        let [home, standby] = self.clusters;
        let has_majority = self.has_majority(outcome);
        let is_cut = self.is_separated_by(&outcome.loss);
        let [at_home, at_standby] = outcome.clusters.as_mut_slice() else { return };
        let (here, there) = (at_home.write.take(), at_standby.write.take());
        let event = match (at_home.fate == Fate::Serves, at_standby.fate == Fate::Serves) {
            (false, false) => return,
            _ if !has_majority => {
                outcome.survived = false;
                "writes stop, because too few voters are left".to_owned()
            }
            (false, true) => {
                at_standby.write = there;
                format!("{} takes over and writes alone", standby.name)
            }
            (true, true) if !is_cut => {
                at_home.write = here.zip(there).map(|(here, there)| {
                    confirmed_write((home, here), (standby, there), distances)
                });
                format!("only {} accepts writes", home.name)
            }
            (true, _) => {
                at_home.write = here;
                format!("{} writes alone", home.name)
            }
        };
        outcome.rpo_ms = Some(0.0);
        outcome.summary = format!("{}; {event}", outcome.summary);
    }

    fn has_majority(&self, outcome: &Outcome) -> bool {
        let lost = outcome.loss.damage(self.file).lost;
        let clusters = outcome.clusters.iter().filter(|it| it.fate == Fate::Serves);
        let witnesses = self.witnesses.iter().filter(|it| !lost.contains(it.datacenter.as_str()));
        clusters.count() + witnesses.count() >= majority(self.clusters.len() + self.witnesses.len())
    }

    /// Whether the link between the clusters may cross this partition.
    fn is_separated_by(&self, loss: &Loss) -> bool {
        let Loss::Link(a, b) = loss else { return false };
        let [home, standby] = self.clusters.map(|cluster| &cluster.datacenters);
        (home.contains(a) && standby.contains(b)) || (home.contains(b) && standby.contains(a))
    }
}

#[cfg(test)]
mod tests {
    use crate::Site;
    use crate::check::{Check, Comparison};
    use crate::testing::{far_apart, with_witness};

    fn wanting(wants: &str) -> String {
        format!("{}\n[wants]\n{wants}\n", with_witness())
    }

    #[track_caller]
    fn assert_refused(text: &str, causes: &[&str]) {
        let problems = Site::parse(text).unwrap_err();
        assert_eq!(problems.all().len(), 1, "{problems}");
        assert!(causes.iter().all(|cause| problems.to_string().contains(*cause)), "{problems}");
    }

    #[test]
    fn an_rpo_of_zero_selects_the_first_cluster_as_the_home_and_explains_it() {
        let text = with_witness() + include_str!("../../../deploy/examples/zero-rpo.toml");
        let comparison = Comparison::of(&text);
        let json = serde_json::to_value(&comparison).unwrap();
        assert_eq!(json["home"]["setup"], "automatic-waiting");
        assert_eq!(json["home"]["cluster"], "paris");
        let shown = format!("{}{comparison}", Check::of(&text).text("file"));
        for fact in [
            "an rpo of 0 needs an automatic home",
            "flotilla namespace home 0-15 paris --auto --wait-regions 1",
            "Only the home accepts writes",
            "a round trip longer",
            "takeover loses no acknowledged write",
            "no takeover happens",
        ] {
            assert!(shown.contains(fact), "{fact}: {shown}");
        }
    }

    #[test]
    fn the_report_says_who_writes_after_each_loss() {
        let report = Site::parse(&wanting("rpo = 0")).unwrap().report();
        assert!(report.outcomes.iter().all(|it| it.survived && it.rpo_ms == Some(0.0)));
        for (loss, writes, event) in [
            ("nothing", [Some(86.0), None], "only paris accepts writes"),
            ("datacenter paris", [None, Some(2.0)], "virginia takes over and writes alone"),
            ("datacenter virginia", [Some(2.0), None], "paris writes alone"),
            ("datacenter london", [Some(86.0), None], "only paris accepts writes"),
            ("link paris - virginia", [Some(2.0), None], "paris writes alone"),
            ("link paris - london", [Some(86.0), None], "only paris accepts writes"),
        ] {
            let outcome = report.outcomes.iter().find(|it| it.loss.to_string() == loss).unwrap();
            let found = outcome.clusters.iter().map(|it| it.write.map(|range| range.max_ms));
            assert_eq!(found.collect::<Vec<_>>(), writes, "{loss}");
            assert!(outcome.summary.ends_with(event), "{outcome:?}");
        }
    }

    #[test]
    fn wants_that_links_meet_select_no_home() {
        for wants in ["", "rpo = '1s'", "rpo = 0\nsurvive = ['link', 'london']"] {
            let site = Site::parse(&wanting(wants)).unwrap();
            assert_eq!(site.home, None, "{wants}");
            assert_eq!(site.report(), site.topology.report());
        }
    }

    #[test]
    fn the_write_latency_includes_the_round_trip() {
        Site::parse(&wanting("rpo = 0\nwrite_latency = '86ms'")).unwrap();
        for limit in ["1ms", "85ms"] {
            let text = wanting(&format!("rpo = 0\nwrite_latency = '{limit}'"));
            assert_refused(&text, &["up to 86.0 ms", "waits for the other cluster"]);
        }
    }

    #[test]
    fn a_region_with_a_cluster_and_the_witness_is_not_survived() {
        let with_witness_in = |region: &str| {
            let mut text = wanting("rpo = 0\nsurvive = ['region']");
            for (name, region) in [("paris", "eu"), ("virginia", "us"), ("london", region)] {
                let table = format!("[[datacenter]]\nname = \"{name}\"");
                text = text.replace(&table, &format!("{table}\nregion = '{region}'"));
            }
            format!("regions = ['eu', 'us', 'uk']\n{text}")
        };
        assert!(Site::parse(&with_witness_in("uk")).unwrap().home.is_some());
        assert_refused(&with_witness_in("eu"), &["region eu", "too few voters", "each witness"]);
    }

    #[test]
    fn a_refused_rpo_names_what_a_home_needs() {
        assert_refused(&wanting("rpo = '10ms'"), &["write rpo = 0"]);
        let zero = |places, clusters| far_apart(places, clusters).to_toml() + "\n[wants]\nrpo = 0";
        assert_refused(&zero(2, 0), &["[[witness]]"]);
        assert_refused(&zero(2, 2), &["[[witness]]"]);
        assert_refused(&zero(3, 3), &["stretch one cluster"]);
    }
}
