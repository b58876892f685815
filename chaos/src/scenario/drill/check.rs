//! Checks the clients' history against the data that is left. No I/O.

use super::names::{AUTOMATIC, EAST, HOMELESS, MANUAL, Name};
use crate::checkers::Violation;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

pub(super) const ONE_WRITER: &str = "one_writer";
pub(super) const ACKED_SURVIVES: &str = "acked_survives";
pub(super) const LAST_COPY_SURVIVES: &str = "last_copy_survives";
pub(super) const SUCCESS_IS_WHOLE: &str = "success_is_whole";
pub(super) const BEST_COPY_WINS: &str = "best_copy_wins";
pub(super) const ADVICE_WORKS: &str = "advice_works";

/// How long a region may still accept writes once a peer can tell it of the home.
const GRACE: Duration = Duration::from_secs(10);
/// No drill moves a home this often within `WINDOW`, so more changes of writer mean two writers.
const CHANGES_MAX: usize = 4;
const WINDOW: Duration = Duration::from_secs(3);
/// How long a healthy link may take to carry a write.
const LAG_MAX: Duration = Duration::from_secs(3);

/// An acknowledged transaction that set a unique key and incremented the counter of its slot.
#[derive(Debug, Clone)]
pub(super) struct Write {
    pub region: Name,
    pub namespace: Name,
    /// The hash tag, which stands for the slot.
    pub tag: Name,
    pub key: String,
    pub counter: i64,
    pub sent: Duration,
    /// When the reply arrived.
    pub at: Duration,
    /// `WAITDC` confirmed it for all peers.
    pub confirmed: bool,
}

/// A period in one region, in time since the start of the drill.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub region: Name,
    /// `None` means all.
    pub namespace: Option<Name>,
    pub from: Duration,
    pub until: Duration,
}

impl Period {
    fn spans(&self, write: &Write, grace: Duration) -> bool {
        self.namespace.is_none_or(|namespace| namespace == write.namespace)
            && (self.from..=self.until.saturating_add(grace)).contains(&write.at)
    }
}

/// From the loss of east, an automatic home, until it is a standby.
#[derive(Debug, Clone, Copy)]
pub(super) struct Loss {
    pub from: Duration,
    pub until: Duration,
}

/// From healthy regions until they are healthy again, in a mixed drill.
#[derive(Debug, Clone, Copy)]
pub(super) struct Episode {
    pub from: Duration,
    pub until: Duration,
    /// It has several faults, so a home may be alone or be lost with the peer that confirmed.
    pub is_compound: bool,
}

impl Episode {
    fn contains(&self, at: Duration) -> bool {
        (self.from..self.until).contains(&at)
    }
}

/// An advised failover, although another running region had all of the target's writes and more.
#[derive(Debug, Clone)]
pub(super) struct PassedOver {
    pub line: String,
    pub region: Name,
    /// The acknowledged keys that only that region had.
    pub keys: BTreeSet<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct History {
    /// In order of acknowledgement.
    pub writes: Vec<Write>,
    /// When a region could not have been told of the home.
    pub isolated: Vec<Period>,
    /// The writes that the drill deleted from a region, in order of deletion.
    pub destroyed: Vec<Period>,
    /// The writes that a home acknowledged alone before the drill damaged its copy.
    pub unreplicated: Option<Period>,
    pub losses: Vec<Loss>,
    pub episodes: Vec<Episode>,
    pub passed_over: Vec<PassedOver>,
    /// East has acknowledged a longer TTL for a key in `HOMELESS`.
    pub renewed: bool,
    /// A command that moves homes has run.
    pub moved_by_operator: bool,
    /// The last command with a timeout has advised a longer one.
    pub needs_longer_timeout: bool,
}

impl History {
    /// The writes to namespaces that must have one writer.
    fn writes_to_homes(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|it| it.namespace != HOMELESS)
    }

    /// Whether a write's own region may have had its only copy, and has lost it in that period.
    /// Writes of earlier episodes are in every region, or in a cut-off file that the drill has kept.
    fn takes_only_copy(&self, destroyed: Period, write: &Write) -> bool {
        let episode = self.episodes.iter().rfind(|it| it.from <= destroyed.until);
        destroyed.region == write.region
            && destroyed.spans(write, Duration::ZERO)
            && episode.is_none_or(|it| it.from <= write.at + LAG_MAX)
    }

    /// The writes that an intact copy had.
    pub fn recoverable(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| {
            write.confirmed || !self.unreplicated.is_some_and(|it| self.takes_only_copy(it, write))
        })
    }

    /// Whether, at some time of `during`, a region had lost data and may not have been told yet.
    pub fn is_unaware_of_loss(
        &self,
        region: Name,
        namespace: Name,
        during: Range<Duration>,
    ) -> bool {
        let applies =
            |it: &Period| it.region == region && it.namespace.is_none_or(|only| only == namespace);
        let overlaps =
            |it: &Period| it.from <= during.end && during.start <= it.until.saturating_add(GRACE);
        self.destroyed.iter().any(|it| applies(it) && it.until <= during.end)
            && self.isolated.iter().any(|it| applies(it) && overlaps(it))
    }

    /// The keys that a region had acknowledged before a time.
    pub fn written_before(&self, region: Name, namespace: Name, at: Duration) -> BTreeSet<String> {
        let is_meant = |it: &&Write| (it.region, it.namespace) == (region, namespace) && it.at < at;
        self.writes.iter().filter(is_meant).map(|it| it.key.clone()).collect()
    }

    /// `one_writer`: regions that could know the home do not take turns in a slot.
    pub fn interleaved(&self) -> Vec<Violation> {
        let mut turns: BTreeMap<_, Vec<&Write>> = BTreeMap::new();
        for write in self.writes_to_homes() {
            let excuses = |it: &Period| it.region == write.region && it.spans(write, GRACE);
            if !self.isolated.iter().any(excuses) {
                turns.entry((write.namespace, write.tag)).or_default().push(write);
            }
        }
        let violations = turns.into_values().filter_map(|mut turns| {
            turns.dedup_by_key(|write| write.region);
            let mut runs = turns[1..].windows(CHANGES_MAX + 1);
            let run = runs.find(|run| run[CHANGES_MAX].at - run[0].at <= WINDOW)?;
            let keys: Vec<&String> = run.iter().map(|write| &write.key).collect();
            let what = format!("regions took turns from {:.3?}: {keys:?}", run[0].at);
            Some(Violation { invariant: ONE_WRITER, what })
        });
        violations.collect()
    }

    /// The first write of the region that took over last.
    pub fn first_after_loss(&self, namespace: &str) -> Option<&Write> {
        self.first_after(self.losses.last()?, namespace)
    }

    fn first_after(&self, loss: &Loss, namespace: &str) -> Option<&Write> {
        self.writes
            .iter()
            .find(|it| it.namespace == namespace && it.region != EAST && it.sent >= loss.from)
    }

    /// Whether a wiped or restored region accepted a write before it had rejoined. It may have
    /// forgotten that it needs a lease.
    fn is_after_lost_state(&self, write: &Write) -> bool {
        let losses = self.losses.iter().map(|it| it.from..it.until);
        let mut outages = losses.chain(self.episodes.iter().map(|it| it.from..it.until));
        outages.any(|outage| {
            let mut own = self.destroyed.iter().filter(|it| it.region == write.region);
            own.any(|it| outage.contains(&it.until) && (it.until..outage.end).contains(&write.at))
        })
    }

    /// Whether several faults at once may have cut a write off, whatever confirmed it. With old
    /// disks among them, that goes back to their snapshot.
    fn is_exposed(&self, write: &Write) -> bool {
        self.episodes.iter().filter(|it| it.is_compound).any(|episode| {
            let restored = self.destroyed.iter().filter(|it| !it.from.is_zero());
            let snapshots = restored.filter(|it| episode.contains(it.until)).map(|it| it.from);
            let from = snapshots.fold(episode.from, Duration::min).saturating_sub(LAG_MAX);
            (from..episode.until).contains(&write.at)
        })
    }

    /// Whether the present episode has destroyed a copy beside another fault. The newest copy may
    /// then be gone.
    pub fn may_need_force(&self) -> bool {
        self.episodes.last().is_some_and(|episode| {
            episode.is_compound && self.destroyed.iter().any(|it| episode.contains(it.until))
        })
    }

    /// `one_writer` with a lease: once a region has taken over, no other acknowledges a write that
    /// was sent later. There is no grace period.
    pub fn overlapping(&self) -> Vec<Violation> {
        let namespaces: BTreeSet<Name> = self.writes.iter().map(|it| it.namespace).collect();
        let all = self.losses.iter().flat_map(|loss| namespaces.iter().map(move |it| (loss, *it)));
        let violations = all.filter_map(|(loss, namespace)| {
            let first = self.first_after(loss, namespace)?;
            let others = self
                .writes
                .iter()
                .filter(|it| it.namespace == namespace && it.region != first.region);
            let mut later = others.filter(|it| it.sent > first.at && it.at < loss.until);
            let second = later.find(|it| !self.is_after_lost_state(it))?;
            let what = format!("two homes acknowledged writes: {first:?}, and then {second:?}");
            Some(Violation { invariant: ONE_WRITER, what })
        });
        violations.collect()
    }

    /// `acked_survives` with `--wait-regions 1`: a cut-off file does not suffice.
    pub fn lost_despite_waiting(&self, kept: &BTreeSet<String>) -> Vec<Violation> {
        let lost = self
            .recoverable()
            .filter(|it| !matches!(it.namespace, MANUAL | HOMELESS))
            .filter(|it| !kept.contains(&it.key))
            .filter(|it| !self.is_after_lost_state(it) && !self.is_exposed(it));
        let what = |write| format!("lost despite --wait-regions 1: {write:?}");
        lost.map(|write| Violation { invariant: ACKED_SURVIVES, what: what(write) }).collect()
    }

    /// `acked_survives` in `AUTOMATIC`: a write's counter exceeds all that were acknowledged before
    /// it was sent. Returns the first violation.
    pub fn went_back(&self) -> Option<Violation> {
        let writes = || self.writes.iter().filter(|it| it.namespace == AUTOMATIC);
        writes().find_map(|write| {
            let earlier = writes().filter(|it| it.tag == write.tag && it.at < write.sent);
            let top =
                earlier.max_by_key(|it| it.counter).filter(|it| it.counter >= write.counter)?;
            let what = format!("a counter went back: {top:?}, and then {write:?}");
            Some(Violation { invariant: ACKED_SURVIVES, what })
        })
    }

    /// `one_writer`: the writes that were kept form one history, so no counter value repeats.
    pub fn forked(&self, kept: &BTreeSet<String>) -> Vec<Violation> {
        let mut seen = BTreeMap::new();
        let violations =
            self.writes_to_homes().filter(|it| kept.contains(&it.key)).filter_map(|write| {
                let first = seen.insert((write.namespace, write.tag, write.counter), write)?;
                let what =
                    format!("both were kept with one counter value: {first:?} and {write:?}");
                Some(Violation { invariant: ONE_WRITER, what })
            });
        violations.collect()
    }

    /// `best_copy_wins`: a better copy may be passed over only if its writes are kept all the same.
    pub fn cut_off_needlessly(&self, kept: &BTreeSet<String>) -> Vec<Violation> {
        let violations = self.passed_over.iter().filter_map(|PassedOver { line, region, keys }| {
            let lost = Vec::from_iter(keys.difference(kept));
            let (count, first) = (lost.len(), lost.first()?);
            let what =
                format!("`{line}` cut off {count} writes that {region} had, such as {first}");
            Some(Violation { invariant: BEST_COPY_WINS, what })
        });
        violations.collect()
    }

    /// `last_copy_survives`, given the keys that all regions have and those in cut-off files.
    pub fn lost(&self, kept: &BTreeSet<String>, saved: &BTreeSet<String>) -> Vec<Violation> {
        let violations =
            self.recoverable().filter(|it| !kept.contains(&it.key)).filter_map(|write| {
                let is_saved = saved.contains(&write.key);
                let mut destroyed =
                    self.destroyed.iter().filter(|it| it.spans(write, Duration::ZERO));
                let is_allowed = match write.confirmed {
                    false => is_saved || destroyed.any(|it| self.takes_only_copy(*it, write)),
                    // A copy that `WAITDC` confirmed was destroyed, or else the origin and its peers
                    // were lost in turn.
                    true => {
                        is_saved
                            && destroyed
                                .any(|it| it.region != write.region || self.is_exposed(write))
                    }
                };
                let what =
                    format!("not in every region (in a cut-off file: {is_saved}): {write:?}");
                (!is_allowed).then_some(Violation { invariant: LAST_COPY_SURVIVES, what })
            });
        violations.collect()
    }
}
