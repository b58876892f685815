//! The plan of a command that is too large for one entry: it stages the command's changes, a piece
//! at a time. A plan lives in the leader's memory, and changes no key. See `large` for the rest.
//!
//! A command includes the remote writes that have arrived by its commit, and later arrivals are
//! concurrent writes. `LTRIM` and `LREM` may treat an earlier arrival as concurrent too, but `LREM`
//! keeps an element that has got another value.
//!
//! Staging starts again if a source is created, deleted or overwritten as a whole, gets a full
//! sync, or is changed by another region's large command. It also starts again if other regions
//! change about 100,000 different elements (16 MiB of names), or write faster than it catches up.
//! Some commands restart sooner:
//! * `SORT`, a geo store with `COUNT`, and `ZRANGESTORE ... BYLEX LIMIT` if scores differ: when
//!   another region changes any element.
//! * `RENAME`, `RENAMENX` and `COPY` of a list: the same, but only the first time.
//! * A geo store around a member: when another region moves that member.
//! * `LREM` with a count other than 0: when another region replaces an element that has the value.
//! * A trim with a `MAXLEN` above 65,536: when another region removes an entry.
//! * `SORT` with patterns: when a value that it has read expires, or another region, an earlier
//!   large command or a bulk deletion may have changed one.
//!
//! At its third restart, a `SORT` or a geo store with `COUNT` keeps reading its source as it was
//! then, unless that is also its destination. A command that would need a fourth runs as one write.
//!
//! The memory of a plan that sorts counts each element, its sort key and 128 more bytes.
//! `SORT ... BY nosort` of a list or sorted set has no such limit. A `SORT` with more than 64
//! patterns holds all keys of the group against writes.

mod revisions;
mod snapshot;

pub(crate) use revisions::{Heeds, Order, Selection, covers};

use super::{Key, Txn};
use crate::metered::HoldsTooMuch;
use bytes::Bytes;
use flotilla_model::keys::escaped_len;
use flotilla_model::staged::{Change, Staged, WriteId, encode_piece};
use flotilla_model::types::stream::is_entry;
use flotilla_model::{Effect, Floor, Parts, Type};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::policy::DiskRoom;
use revisions::Revisions;
use snapshot::Snapshot;
use std::sync::Arc;
use std::{fmt, io};

/// A piece is full at this size, in which each change counts with the name of its key.
pub(crate) const PIECE_BYTES_MAX: usize = 512 << 10;
/// Writing an element costs about as much as reading this many in order.
pub(crate) const READS_PER_WRITE: usize = 16;

/// How often a command starts again because what it reads has changed.
const RESTARTS_MAX: u32 = 3;
/// Each write of the group is compared with a plan's patterns. More than these match every key.
const PATTERNS_MAX: usize = 64;

/// Which commands proceed in steps, and how large those are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepLimits {
    /// About the most elements that a command changes in one entry.
    pub inline_elements: usize,
    /// The most elements in a piece.
    pub piece_elements: usize,
}

impl StepLimits {
    /// The limits of a node.
    pub const DEFAULT: StepLimits = StepLimits { inline_elements: 4096, piece_elements: 512 };
}

/// The error of a command that has to wait for a large one. It has written nothing.
#[derive(Debug)]
pub struct KeyLocked;

impl KeyLocked {
    /// Whether this is the cause of an error.
    pub fn caused(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<KeyLocked>())
    }
}

impl fmt::Display for KeyLocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TRYAGAIN not applied: a large command on one of its keys has not finished")
    }
}

impl std::error::Error for KeyLocked {}

/// Collects the changes of one step.
pub(crate) struct PieceBuilder {
    changes: Vec<Change>,
    name_bytes: usize,
    reads_left: usize,
    bytes_left: usize,
    expires_ms: u64,
    failure: Option<Failure>,
    snapshot: Option<Arc<Snapshot>>,
}

impl PieceBuilder {
    /// What the producer of [`Recipe::reading_snapshot`] reads its source through.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.clone().unwrap_or_default()
    }

    /// Counts a read of a key that a pattern names. The value is valid until `expires_ms`.
    pub(crate) fn look_up(&mut self, key: &Key, bytes: usize, expires_ms: Option<u64>) {
        self.charge(READS_PER_WRITE / 2, (key.name.len() + bytes) / READS_PER_WRITE);
        self.expires_ms = self.expires_ms.min(expires_ms.unwrap_or(u64::MAX));
        if key.head.is_locked() || key.is_partial() {
            self.failure = Some(Failure::Outdated);
        }
    }

    /// Ends the command with an error, unless that may come from a half-written key.
    pub(crate) fn refuse(&mut self, error: Reply) {
        self.failure.get_or_insert(Failure::Refused(error));
    }

    /// Counts an element of this size that was read and causes no change.
    pub(crate) fn pass(&mut self, bytes: usize) {
        self.charge(1, (self.name_bytes + bytes) / READS_PER_WRITE);
    }

    pub(crate) fn push(&mut self, change: Change) {
        let bytes = change.name.len() + change.value().map_or(0, Bytes::len);
        self.charge(READS_PER_WRITE, self.name_bytes + bytes);
        self.changes.push(change);
    }

    fn charge(&mut self, reads: usize, bytes: usize) {
        self.reads_left = self.reads_left.saturating_sub(reads);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.reads_left == 0 || self.bytes_left == 0
    }
}

/// Adds a command's next changes to a piece, given its source keys. It has finished when it leaves
/// a piece that is not full.
pub(crate) type Producer =
    Box<dyn FnMut(&Txn<'_>, &[Key], &mut PieceBuilder) -> io::Result<()> + Send>;

/// How a command derives its changes.
pub(crate) struct Recipe {
    pub(crate) producer: Producer,
    /// With it, the command need not start again when another cluster changes an element.
    pub(crate) selection: Option<Selection>,
    /// For a removal from a list, which otherwise wins against any write of its elements.
    pub(crate) heeds: Option<Heeds>,
    /// Whether it removes elements rather than writing them.
    pub(crate) removes: bool,
    pub(crate) reads_snapshot: bool,
}

impl Recipe {
    /// For a store that reads its only source through [`PieceBuilder::snapshot`].
    pub(crate) fn reading_snapshot(producer: Producer) -> Recipe {
        Recipe { reads_snapshot: true, ..producer.into() }
    }
}

impl From<Producer> for Recipe {
    fn from(producer: Producer) -> Recipe {
        Recipe { producer, selection: None, heeds: None, removes: false, reads_snapshot: false }
    }
}

/// Why a plan must not be committed.
enum Failure {
    Outdated,
    DiskFull,
    HoldsTooMuch,
    Refused(Reply),
}

/// Why a large command has failed for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// Only the node can name the disk.
    DiskFull,
    /// The error reply.
    Error(&'static str),
}

/// A large command before its commit.
pub struct Plan {
    /// The keys that it reads, with their types and key tombstones when it began.
    sources: Vec<(Bytes, Option<Type>, Floor)>,
    /// The prefixes and suffixes of the other keys that it may read.
    patterns: Vec<(Bytes, Bytes)>,
    /// When the first value that it has read from such a key expires.
    expires_ms: u64,
    name_bytes: usize,
    staged: Staged,
    /// `None` once all changes are staged.
    producer: Option<Producer>,
    /// `None` if no other cluster writes, or the command cannot revise its changes.
    revisions: Option<Revisions>,
    heeds: Option<Heeds>,
    /// Shared only during a step.
    snapshot: Option<Arc<Snapshot>>,
    removes: bool,
    failure: Option<Failure>,
    restarts: u32,
}

impl Plan {
    pub fn id(&self) -> WriteId {
        self.staged.id
    }

    /// Whether no step is left, so that the command is to be evaluated again with this plan.
    pub fn is_ready(&self) -> bool {
        self.producer.is_none() && !self.revisions.as_ref().is_some_and(Revisions::is_behind)
    }

    /// The keys that it reads.
    pub fn sources(&self) -> impl Iterator<Item = &Bytes> {
        self.sources.iter().map(|(name, ..)| name)
    }

    /// Whether it reads keys that its command does not name, as SORT does with BY and GET.
    pub fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Whether this may be such a key.
    pub fn matches(&self, key: &[u8]) -> bool {
        self.patterns.iter().any(|(before, after)| key.starts_with(before) && key.ends_with(after))
    }

    /// Call it before an effect is merged. If the commit could lose that effect, the plan notes the
    /// element for a revision, or else is outdated. Changes of key metadata are found by each step.
    pub fn note(&mut self, txn: &Txn<'_>, effect: &Effect) -> io::Result<()> {
        if !self.has_failed() && !self.allows(txn, effect)? {
            self.outdate();
        }
        Ok(())
    }

    fn allows(&mut self, txn: &Txn<'_>, effect: &Effect) -> io::Result<bool> {
        if self.matches(effect.key()) {
            return Ok(false);
        }
        let Effect::Element { key, ty, name, element, .. } = effect else { return Ok(true) };
        let Some((_, source_type, _)) = self.sources.iter().find(|it| it.0 == *key) else {
            return Ok(true);
        };
        match ty {
            Type::String => return Ok(false), // the commit of another large write
            Type::Stream if !is_entry(name) => return Ok(true),
            Type::Hash | Type::List | Type::Set | Type::SortedSet | Type::Stream => {}
        }
        let source = txn.load(key)?;
        if let Some(snapshot) = &mut self.snapshot {
            return Ok(self.producer.is_none() || Arc::make_mut(snapshot).note(txn, &source, name)?);
        }
        if let Some(heeds) = &self.heeds {
            let Some((_, written)) = element.last_value() else { return Ok(true) };
            if !heeds(name, txn.field(&source, name)?.as_ref(), written) {
                return Ok(true);
            }
        }
        if let Some(revisions) = &mut self.revisions
            && *source_type == Some(*ty)
            && revisions.note(txn, &source, name)?
        {
            return Ok(true);
        }
        // A removal may leave a new element alone, as if it had arrived after the commit.
        Ok(self.removes && self.heeds.is_none() && txn.field(&source, name)?.is_none())
    }

    /// Makes the command start again, because a key that it reads has changed.
    pub fn outdate(&mut self) {
        self.fail(Failure::Outdated);
    }

    /// Outdates the plan if a value that it has read through a pattern has expired. Call it with the
    /// time of the commit, too.
    pub fn check_expiry(&mut self, now_ms: u64) {
        if self.expires_ms <= now_ms && !self.has_failed() {
            self.outdate();
        }
    }

    fn fail(&mut self, failure: Failure) {
        self.failure = Some(failure);
        self.producer = None;
        self.revisions = None;
        self.snapshot = None;
    }

    /// Whether its pieces will never be committed.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// If the command must not start again: its error, unless it fits one entry.
    pub fn refusal(&self) -> Option<Refusal> {
        match self.failure.as_ref()? {
            Failure::Outdated => (self.restarts >= RESTARTS_MAX).then_some(Refusal::Error(
                "TRYAGAIN not applied: the keys that this large command reads keep changing",
            )),
            Failure::DiskFull => Some(Refusal::DiskFull),
            Failure::HoldsTooMuch => Some(Refusal::Error(
                "ERR this command would hold more than 128 MiB of stored data in memory",
            )),
            Failure::Refused(_) => None,
        }
    }

    /// Stages the next piece. Returns false if the plan is out of date, and must be dropped.
    pub fn step(&mut self, txn: &mut Txn<'_>) -> io::Result<bool> {
        match self.stage_next(txn) {
            Err(error) if HoldsTooMuch::caused(&error) => {
                self.fail(Failure::HoldsTooMuch);
                Ok(true)
            }
            result => result,
        }
    }

    fn stage_next(&mut self, txn: &mut Txn<'_>) -> io::Result<bool> {
        self.check_expiry(txn.context.now_ms);
        if self.has_failed() {
            return Ok(true);
        }
        let (Some(limits), Some(sources)) = (txn.step_limits(), self.load_sources(txn)?) else {
            return Ok(false);
        };
        let mut piece = self.new_piece(limits);
        let Some(producer) = &mut self.producer else {
            if let Some(revisions) = self.revisions.as_mut().filter(|it| it.is_behind()) {
                if txn.policy.disk == DiskRoom::None {
                    self.fail(Failure::DiskFull);
                } else if !revisions.step(txn, &sources, (&mut self.staged, piece))? {
                    self.outdate();
                }
            }
            return Ok(true);
        };
        producer(txn, &sources, &mut piece)?;
        if let Some(failure) = piece.failure.take() {
            self.fail(failure);
            return Ok(true);
        }
        self.expires_ms = piece.expires_ms;
        if !piece.is_full() {
            self.producer = None;
        }
        if let Some(revisions) = &mut self.revisions {
            revisions.admit(txn, &sources, (self.staged.pieces, &mut piece.changes))?;
        }
        let copies = !self.removes && (self.staged.pieces > 0 || !piece.changes.is_empty());
        let disk = txn.policy.disk;
        if disk == DiskRoom::None || (disk != DiskRoom::Enough && copies) {
            self.fail(Failure::DiskFull);
        } else {
            txn.stage(&mut self.staged, &piece.changes);
        }
        Ok(true)
    }

    fn new_piece(&self, limits: StepLimits) -> PieceBuilder {
        PieceBuilder {
            changes: Vec::new(),
            name_bytes: self.name_bytes,
            reads_left: limits.piece_elements * READS_PER_WRITE,
            bytes_left: PIECE_BYTES_MAX,
            expires_ms: self.expires_ms,
            snapshot: self.snapshot.clone(),
            failure: None,
        }
    }

    /// Brings the pieces up to date for the commit. If that takes more steps, or the plan fails, this
    /// writes nothing and returns false.
    fn catch_up(
        &mut self,
        txn: &mut Txn<'_>,
        sources: &[Key],
        selection: Option<Selection>,
    ) -> io::Result<bool> {
        let piece = txn.step_limits().map(|limits| self.new_piece(limits));
        let Some(revisions) = &mut self.revisions else { return Ok(true) };
        if let (Some(selection), Some(piece)) = (selection, piece)
            && revisions.follow(txn, &sources[0], selection)?
        {
            return revisions.finish(txn, sources, (&mut self.staged, piece));
        }
        self.outdate();
        Ok(false)
    }

    /// `None` if a source has expired, or a flush or another cluster has changed it as a whole.
    fn load_sources(&self, txn: &Txn<'_>) -> io::Result<Option<Vec<Key>>> {
        let mut keys = Vec::with_capacity(self.sources.len());
        for (name, ty, floor) in &self.sources {
            let key = txn.load(name)?;
            if key.ty != *ty || key.floor > *floor || key.head.is_locked() {
                return Ok(None);
            }
            keys.push(key);
        }
        Ok(Some(keys))
    }
}

impl Txn<'_> {
    /// Lets a large command proceed in steps. `ready` is the plan that it has left before, if any.
    #[inline]
    pub fn allow_steps(&mut self, limits: Option<StepLimits>, ready: Option<Box<Plan>>) {
        self.steps = limits;
        self.plan = ready;
        if self.plan.is_some() {
            self.force_steps();
        }
    }

    /// Notes that the command does not fit one entry. Returns whether it is worth another attempt.
    pub(crate) fn force_steps(&mut self) -> bool {
        let Some(limits) = self.step_limits() else { return false };
        self.steps = Some(StepLimits { inline_elements: 1, ..limits });
        limits.inline_elements > 1
    }

    /// Whether the command was not executed, because it is large or has met a locked key. Its
    /// reply is void, and it must be evaluated again later.
    #[inline]
    pub fn is_postponed(&self) -> bool {
        self.postponed.get()
    }

    /// The plan of a command that was postponed, if it is large.
    pub fn take_plan(&mut self) -> Option<Box<Plan>> {
        self.plan.take()
    }

    /// Whether the command has had to start again, or is about to.
    pub(crate) fn has_restarted(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.restarts > 0 || plan.has_failed())
    }

    /// The error that the command has met in one of its steps.
    pub(crate) fn error_of_steps(&self) -> Option<Reply> {
        match &self.plan.as_ref()?.failure {
            Some(Failure::Refused(error)) => Some(error.clone()),
            _ => None,
        }
    }

    /// Sets the patterns of the plan that the command has left, if there is one.
    pub(crate) fn set_plan_patterns(&mut self, patterns: Vec<(Bytes, Bytes)>) {
        if let Some(plan) = &mut self.plan {
            let are_few = patterns.len() <= PATTERNS_MAX;
            plan.patterns = if are_few { patterns } else { vec![(Bytes::new(), Bytes::new())] };
        }
    }

    /// Whether this cluster and its peers can read staged pieces.
    pub fn can_stage(&self) -> bool {
        self.merges_with(Feature::LargeCommands)
            || (!self.is_synced() && self.policy.level.has(Feature::LargeCommands))
    }

    /// `None` if the command must fit one entry.
    pub(crate) fn step_limits(&self) -> Option<StepLimits> {
        self.steps.filter(|_| self.can_stage())
    }

    /// Whether the command may proceed in steps.
    pub(crate) fn takes_steps(&self) -> bool {
        self.step_limits().is_some()
    }

    #[cold]
    pub(crate) fn postpone(&self) -> io::Error {
        self.postponed.set(true);
        io::Error::other(KeyLocked)
    }

    /// The command's changes to `target`, if they are staged. Otherwise this leaves a plan to stage
    /// them, and fails with [`KeyLocked`].
    pub(crate) fn staged(
        &mut self,
        (target, ty): (&Key, Type),
        sources: &[Key],
        recipe: impl Into<Recipe>,
    ) -> io::Result<Staged> {
        let Recipe { producer, selection, heeds, removes, reads_snapshot } = recipe.into();
        if self.found_partial.get() {
            // The command is about to be refused.
            return Ok(Staged::new(target.slot, self.context.stamp, ty));
        }
        let restarts = self.plan.as_ref().map_or(0, |plan| plan.restarts + 1);
        if let Some(mut plan) = self.plan.take()
            && plan.is_ready()
            && !plan.has_failed()
            && let Some(sources) = plan.load_sources(self)?
        {
            if plan.catch_up(self, &sources, selection)? {
                return Ok(plan.staged);
            }
            self.plan = Some(plan);
            return Err(self.postpone());
        }
        // A store into its source would erase the writes that a snapshot leaves out.
        let takes_snapshot =
            reads_snapshot && restarts >= RESTARTS_MAX && sources[0].name != target.name;
        self.plan = Some(Box::new(Plan {
            sources: sources.iter().map(|key| (key.name.clone(), key.ty, key.floor)).collect(),
            patterns: Vec::new(),
            expires_ms: u64::MAX,
            name_bytes: escaped_len(&target.name),
            staged: Staged::new(target.slot, self.context.stamp, ty),
            producer: Some(producer),
            revisions: selection.filter(|_| self.is_synced()).map(Revisions::new),
            heeds,
            snapshot: takes_snapshot.then(Arc::default),
            removes,
            failure: None,
            restarts,
        }));
        Err(self.postpone())
    }

    /// As [`Txn::staged`], for pieces that a client has staged. The plan has nothing to add, but
    /// makes their commit a large command.
    pub(crate) fn adopt_staged(&mut self, target: &Key, staged: Staged) -> io::Result<()> {
        let nothing: Producer = Box::new(|_: &Txn<'_>, _: &[Key], _: &mut PieceBuilder| Ok(()));
        let result = self.staged((target, staged.ty), &[], nothing);
        if let Some(plan) = &mut self.plan {
            plan.staged = staged;
        }
        result.map(drop)
    }

    /// Stores the next piece of a write, unless it is empty.
    pub(crate) fn stage(&mut self, staged: &mut Staged, changes: &[Change]) {
        if changes.is_empty() {
            return;
        }
        self.put_row(staged.id.piece(staged.pieces), encode_piece(changes), Parts::REGISTER);
        let counts_all = staged.ty != Type::Stream;
        staged.count += changes.iter().filter(|it| counts_all || is_entry(&it.name)).count() as u64;
        staged.pieces += 1;
    }
}
