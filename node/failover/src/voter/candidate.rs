//! A cluster's bid to take over: a trial vote, then promises, then its own vote and the takeover.
//!
//! The own vote comes last, and is stored together with the assignment and the fence. A bid that
//! does not win is withdrawn in the same store, so no promise is both used and released.

use super::{Heard, Voter, Watch};
use crate::messages::{ByNamespace, Intent, Verdict};
use crate::record::Record;
use crate::timing::{BID_MS, BID_STAGGER_MS, RECENT_MS};
use flotilla_topology::api::Home;
use flotilla_topology::ids::ClusterId;

/// A change that the voter's cluster must store together with the voter's records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Takeover {
    /// The namespace.
    pub namespace: String,
    /// Its new assignment.
    pub home: Home,
    /// The cluster to fence.
    pub replaces: ClusterId,
}

/// How far a cluster has come in a takeover.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Bid {
    #[default]
    None,
    /// The others are asked for their opinion. A majority has agreed since `agreed_ms`.
    Trial { replaces: ClusterId, agreed_ms: Option<u64> },
    /// The others are asked for promises.
    Open { replaces: ClusterId, epoch: u64, until_ms: u64 },
}

/// The next state of a bid. If it has won: the new assignment, and the cluster to fence.
type NextBid = (Bid, Option<(Home, ClusterId)>);

impl Bid {
    pub(super) fn intent(self) -> Option<Intent> {
        match self {
            Bid::None => None,
            Bid::Trial { replaces, .. } => Some(Intent { replaces, epoch: None }),
            Bid::Open { replaces, epoch, .. } => Some(Intent { replaces, epoch: Some(epoch) }),
        }
    }
}

impl Voter {
    /// Advances the bids of the voter's cluster, and returns those that have won, and the takeovers
    /// of others that the cluster must follow. A witness never calls it.
    pub fn campaign(&mut self, now_ms: u64) -> Vec<Takeover> {
        let (me, mut won) = (self.me, self.follow());
        for (namespace, (bid, takeover)) in self.next_bids(now_ms) {
            let Some((record, watch)) = self.parts(&namespace) else { continue };
            if let Some((home, replaces)) = takeover {
                record.learn(home, Some(replaces));
                watch.follow(record, now_ms);
                check_takeover(record, watch, home);
                won.push(Takeover { namespace, home, replaces });
            }
            // This also releases the promises that an earlier PD leader has collected.
            let open = bid.intent().and_then(|intent| intent.epoch);
            let records = watch.heard.values().map(|heard| &heard.entry.record);
            let promised = records.chain([&*record]).filter_map(|it| it.promises.get(&me).copied());
            let epochs = promised.chain(watch.bid.intent().and_then(|intent| intent.epoch));
            let unused = epochs.filter(|epoch| Some(*epoch) != open);
            record.withdrawn = unused.fold(record.withdrawn, u64::max);
            let withdrawn = record.withdrawn;
            record.promises.retain(|&cluster, &mut epoch| cluster != me || epoch > withdrawn);
            watch.bid = bid;
        }
        won
    }

    /// Whether a bid asks for promises, which should not wait for the next regular gossip.
    pub fn is_bidding(&self) -> bool {
        self.watches.values().any(|watch| matches!(watch.bid, Bid::Open { .. }))
    }

    /// A bid that has won stays open until those for the rest of its set have too (rule 9).
    fn next_bids(&self, now_ms: u64) -> ByNamespace<NextBid> {
        let each = self.records.keys().map(|name| (name.clone(), self.next_bid(name, now_ms)));
        let mut bids: ByNamespace<NextBid> = each.collect();
        for (namespace, record) in &self.records {
            let moves = |name: &str| bids[name].1.is_some_and(|it| it.1 == record.known.cluster);
            if moves(namespace) && !self.set_of(record).all(|(name, ..)| moves(name)) {
                bids.insert(namespace.clone(), (self.watches[namespace].bid, None));
            }
        }
        bids
    }

    fn next_bid(&self, namespace: &str, now_ms: u64) -> NextBid {
        let (me, record, watch) = (self.me, &self.records[namespace], &self.watches[namespace]);
        let guard = &record.policy.guard;
        let recent = |id: ClusterId| {
            let heard = watch.heard.get(&id).filter(|it| now_ms < it.at_ms + RECENT_MS);
            heard.filter(|it| it.entry.record.policy.guard.version == guard.version)
        };
        let records = || {
            let others = guard.voters.iter().filter_map(|id| recent(*id));
            others.map(|heard| &heard.entry.record).chain([record])
        };
        // A home bids only to outbid a candidate that holds promises and has fallen silent, or
        // to finish a switchover whose source is lost.
        let mut promised = records().flat_map(|it| it.promised()).filter(|it| *it > record.known);
        let blocker = promised.find(|it| self.is_mute(watch, it.cluster, now_ms));
        let rival = Some(record.known).filter(|home| home.cluster != me).or(blocker);
        let rival = rival.or(record.predecessor().map(|it| it.home));
        let Some(Home { cluster: replaces, .. }) = rival.filter(|_| guard.automatic) else {
            return (Bid::None, None);
        };
        let trial = |agreed_ms| (Bid::Trial { replaces, agreed_ms }, None);
        let agreed = Some(Verdict { replaces, obstacle: None });
        let wins = |test: &dyn Fn(&Heard) -> bool| {
            let agrees = |heard: &Heard| heard.entry.verdict == agreed && test(heard);
            guard.has_majority(|id| id == me || recent(id).is_some_and(agrees))
                && self.obstacle(record, watch, me, replaces, now_ms).is_none()
        };
        match watch.bid {
            Bid::Open { replaces: asked, epoch, until_ms } => {
                let home = Home { epoch, cluster: me };
                let is_void = home <= record.floor() || epoch <= record.withdrawn;
                if asked != replaces || is_void || now_ms >= until_ms {
                    trial(None)
                } else if wins(&|heard| heard.entry.record.promises.get(&me) == Some(&epoch)) {
                    (Bid::None, Some((home, replaces)))
                } else {
                    (watch.bid, None)
                }
            }
            Bid::Trial { replaces: asked, agreed_ms } if asked == replaces && wins(&|_| true) => {
                // Standbys that could win too go first if their id is lower.
                let could_win = |id: &&ClusterId| {
                    **id < me && self.obstacle(record, watch, **id, replaces, now_ms).is_none()
                };
                let rank = guard.voters.iter().filter(could_win).count() as u64;
                let agreed_ms = agreed_ms.unwrap_or(now_ms);
                if now_ms < agreed_ms + rank * BID_STAGGER_MS {
                    return trial(Some(agreed_ms));
                }
                let used = records().map(|it| it.floor().epoch).fold(record.withdrawn, u64::max);
                (Bid::Open { replaces, epoch: used + 1, until_ms: now_ms + BID_MS }, None)
            }
            _ => trial(None),
        }
    }

    /// Returns each takeover of another cluster once, unless its home has opened already. That home
    /// opens only when every survivor has fenced the old one.
    fn follow(&mut self) -> Vec<Takeover> {
        let mut all = Vec::new();
        for (namespace, record) in &mut self.records {
            let (home, Some(replaces)) = (record.known, record.replaced) else { continue };
            let has_opened = record.served.as_ref().is_some_and(|it| it.home == home && it.opened);
            let is_third = ![home.cluster, replaces].contains(&self.me);
            if is_third && !has_opened && !record.learning && !record.followed {
                record.followed = true;
                all.push(Takeover { namespace: namespace.clone(), home, replaces });
            }
        }
        all
    }
}

/// Asserts rule 4 for a takeover that the voter's cluster has just recorded.
fn check_takeover(record: &Record, watch: &Watch, home: Home) {
    let has_promised = |id: ClusterId| {
        let heard = watch.heard.get(&id);
        heard.is_some_and(|heard| heard.entry.record.promised().any(|it| it == home))
    };
    assert!(
        record.policy.guard.has_majority(|id| id == home.cluster || has_promised(id)),
        "rule 4: a majority has promised the new assignment"
    );
    assert!(
        record.floor() == home && home.epoch > record.withdrawn,
        "rule 4: a bid that was outbid or withdrawn does not win"
    );
}
