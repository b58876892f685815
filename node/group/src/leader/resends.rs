//! Decides when a request takes the place of another, so that it runs once although its client
//! resends it.
//!
//! The leader keeps the *copies* of the commands, transactions and scripts that wait for a large
//! command or are one: a copy for each time that a client sent the request.
//!
//! 1. A copy that has lost its client *yields* to an identical one of the same user on another
//!    connection, but only while no client can have seen its effect. It was never acknowledged, so
//!    the history stays linearizable whether or not the other copy is a resend.
//! 2. It takes no effect until [`RESEND_WINDOW`] after the close. A large command that is committed
//!    keeps its last piece, and so its old values. A small write that [`overwrites`] does
//!    not wait: it would undo later writes, and a second run changes nothing.
//! 3. A small write whose client closed at once has not lost it, because many producers may each
//!    send the same `INCR` and disconnect. A large one keeps the window of the copy that it replaces,
//!    so that a stream of such clients cannot put it off for ever.
//!
//! For example, a client sends `LTRIM q 9000 -1`, times out, and sends it again. The second copy gets
//! the reply of the first if `q` is still locked, and trims again if not.
//!
//! Copies live in the leader's memory, and their next claims register them with a new leader. Only
//! the copy that has committed a command carries its reply there, also after it has yielded. A reply
//! is given only once the command can be seen, so no two clients get the same one.
//!
//! These can still run twice:
//! * a request whose client gives up just as it takes effect;
//! * the commands of a resent pipeline that did not wait;
//! * a committed copy or store without old values, as after a change of leader;
//! * a committed removal whose node and leader have both failed.

use super::lock_polls::Obstacle;
use crate::messages::claim::{Claim, Claimed, Client, SILENCE_MAX};
use crate::messages::script::is_script;
use crate::messages::transaction::Transaction;
use bytes::Bytes;
use flotilla_model::staged::WriteId;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// How long a copy waits for a resend after its close. It covers a client's back-off and
/// reconnection.
pub(super) const RESEND_WINDOW: Duration = Duration::from_secs(3);
/// A copy is forgotten this long after its node was last heard.
pub(super) const KEPT_FOR: Duration = SILENCE_MAX.saturating_add(RESEND_WINDOW);
/// The most copies in a group. Large commands may use twice as many. A further copy is postponed.
pub(super) const COPIES_MAX: usize = 4096;

/// A 128-bit hash of a request, which stands for its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint([u64; 2]);

impl Fingerprint {
    fn new(hash: impl Fn(&mut DefaultHasher)) -> Fingerprint {
        Fingerprint([0_u8, 1].map(|half| {
            let mut hasher = DefaultHasher::new();
            half.hash(&mut hasher);
            hash(&mut hasher);
            hasher.finish()
        }))
    }

    pub(super) fn of(request: &Claimed) -> Fingerprint {
        match request {
            Claimed::Command(command) => Fingerprint::of_command(command),
            Claimed::Transaction(transaction) => Fingerprint::of_transaction(transaction),
        }
    }

    pub(super) fn of_command(command: &Command) -> Fingerprint {
        Fingerprint::new(|hasher| hash_command(command, hasher))
    }

    pub(super) fn of_transaction(transaction: &Transaction) -> Fingerprint {
        let Transaction { watches, conditions, then, otherwise } = transaction;
        Fingerprint::new(|hasher| {
            // No command has zero arguments.
            [0, watches.len(), conditions.len(), then.len()].hash(hasher);
            // A resend watches its keys again, and only its own watches decide whether it runs.
            watches.iter().for_each(|watch| watch.key.hash(hasher));
            conditions.iter().for_each(|it| (&it.key, it.comparison as u8, &it.value).hash(hasher));
            then.iter().chain(otherwise).for_each(|command| hash_command(command, hasher));
        })
    }
}

/// A script's first attempt may lack its body, for which its seal has a digest.
fn hash_command(command: &Command, hasher: &mut DefaultHasher) {
    let body = is_script(command.spec.id).then_some(1);
    command.args.len().hash(hasher);
    let words = command.args.iter().enumerate().filter(|(at, _)| Some(*at) != body);
    words.for_each(|(_, word)| word.hash(hasher));
}

/// Whether a command sets or removes values whatever they were before.
fn overwrites(command: &Command) -> bool {
    use Id::*;
    match command.spec.id {
        Zadd => !command.args.iter().any(|word| word.eq_ignore_ascii_case(b"INCR")),
        Set | SetEx | PsetEx | Mset | Del | Unlink | Expire | Pexpire | ExpireAt | PexpireAt
        | Persist | Hset | HmSet | Hdel | Sadd | Srem | Zrem | Lset => true,
        _ => false,
    }
}

/// Whether the request is worth a wait for its resend, if it is small (rule 2).
fn adds_up(request: &Claimed) -> bool {
    request.commands().any(|command| command.spec.is_write() && !overwrites(command))
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Stage {
    /// It has not been executed.
    Waiting,
    /// A large command is committed with this reply, and its keys have yet to be unlocked. Below
    /// format level 6, a new leader does not learn which write that is.
    Committed(Reply, Option<WriteId>),
    /// It has yielded.
    Replaced,
    /// It got its reply at this time. A copy that was sent earlier may still yield to it.
    Ended(Instant),
}

/// Whether a committed copy's node has said, at the last piece, that its client still waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Confirmation {
    NotAsked,
    Asked,
    Given,
}

/// One copy of a request, as its claims describe it.
pub(super) struct SentCopy {
    id: u64,
    connection: u64,
    user: Bytes,
    request: Fingerprint,
    adds_up: bool,
    /// This is too late by the least delay of its claims.
    sent: Instant,
    /// When its last claim or poll arrived.
    heard: Instant,
    client: Client,
    /// The earliest end of a window among the copies that have yielded to it.
    replaced_window_end: Option<Instant>,
    confirmation: Confirmation,
    pub(super) stage: Stage,
    /// What its last claim has met. `None` if there is news since then.
    pub(super) obstacle: Option<Obstacle>,
    pub(super) is_large: bool,
    /// Another copy has yielded to it, so it must not be given up at the reply deadline.
    pub(super) has_replaced: bool,
    /// It was committed before this leader knew it, and so may have yielded already.
    pub(super) is_inherited: bool,
}

impl SentCopy {
    fn is_identical(&self, other: &SentCopy) -> bool {
        self.request == other.request && self.user == other.user && !self.user.is_empty()
    }

    fn is_pending(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Committed(..))
    }

    fn is_driven(&self, now: Instant) -> bool {
        self.is_pending() && now < self.heard + SILENCE_MAX
    }

    fn write(&self) -> Option<WriteId> {
        if let Stage::Committed(_, write) = self.stage { write } else { None }
    }

    /// When it lost its client, if it has (rule 3).
    fn closed(&self) -> Option<Instant> {
        let Client::Gone(after) = self.client else { return None };
        (self.is_large || self.client.has_timed_out()).then(|| self.sent + after)
    }

    /// Until when it must take no effect (rule 2).
    pub(super) fn window_end(&self) -> Option<Instant> {
        let own = self.closed().filter(|_| self.is_large || self.adds_up)? + RESEND_WINDOW;
        Some(self.replaced_window_end.filter(|_| !self.client.has_timed_out()).unwrap_or(own))
    }

    /// Rule 1. `hidden` is the committed write that no client can have seen, if there is one.
    fn yields_to(&self, other: &SentCopy, hidden: Option<WriteId>, now: Instant) -> bool {
        let has_lost_client = self.closed().is_some() || !self.is_driven(now);
        let is_unseen = match self.stage {
            Stage::Waiting => true,
            Stage::Committed(_, write) => {
                write.is_some() && write == hidden && other.stage == Stage::Waiting
            }
            Stage::Replaced | Stage::Ended(_) => false,
        };
        let is_successor = match other.stage {
            // One that was sent after the reply is the client's next request.
            Stage::Ended(then) => self.sent < then,
            // Of two without a client, the later one waits longer for the next resend.
            _ => other.is_driven(now) && (other.closed().is_none() || self.sent < other.sent),
        };
        has_lost_client && is_unseen && is_successor && self.connection != other.connection
    }
}

/// A leader's copies.
#[derive(Default)]
pub(crate) struct Resends {
    /// Set once all nodes send claims. No other attempt commits a large command then, so none gets
    /// its reply before the keys are unlocked.
    pub(crate) are_claims_required: bool,
    /// In the order of their ids.
    pub(super) copies: Vec<SentCopy>,
    /// At least the requests of all copies, so that other commands need no search.
    requests: HashSet<Fingerprint>,
}

impl Resends {
    /// Whether a node is waiting for the end of a large command that has committed.
    pub(super) fn owes_large_reply(&self, now: Instant) -> bool {
        self.copies.iter().any(|it| matches!(it.stage, Stage::Committed(..)) && it.is_driven(now))
    }

    /// Whether a request may be the resend of a copy, and so must be claimed.
    #[inline]
    pub(super) fn may_be_resend(&self, request: impl FnOnce() -> Fingerprint) -> bool {
        !self.requests.is_empty() && {
            let request = request();
            let is_copy = |it: &SentCopy| it.request == request && !it.user.is_empty();
            self.requests.contains(&request)
                && self.copies.iter().any(|copy| is_copy(copy) && copy.is_pending())
        }
    }

    fn position(&self, id: u64) -> Result<usize, usize> {
        self.copies.binary_search_by_key(&id, |copy| copy.id)
    }

    /// Whether a copy has committed a command, or has taken the place of one that did.
    pub(super) fn is_committed(&self, id: u64) -> bool {
        self.position(id).is_ok_and(|at| matches!(self.copies[at].stage, Stage::Committed(..)))
    }

    /// Whether a copy is unknown, and would not fit.
    pub(super) fn lacks_room(&self, id: u64) -> bool {
        self.copies.len() >= COPIES_MAX && self.position(id).is_err()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.copies.retain(|copy| match copy.stage {
            Stage::Ended(then) => now < then + RESEND_WINDOW,
            _ => now < copy.heard + KEPT_FOR,
        });
        self.requests = self.copies.iter().map(|copy| copy.request).collect();
    }

    /// Forgets a copy that is not claimed again, unless others may still yield to it.
    pub(super) fn withdraw(&mut self, id: u64) {
        self.copies.retain(|copy| copy.id != id || matches!(copy.stage, Stage::Ended(_)));
    }

    /// Records what a claim says of its copy. Returns its position, or `None` if there is no room.
    pub(super) fn note_claim(
        &mut self,
        (request, claim): (&Claimed, &Claim),
        is_large: bool,
        now: Instant,
    ) -> Option<usize> {
        let sent = now.checked_sub(claim.age).unwrap_or(now);
        if let Ok(at) = self.position(claim.id) {
            let copy = &mut self.copies[at];
            // The claim that was delayed least gives the best estimate.
            (copy.sent, copy.heard, copy.client) = (copy.sent.min(sent), now, claim.client);
            copy.is_large |= is_large;
            if copy.confirmation == Confirmation::Asked {
                copy.confirmation = Confirmation::Given;
            }
            return Some(at);
        }
        let limit = COPIES_MAX * (1 + usize::from(is_large));
        if self.copies.len() >= limit {
            self.copies.retain(SentCopy::is_pending);
        }
        if self.copies.len() >= limit {
            return None;
        }
        metrics::counter!("flotilla_large_write_waits_total").increment(1);
        let (Ok(at) | Err(at)) = self.position(claim.id);
        let fingerprint = Fingerprint::of(request);
        self.requests.insert(fingerprint);
        let copy = SentCopy {
            id: claim.id,
            connection: claim.connection,
            // The name would pin the buffer that it arrived in.
            user: Bytes::copy_from_slice(&claim.user),
            request: fingerprint,
            adds_up: adds_up(request),
            sent,
            heard: now,
            client: claim.client,
            replaced_window_end: None,
            confirmation: Confirmation::NotAsked,
            stage: match &claim.reply {
                _ if claim.client == Client::Resent => Stage::Replaced,
                Some(reply) => Stage::Committed(reply.clone(), claim.write),
                None => Stage::Waiting,
            },
            obstacle: None,
            is_large,
            has_replaced: false,
            is_inherited: claim.reply.is_some(),
        };
        self.copies.insert(at, copy);
        Some(at)
    }

    /// Records a poll, and returns what its copy waits for. `None` if it is to be claimed.
    pub(super) fn note_poll(&mut self, id: u64, now: Instant) -> Option<Obstacle> {
        let at = self.position(id).ok()?;
        self.copies[at].heard = now;
        self.copies[at].obstacle.clone()
    }

    /// The other copies of a copy's request.
    fn identical(&self, at: usize) -> impl Iterator<Item = &SentCopy> {
        let copy = &self.copies[at];
        self.copies.iter().filter(|other| other.is_identical(copy) && other.id != copy.id)
    }

    /// A copy that goes on in place of one that has yielded.
    pub(super) fn successor(&self, at: usize, now: Instant) -> Option<&SentCopy> {
        self.identical(at).find(|other| other.is_driven(now))
    }

    /// The committed writes of a copy's request.
    pub(super) fn writes(&self, at: usize) -> Vec<WriteId> {
        self.identical(at).chain([&self.copies[at]]).filter_map(SentCopy::write).collect()
    }

    /// Applies rule 1 to a copy and each identical one. Returns the others for which that is news.
    pub(super) fn replace(&mut self, at: usize, hidden: Option<WriteId>, now: Instant) -> Vec<u64> {
        let mut changed = Vec::new();
        for other in 0..self.copies.len() {
            let Ok([ours, theirs]) = self.copies.get_disjoint_mut([at, other]) else { continue };
            if !theirs.is_identical(ours) {
                continue;
            }
            let (first, resend) = if theirs.yields_to(ours, hidden, now) {
                (&mut *theirs, ours)
            } else if ours.yields_to(theirs, hidden, now) {
                (ours, &mut *theirs)
            } else {
                continue;
            };
            let stage = std::mem::replace(&mut first.stage, Stage::Replaced);
            if resend.stage == Stage::Waiting {
                resend.stage = stage;
            }
            resend.is_large |= first.is_large;
            resend.has_replaced = true;
            resend.replaced_window_end =
                resend.replaced_window_end.into_iter().chain(first.window_end()).min();
            theirs.obstacle = None;
            changed.push(theirs.id);
        }
        changed
    }

    /// Until when the last piece of a write must wait (rule 2). A client's close is known only to its
    /// node, so the copy is woken, and its next claim decides. If none comes, its resends are woken.
    pub(super) fn holds_last_piece(
        &mut self,
        write: WriteId,
        now: Instant,
        mut wake: impl FnMut(u64),
    ) -> Option<Instant> {
        let copy = self.copies.iter_mut().find(|copy| copy.write() == Some(write))?;
        if copy.closed().is_some() || copy.user.is_empty() {
            return copy.window_end();
        }
        match copy.confirmation {
            Confirmation::Given => return None,
            Confirmation::Asked => {}
            Confirmation::NotAsked => {
                (copy.confirmation, copy.obstacle) = (Confirmation::Asked, None);
                wake(copy.id);
            }
        }
        let (request, heard) = (copy.request, copy.heard);
        if copy.is_driven(now) {
            return Some(heard + SILENCE_MAX);
        }
        let is_resend = |it: &&mut SentCopy| it.request == request && it.stage == Stage::Waiting;
        for resend in self.copies.iter_mut().filter(is_resend) {
            resend.obstacle = None;
            wake(resend.id);
        }
        Some(heard + KEPT_FOR)
    }
}
