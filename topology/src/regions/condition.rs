//! Whether a copy can be trusted. A *copy* is one namespace in one cluster.
//!
//! An observer notes the [`Defect`]s that it sees in a [`Condition`]: `observe` does that from PD's
//! status, and a node from its own replicas. One table then answers every [`Question`].
//!
//! The table answers for each defect with yes, a warning or no, and the worst answer counts. A node
//! also asks its syncers for the peers' homes and for their open streams, so it needs no PD. Each
//! caller supplies the lag that it accepts.
//!
//! The questions are asked by:
//! * `Intact`: crises, `failback` and `link rejoin`.
//! * `InService`: `failover`.
//! * `Failover`, `Switchover`: those commands, and the crisis that advises one.
//! * `Write`: crises, `cut-off apply`, `SENTINEL` and `/available?writable=1`. See also `gate`.
//! * `Read`: `SENTINEL REPLICAS`, `INFO` and so `import`, and `/available`.
//! * `Backup`: `backup` and `export`.
//! * `Survive`: the dashboard's estimate of what a failure would lose, and the rewind of another
//!   copy.
//!
//! A condition is a second or two old, so three checks do not rely on it: a group's write gate, a
//! voter's promise, and a node's refusal of a snapshot whose rows are incomplete.
//!
//! To add a state, add a `Defect` and note it in an observer. The table and its test do not compile
//! until the state has an answer to every question. To advise a command, use an `Action` of
//! `remedy`.

use crate::ids::ClusterId;
use std::fmt;

/// A state that limits the uses of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Defect {
    /// Neither its PD nor its links answer.
    Unreachable,
    /// Some of its groups have no leader.
    Leaderless,
    /// The others went on without it, and it may hold writes that they never got.
    CutOff,
    /// It was wiped or restored, or has created the namespace again.
    LostState,
    /// A rewind to a peer's copy was ordered. Once that has begun, it is also [`Defect::Filling`].
    Rewinding,
    /// A peer has fenced it.
    Fenced,
    /// It does not have the namespace, or does not sync it.
    Absent,
    /// Its syncer reported lost state, and has been down since.
    Suspect,
    /// Its PD has not answered, so only its peers' view is known.
    Unreported,
    /// Some of its leaders commit nothing.
    Stalled,
    /// A restore into it has not finished.
    Restoring,
    /// It is being filled from a peer, as in its first sync.
    Filling,
    /// It may lack writes of a peer that are older than the observer accepts.
    Behind,
    /// The link from a cluster that accepts writes delivers nothing to it.
    Detached,
    /// Another cluster is the home.
    Standby,
    /// It is the home, but has not opened.
    Opening,
    /// It is an automatic home without its lease, and may have been replaced.
    NoLease,
    /// It is a strict home, and refuses writes because no peer confirms them.
    Unconfirmed,
    /// It has lost rows, as in a repair or a forced recovery, and no peer has refilled it yet.
    Incomplete,
    /// It was created with `--from-peers`, and answers `-LOADING` until they have filled it.
    Loading,
    /// A restore into it, when it was empty, has not finished. It answers `-LOADING`.
    RestoreLocked,
    /// A split holds its commands.
    SplitPaused,
    /// A split must copy some of its groups again, and their slots serve no command until then.
    Unfilled,
    /// A disk is below its reserve, so writes that add data are refused.
    NoSpace,
    /// It has exceeded its size limit, with the same effect.
    OverLimit,
}

/// What is asked of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Question {
    /// Does it follow the live history, or will it without an operator?
    Intact,
    /// Is it in service, so that a failover may fence it only with `--force`?
    InService,
    /// May a failover make it the home without `--force`?
    Failover,
    /// May a switchover make it the home?
    Switchover,
    /// Does it accept writes?
    Write,
    /// May clients be sent there to read?
    Read,
    /// Is it a source for a backup or an export?
    Backup,
    /// Would the data survive in it if another copy were lost or rewound?
    Survive,
}

/// The answer to a [`Question`], from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answer {
    /// Without reservation.
    Yes,
    /// Yes, but some data may be missing or be lost later.
    Warn,
    /// The use is refused.
    No,
}

impl Defect {
    /// The answer for a copy that has only this defect.
    #[rustfmt::skip]
    pub fn answer(self, question: Question) -> Answer {
        use Answer::{No, Warn, Yes};
        let [intact, service, failover, switch, write, read, backup, survive] = match self {
            Defect::Absent      => [No,   Yes,  No,   No,   No,   No,   Yes,  No],
            Defect::CutOff      => [No,   No,   No,   No,   Warn, No,   Warn, No],
            Defect::Fenced      => [No,   No,   No,   No,   Warn, No,   Warn, No],
            Defect::Unreachable => [No,   No,   No,   No,   No,   No,   No,   No],
            Defect::Leaderless  => [No,   No,   No,   Yes,  No,   No,   Yes,  No],
            Defect::Rewinding   => [No,   No,   No,   No,   No,   No,   Warn, No],
            Defect::LostState   => [No,   No,   No,   No,   No,   No,   No,   No],
            Defect::Incomplete  => [No,   No,   No,   No,   Warn, No,   No,   No],
            Defect::Loading     => [Yes,  No,   No,   No,   No,   No,   No,   No],
            Defect::Suspect     => [Yes,  Yes,  No,   Yes,  Warn, No,   No,   Warn],
            Defect::Unreported  => [Yes,  Yes,  No,   Yes,  No,   No,   Warn, Yes],
            Defect::Stalled     => [Yes,  No,   No,   Yes,  No,   Yes,  Yes,  Yes],
            Defect::Restoring   => [Yes,  Yes,  Warn, Yes,  Yes,  Warn, Warn, Warn],
            Defect::Filling     => [Yes,  Yes,  No,   Yes,  Yes,  No,   No,   Warn],
            Defect::Behind      => [Yes,  Yes,  No,   Yes,  Yes,  No,   Warn, Warn],
            Defect::Detached    => [Yes,  Yes,  Warn, Yes,  Yes,  No,   Warn, Warn],
            Defect::Standby     => [Yes,  Yes,  Yes,  Yes,  No,   Yes,  Yes,  Yes],
            Defect::Opening     => [Yes,  Yes,  Yes,  Yes,  No,   Yes,  Yes,  Yes],
            Defect::NoLease     => [Yes,  Yes,  Yes,  Yes,  No,   Warn, Warn, Yes],
            Defect::Unconfirmed => [Yes,  Yes,  Yes,  Yes,  No,   Yes,  Yes,  Yes],
            Defect::RestoreLocked => [Yes, Yes, Yes,  Yes,  No,   No,   Yes,  Yes],
            // Some writes still work, or the pause is brief. None is a reason to fail over.
            Defect::SplitPaused => [Yes,  Yes,  Yes,  Yes,  Warn, Yes,  Yes,  Yes],
            Defect::Unfilled    => [Yes,  Yes,  Yes,  Yes,  Warn, Yes,  Yes,  Yes],
            Defect::NoSpace     => [Yes,  Yes,  Yes,  Yes,  Warn, Yes,  Yes,  Yes],
            Defect::OverLimit   => [Yes,  Yes,  Yes,  Yes,  Warn, Yes,  Yes,  Yes],
        };
        match question {
            Question::Intact => intact,
            Question::InService => service,
            Question::Failover => failover,
            Question::Switchover => switch,
            Question::Write => write,
            Question::Read => read,
            Question::Backup => backup,
            Question::Survive => survive,
        }
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Defect::Unreachable => "is unreachable",
            Defect::Leaderless => "has groups without a leader",
            Defect::CutOff => "was cut off by a failover",
            Defect::LostState => "was wiped, restored or created again",
            Defect::Rewinding => "has not finished its rejoin",
            Defect::Incomplete => "has an incomplete copy",
            Defect::Loading => "is still loading its new copy",
            Defect::Fenced => "is fenced",
            Defect::Absent => "lacks the namespace",
            Defect::Suspect => "was wiped or restored, by the last report of its syncer",
            Defect::Unreported => "has no working PD",
            Defect::Stalled => "is not committing writes",
            Defect::Restoring => "has an unfinished restore",
            Defect::Filling => "is still being filled from a peer",
            Defect::Behind => "may lack recent writes",
            Defect::Detached => "is not receiving writes",
            Defect::Standby => "is not the home",
            Defect::Opening => "is not open yet",
            Defect::NoLease => "has no lease",
            Defect::Unconfirmed => "is strict, and no other region confirms its writes",
            Defect::RestoreLocked => "answers LOADING until its restore has finished",
            Defect::SplitPaused => "is holding commands for a split",
            Defect::Unfilled => "has partitions that a split must copy again",
            Defect::NoSpace => "is short of disk space",
            Defect::OverLimit => "is over the size limit",
        })
    }
}

/// One defect of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reason {
    /// What is wrong.
    pub defect: Defect,
    /// The cluster that may have writes which the copy lacks.
    pub peer: Option<ClusterId>,
    /// The copy has that peer's writes up to this time, if any is known.
    pub through_ms: Option<u64>,
}

/// All known defects of a copy, in the order in which they need attention.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Condition(Vec<Reason>);

impl Condition {
    /// Notes a defect if it `applies`.
    pub fn note(&mut self, defect: Defect, applies: bool) {
        if applies {
            self.0.push(Reason { defect, peer: None, through_ms: None });
        }
    }

    /// Notes a defect because of which the copy may lack later writes of a peer.
    pub fn note_peer(&mut self, defect: Defect, peer: ClusterId, through_ms: Option<u64>) {
        self.0.push(Reason { defect, peer: Some(peer), through_ms });
    }

    /// Notes the safe time with a peer whose writes the copy needs up to `needed_ms`.
    pub fn note_safe_time(&mut self, peer: ClusterId, safe_ms: Option<u64>, needed_ms: u64) {
        match safe_ms {
            None => self.note_peer(Defect::Filling, peer, None),
            Some(ms) if ms < needed_ms => self.note_peer(Defect::Behind, peer, safe_ms),
            Some(_) => {}
        }
    }

    /// Whether the copy has this defect.
    pub fn has(&self, defect: Defect) -> bool {
        self.0.iter().any(|reason| reason.defect == defect)
    }

    pub(super) fn defects(&self) -> impl Iterator<Item = Defect> {
        self.0.iter().map(|reason| reason.defect)
    }

    /// The reasons for an answer that is at least this bad.
    pub fn reasons(&self, question: Question, answer: Answer) -> impl Iterator<Item = Reason> {
        self.0.iter().copied().filter(move |reason| reason.defect.answer(question) >= answer)
    }

    /// Why the answer is no, if it is.
    pub fn obstacle(&self, question: Question) -> Option<Defect> {
        self.reasons(question, Answer::No).next().map(|reason| reason.defect)
    }

    /// As [`Condition::obstacle`], but prefers a defect that needs a repair to its consequences.
    pub fn cause(&self, question: Question) -> Option<Defect> {
        self.obstacle(question).map(|defect| self.obstacle(Question::Intact).unwrap_or(defect))
    }

    /// The time after which the copy may lack writes: `None` if it is current, 0 if that is unknown.
    pub fn current_through_ms(&self) -> Option<u64> {
        self.0.iter().filter(|it| it.peer.is_some()).map(|it| it.through_ms.unwrap_or(0)).min()
    }
}
