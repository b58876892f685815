//! Decides whether this cluster is too far behind a peer. No I/O: the caller supplies the time.
//!
//! A cut link and a dead peer look the same. If both sides failed on that, the loss of one region
//! would take the other out of service too. So silence fails only the side that has to give way:
//! the one that accepts no writes.
//!
//! A cluster does not fail for an unreachable home while another checked namespace has its home
//! there, or has keys and no home. Empty namespaces without a home, such as unused databases, do
//! not count.
//!
//! For its first 15 s a node also fails while it has not reached a peer, so that a region that
//! comes back takes no traffic before it has caught up. The first check fails until the cluster has
//! caught up once.

use flotilla_topology::ids::ClusterId;
use std::time::{Duration, Instant};

/// What a check demands with regard to one peer and namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// The peer accepts no writes, so it only matters whether it has fenced this cluster.
    None,
    /// Keep up with the peer while it answers.
    WhileReachable,
    /// Keep up with the peer, and take its silence for lag.
    Always,
}

impl Duty {
    /// `takes_writes`: some namespace of the same check has its home here, or has keys and no home.
    /// With writers on both sides of a cut, neither gives way.
    pub fn of(peer: ClusterId, home: Option<ClusterId>, takes_writes: bool, strict: bool) -> Duty {
        match home {
            Some(home) if home != peer => Duty::None,
            Some(_) if !takes_writes => Duty::Always,
            _ if strict => Duty::Always,
            _ => Duty::WhileReachable,
        }
    }
}

/// The result of the last attempt to fetch the peer's marks (each group's last write timestamp).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contact {
    Answered,
    Unreachable(String),
    Fenced,
}

/// What is known of the lag behind one peer in one namespace.
#[derive(Debug, Clone)]
pub(super) struct Lag {
    /// The first round has ended.
    pub measured: bool,
    pub contact: Contact,
    /// Until then the node is starting: it may have been down for long, and its links are not up.
    pub starting_until: Instant,
    /// When the newest marks were fetched whose writes have arrived.
    pub current_at: Option<Instant>,
    /// How long those writes took to arrive after that.
    pub last_delay: Duration,
    /// When the oldest marks were fetched whose writes are missing.
    pub missing_since: Option<Instant>,
    /// When the peer last failed to answer, unless the cluster has caught up since.
    pub silent_at: Option<Instant>,
}

impl Lag {
    pub fn new(starting_until: Instant) -> Lag {
        Lag {
            measured: false,
            contact: Contact::Unreachable("it has not answered yet".into()),
            starting_until,
            current_at: None,
            last_delay: Duration::ZERO,
            missing_since: None,
            silent_at: None,
        }
    }

    /// Records a failed fetch. Earlier marks say nothing about the lag once the peer returns.
    pub fn lose_contact(&mut self, contact: Contact, now: Instant) {
        (self.contact, self.silent_at) = (contact, Some(now));
        (self.missing_since, self.last_delay) = (None, Duration::ZERO);
    }

    /// Records the arrival of all writes up to the marks that were fetched at `fetched`.
    pub fn arrived(&mut self, fetched: Instant, now: Instant) {
        (self.current_at, self.silent_at) = (Some(fetched), None);
        self.last_delay = now.saturating_duration_since(fetched);
    }

    /// Why the check fails, if it does.
    pub fn fault(&self, duty: Duty, max_lag: Duration, now: Instant) -> Option<String> {
        let age = |at: Instant| now.saturating_duration_since(at);
        let was_current_lately = self.current_at.is_some_and(|at| age(at) <= max_lag);
        match (&self.contact, duty) {
            (Contact::Fenced, _) => return Some("it has fenced this cluster".into()),
            (_, Duty::None) => return None,
            (Contact::Unreachable(why), _) => {
                let fails = match duty {
                    Duty::Always => !was_current_lately,
                    _ => self.current_at.is_none() && now < self.starting_until,
                };
                return fails.then(|| format!("it cannot be asked for its writes: {why}"));
            }
            (Contact::Answered, _) => {}
        }
        let is_behind = match (duty, self.silent_at) {
            (Duty::Always, Some(_)) => !was_current_lately,
            // A survivor that served alone stays in service while its peer comes back.
            (_, Some(at)) if at >= self.starting_until => false,
            _ => self.current_at.is_none(),
        };
        if is_behind {
            return Some("this cluster has not caught up with it yet".into());
        }
        let lag = self.missing_since.map_or(Duration::ZERO, age).max(self.last_delay);
        (lag > max_lag).then(|| format!("this cluster is {} ms behind it", lag.as_millis()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A node that starts at second 0 and counts as starting for 15 s, and its clock.
    fn started() -> (Lag, impl Fn(u32) -> Instant + Copy) {
        let start = Instant::now();
        (Lag::new(start + 15 * SECOND), move |seconds| start + seconds * SECOND)
    }

    /// Whether each duty passes, with a tolerance of 5 s.
    fn passes(lag: &Lag, now: Instant) -> [bool; 3] {
        let duties = [Duty::None, Duty::WhileReachable, Duty::Always];
        duties.map(|duty| lag.fault(duty, 5 * SECOND, now).is_none())
    }

    #[test]
    fn only_the_side_that_is_no_home_gives_way() {
        let (own, peer) = (ClusterId(1), ClusterId(2));
        assert_eq!(Duty::of(peer, Some(own), true, true), Duty::None);
        assert_eq!(Duty::of(peer, Some(peer), false, false), Duty::Always);
        assert_eq!(Duty::of(peer, Some(peer), true, false), Duty::WhileReachable);
        assert_eq!(Duty::of(peer, None, false, false), Duty::WhileReachable);
        assert_eq!(Duty::of(peer, None, false, true), Duty::Always);
    }

    #[test]
    fn a_cluster_fails_while_it_is_known_to_lag_and_passes_once_it_keeps_up() {
        let (mut lag, at) = started();
        lag.contact = Contact::Answered;
        assert_eq!(passes(&lag, at(20)), [true, false, false], "it may lack hours");
        lag.arrived(at(20), at(20));
        lag.missing_since = Some(at(21));
        assert_eq!(passes(&lag, at(26)), [true; 3]);
        assert_eq!(passes(&lag, at(27)), [true, false, false]);
        lag.arrived(at(21), at(30));
        lag.missing_since = None;
        assert_eq!(passes(&lag, at(30)), [true, false, false], "the last writes took 9 s");
        lag.arrived(at(31), at(31));
        assert_eq!(passes(&lag, at(31)), [true; 3]);
    }

    #[test]
    fn a_survivor_stays_in_service_while_its_peer_is_lost_and_while_it_returns() {
        let (mut lag, at) = started();
        lag.arrived(at(20), at(20));
        lag.missing_since = Some(at(21));
        lag.lose_contact(Contact::Unreachable(String::new()), at(22));
        assert_eq!(passes(&lag, at(24)), [true; 3], "it may be an election");
        assert_eq!(passes(&lag, at(100)), [true, true, false]);
        (lag.contact, lag.missing_since) = (Contact::Answered, Some(at(101)));
        assert_eq!(passes(&lag, at(102)), [true, true, false]);
        lag.lose_contact(Contact::Fenced, at(103));
        assert_eq!(passes(&lag, at(103)), [false; 3]);
    }

    #[test]
    fn a_node_that_starts_waits_for_its_peer_but_not_for_ever() {
        let (mut lag, at) = started();
        lag.lose_contact(Contact::Unreachable(String::new()), at(1));
        assert_eq!(passes(&lag, at(2)), [true, false, false]);
        assert_eq!(passes(&lag, at(16)), [true, true, false]);
        (lag.contact, lag.missing_since) = (Contact::Answered, Some(at(14)));
        assert_eq!(passes(&lag, at(16)), [true, false, false]);
    }
}
