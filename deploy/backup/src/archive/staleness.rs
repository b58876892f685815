//! The times at which an archived copy was not the live state of its namespace. No I/O.
//!
//! Only namespaces with a home have one live state. The archiver derives these times from PD's
//! status in each round.
//!
//! So it misses a stale time that passes while it or PD is down, but it finds an abandoned one
//! afterwards. The record of a deposed home is dropped if that cluster stays the home.

use flotilla_base::time::format_time;
use flotilla_topology::api::{NamespaceInfo, Status};
use flotilla_topology::regions::{AtRisk, History};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Periods that have ended are dropped beyond this number, those of a lagging standby first.
const PERIODS_MAX: usize = 512;

/// Why a copy was not the live state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaleCause {
    /// It was a standby that lacked recent writes of the home.
    Lagging,
    /// It was a home that had lost its lease or was fenced.
    Deposed,
    /// It may hold writes that a failover has cut off, and its cluster has rejoined since.
    Abandoned,
}

/// The times of one namespace that have the same cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalePeriod {
    /// The name of the namespace.
    pub namespace: String,
    /// What is wrong with these times.
    pub cause: StaleCause,
    /// The last time before the period.
    pub from_ms: u64,
    /// Its last time; `None` while it lasts.
    pub to_ms: Option<u64>,
    /// How far a lagging standby has come during the period; otherwise `from_ms`.
    reached_ms: u64,
}

impl StalePeriod {
    fn new(namespace: &str, cause: StaleCause, from_ms: u64, to_ms: Option<u64>) -> StalePeriod {
        StalePeriod { namespace: namespace.to_owned(), cause, from_ms, to_ms, reached_ms: from_ms }
    }

    /// The time up to which the state at `at_ms`, within this period, is the live one.
    fn current_ms(&self, at_ms: u64) -> u64 {
        if self.reached_ms < at_ms { self.reached_ms } else { self.from_ms }
    }

    /// The period in words.
    pub fn line(&self) -> String {
        let (state, why) = match self.cause {
            StaleCause::Lagging => ("stale", "this standby lacked writes of the home"),
            StaleCause::Deposed => (
                "stale",
                "this home had no lease or was fenced, so another cluster may have later writes",
            ),
            StaleCause::Abandoned => {
                ("abandoned", "it may hold writes that a failover undid, and lacks the new home's")
            }
        };
        let (name, from) = (self.namespace.escape_debug(), format_time(self.from_ms));
        let to = self.to_ms.map_or_else(|| "the end".to_owned(), format_time);
        format!("namespace `{name}` is {state} from {from} to {to}: {why}")
    }
}

/// A time as the home, whose last writes the peers are not known to have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct HomeTerm {
    history: History,
    /// Some peer has the writes up to this time.
    confirmed_ms: u64,
    /// When the archiver first saw another cluster as the home.
    left_ms: Option<u64>,
}

/// The stale and abandoned times of an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staleness {
    /// In the order in which they were found.
    pub periods: Vec<StalePeriod>,
    terms: BTreeMap<String, HomeTerm>,
}

impl Staleness {
    pub(crate) fn is_empty(&self) -> bool {
        self.periods.is_empty() && self.terms.is_empty()
    }

    /// The periods of a namespace that include a time.
    pub fn at(&self, namespace: &str, at_ms: u64) -> Vec<&StalePeriod> {
        let includes = |it: &StalePeriod| it.from_ms < at_ms && at_ms <= it.to_ms.unwrap_or(at_ms);
        self.periods.iter().filter(|it| it.namespace == namespace && includes(it)).collect()
    }

    /// The time up to which the state of a namespace at `at_ms` is the live one.
    pub fn current_ms(&self, namespace: &str, at_ms: u64) -> u64 {
        self.at(namespace, at_ms).iter().map(|it| it.current_ms(at_ms)).fold(at_ms, u64::min)
    }

    /// Takes a recent status. `through_ms` returns `Condition::current_through_ms` of a namespace.
    pub(crate) fn observe(
        &mut self,
        (status, now_ms): (&Status, u64),
        archived: &[&NamespaceInfo],
        through_ms: impl Fn(&NamespaceInfo) -> Option<u64>,
    ) {
        let homed = || archived.iter().copied().filter(|it| status.map.home_of(it.id).is_some());
        let is_homed = |name: &str| homed().any(|it| it.spec.name == name);
        self.terms.retain(|name, _| is_homed(name));
        for period in self.periods.iter_mut().filter(|it| !is_homed(&it.namespace)) {
            period.to_ms = period.to_ms.or(Some(now_ms));
        }
        for info in homed() {
            self.follow_condition((status, now_ms), &info.spec.name, through_ms(info));
            self.follow_home((status, now_ms), info);
        }
        while self.periods.len() > PERIODS_MAX {
            let ended = self.periods.iter().enumerate().filter(|(_, it)| it.to_ms.is_some());
            let least = ended.min_by_key(|(_, it)| it.cause != StaleCause::Lagging);
            let Some((index, _)) = least else { break };
            self.periods.remove(index);
        }
    }

    /// Begins, advances or ends the stale period of a namespace.
    fn follow_condition(
        &mut self,
        (status, now_ms): (&Status, u64),
        name: &str,
        through_ms: Option<u64>,
    ) {
        let (home, term) = (History::of(&status.map, name).home, self.terms.get(name));
        let is_home = home.is_some_and(|it| it.cluster == status.map.cluster);
        let open = self.periods.iter().position(|it| it.namespace == name && it.to_ms.is_none());
        let Some(index) = open else {
            let was_home = is_home || term.is_some();
            let cause = if was_home { StaleCause::Deposed } else { StaleCause::Lagging };
            // A standby without a safe time is being filled, and gets no base.
            let from_ms = through_ms.filter(|ms| *ms > 0 || was_home);
            let from_ms = from_ms.map(|ms| ms.max(term.map_or(0, |it| it.confirmed_ms)));
            self.periods.extend(from_ms.map(|ms| StalePeriod::new(name, cause, ms, None)));
            return;
        };
        let period = &mut self.periods[index];
        let is_deposed = period.cause == StaleCause::Deposed;
        // PD reports no lost lease for a home whose nodes are down.
        let may_lack_lease = status.facts.failover.get(name).is_some_and(|it| it.automatic)
            && !status.facts.leased.iter().any(|it| it == name);
        let is_undecided = if is_home { may_lack_lease } else { term.is_some() };
        match through_ms {
            Some(ms) if !is_deposed => period.reached_ms = period.reached_ms.max(ms),
            Some(_) => {}
            None if is_deposed && is_undecided => {}
            // No other cluster has been the home meanwhile, so no write is missing.
            None if is_deposed && term.is_some_and(|it| it.history.home == home) => {
                self.periods.remove(index);
            }
            None => period.to_ms = Some(now_ms),
        }
    }

    /// Follows a term as the home until the peers have all its writes, or the cluster has rejoined.
    fn follow_home(&mut self, (status, now_ms): (&Status, u64), info: &NamespaceInfo) {
        let (name, history) = (&info.spec.name, History::of(&status.map, &info.spec.name));
        let is_home = history.home.is_some_and(|it| it.cluster == status.map.cluster);
        let mut term = self.terms.remove(name);
        let is_rewound = |it: &mut HomeTerm| {
            it.history.incarnation != history.incarnation && it.history.home != history.home
        };
        if let Some(HomeTerm { confirmed_ms, .. }) = term.take_if(is_rewound) {
            let cause = StaleCause::Abandoned;
            self.periods.push(StalePeriod::new(name, cause, confirmed_ms, Some(now_ms)));
        }
        let delivered = status.map.peers.iter().map(|it| status.delivered_to(it.id, Some(info.id)));
        let confirmed_ms = delivered.max().flatten().max(term.as_ref().map(|it| it.confirmed_ms));
        let confirmed_ms = confirmed_ms.unwrap_or(now_ms);
        if is_home {
            // A period that spans another cluster's term stays, although this is the home again.
            if term.is_some_and(|it| it.history.home != history.home) {
                self.split_open_period(name, now_ms);
            }
            self.terms.insert(name.clone(), HomeTerm { history, confirmed_ms, left_ms: None });
        } else if let Some(HomeTerm { history, left_ms, .. }) = term {
            let left_ms = left_ms.unwrap_or(now_ms);
            if confirmed_ms < left_ms || history.risk(status, name, left_ms) == Some(AtRisk::CutOff)
            {
                let term = HomeTerm { history, confirmed_ms, left_ms: Some(left_ms) };
                self.terms.insert(name.clone(), term);
            }
        }
    }

    /// Adds a copy of the period that lasts, which ends now.
    fn split_open_period(&mut self, name: &str, now_ms: u64) {
        let open = self.periods.iter().find(|it| it.namespace == name && it.to_ms.is_none());
        let ended = open.map(|it| StalePeriod { to_ms: Some(now_ms), ..it.clone() });
        self.periods.extend(ended);
    }
}

#[cfg(test)]
mod tests {
    use super::StaleCause::{Abandoned, Deposed, Lagging};
    use super::*;
    use flotilla_topology::api::{ClusterHealth, ClusterMap, ClusterStatus, Home, PeerCluster};
    use flotilla_topology::ids::ClusterId;
    use serde_json::{from_value, json};

    const WEST: Home = Home { epoch: 2, cluster: ClusterId(2) };

    struct East {
        status: Status,
        found: Staleness,
    }

    impl East {
        /// The automatic home of `jobs` at 100, whose writes up to 90 have reached west.
        fn home() -> East {
            let mut map = ClusterMap::new(ClusterId(1), "east");
            let info =
                json!({ "id": 1, "name": "jobs", "partitions": 1, "replicas": 1, "synced": true });
            let home = json!({ "namespace": 1, "home": { "epoch": 1, "cluster": 1 }, "name": "" });
            map.namespaces.push(from_value(info).unwrap());
            map.homes.push(from_value(home).unwrap());
            map.peers.push(PeerCluster { id: WEST.cluster, ..Default::default() });
            let (mut health, time) = (
                ClusterHealth::default(),
                json!({ "peer": 2, "namespace": 1, "delivered_ms": 90 }),
            );
            health.safe_times.push(from_value(time).unwrap());
            let (links, replicas, problems) = Default::default();
            let cluster = ClusterStatus { map, links, replicas, problems, health: Some(health) };
            let facts = from_value(json!({ "failover": { "jobs": { "automatic": true } } }));
            let status = Status::new(cluster, Some(facts.unwrap()));
            let mut east = East { status, found: Staleness::default() };
            assert!(east.at(100, None).is_empty());
            east
        }

        fn at(&mut self, now_ms: u64, through: Option<u64>) -> Vec<(StaleCause, u64, Option<u64>)> {
            let jobs = &self.status.map.namespaces[0];
            self.found.observe((&self.status, now_ms), &[jobs], |_| through);
            self.found.periods.iter().map(|it| (it.cause, it.from_ms, it.to_ms)).collect()
        }
    }

    #[test]
    fn a_home_is_stale_from_the_end_of_its_lease_unless_it_gets_that_back() {
        let mut east = East::home();
        assert_eq!(east.at(200, Some(110)), [(Deposed, 110, None)]);
        assert_eq!(east.at(300, None), [(Deposed, 110, None)], "its nodes are down");
        assert_eq!([105, 300].map(|ms| east.found.current_ms("jobs", ms)), [105, 110]);
        east.status.facts.leased.push("jobs".into());
        assert!(east.at(400, None).is_empty());
    }

    #[test]
    fn a_rewind_abandons_all_times_since_the_last_confirmed_write() {
        let mut east = East::home();
        east.at(200, Some(110));
        east.status.map.homes[0].home = WEST;
        assert_eq!(east.at(300, None), [(Deposed, 110, None)]);
        east.status.map.incarnation.0 += 1;
        east.at(400, Some(0));
        assert_eq!(east.at(500, None), [(Deposed, 110, Some(500)), (Abandoned, 90, Some(400))]);
        assert_eq!([250, 501].map(|ms| east.found.current_ms("jobs", ms)), [90, 501]);
    }

    #[test]
    fn a_switchover_abandons_nothing_and_a_standby_is_current_up_to_its_safe_time() {
        let mut east = East::home();
        east.status.map.homes[0].home = WEST;
        east.at(200, None);
        east.status.health.as_mut().unwrap().safe_times[0].delivered_ms = Some(250);
        east.at(300, None);
        east.status.map.incarnation.0 += 1;
        east.at(400, Some(310));
        assert_eq!(east.at(500, Some(350)), [(Lagging, 310, None)]);
        assert_eq!(east.found.current_ms("jobs", 500), 350);
    }
}
