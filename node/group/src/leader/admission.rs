//! What a leader admits: one table, with a row for each [`WorkClass`] and a column for each way in
//! which a [`Gate`] can be closed.
//!
//! The leader asks twice. [`Leader::admit`] asks for a whole piece of work, and takes any request of
//! a client for a read. [`Leader::admit_commands`] then asks for each command or transaction, so
//! that the reads of a pipeline are answered although its writes are refused.
//!
//! Two kinds of work decide the rest as they run. A script is checked call by call (`script/host`).
//! A restore checks the home and the disks only in the steps that write, so that it can always be
//! rolled back (`backup`).

use super::backup::loading;
use super::blocking::{Wait, WaitResult};
use super::home::HomeAccess;
use super::space::batch_adds_data;
use super::{Leader, Work};
use crate::messages::backup::Step;
use crate::messages::exec::Outcome;
use crate::messages::script::ScriptSeal;
use crate::messages::split::SplitGate;
use crate::messages::sync::Answer;
use crate::messages::transaction::Ask;
use crate::proposer::JobId;
use crate::sync::full::import_request::StateStep;
use flotilla_eval::StreamWait;
use flotilla_eval::admission::adds_data;
use flotilla_eval::search::Call;
use flotilla_model::Type;
use flotilla_model::view::Rows;
use flotilla_protocol::command::{Command, Family, Flags, Id, subcommand};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::DiskLevel;
use flotilla_topology::refusal;
use flotilla_topology::regions::Gate;
use flotilla_topology::slot::{Slot, SlotRange};
use std::io;

/// The kinds of work that some gate tells apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkClass {
    /// A client's request that writes no key and adds no data, such as `GET` or `PUBLISH`.
    Read,
    /// It adds data but writes no key, as `FT.CREATE` does.
    Definition,
    /// A client changes libraries or indexes. Such a command also has one of the classes above.
    OwnDefinition,
    /// It writes keys and cannot add data, as `DEL` does.
    Write,
    GrowingWrite,
    /// A script that may write. It runs up to its first write.
    Script,
    /// The same from a forwarding port, which counts as a write from its start.
    ForwardedScript,
    /// The poll of a blocked client that will write once it is woken.
    WritingPoll,
    /// A batch of another cluster that adds data. One that only removes is bookkeeping.
    GrowingMerge,
    /// A step of a full sync other than the last.
    FullSync,
    EnableSync,
    /// What keeps a log readable and shipped, as that of a frozen parent must be.
    LogRetention,
    SplitStep,
    /// Any other work, including the steps of restores.
    Bookkeeping,
}

/// A way in which a gate is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Closure {
    Staged,
    Frozen,
    RestoreLock,
    /// Routers refuse clients then. This holds a write that one of them had admitted before, so
    /// that a copy that is found unused stays so.
    Loading,
    Elsewhere,
    Opening,
    AwaitedLease,
    LostLease,
    Unconfirmed,
    /// No majority of the voters is above its reserve.
    VotersFull,
    /// Only this node is short of space, and is transferring its leadership to a voter with room.
    OwnDiskFull,
    /// This node's disk, or that of the voters, is below half of its reserve.
    BelowHalf,
    /// The same below a quarter.
    BelowQuarter,
}

/// What a leader does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Evaluate,
    /// The sender retries it.
    NotApplied,
    /// It gets the error of the gate.
    Refused,
}

impl Closure {
    fn of(gate: Gate) -> &'static [Closure] {
        use Closure::*;
        match gate {
            Gate::Split => &[Staged, Frozen],
            Gate::Refill => &[Staged],
            Gate::Restore => &[RestoreLock],
            Gate::Home => &[Elsewhere, Opening],
            Gate::Lease => &[AwaitedLease, LostLease],
            Gate::Confirmation => &[Unconfirmed],
            Gate::Disk => &[VotersFull, OwnDiskFull, BelowHalf, BelowQuarter],
            Gate::Loading => &[Loading],
            // It follows from the map alone, so routers refuse: see `flotilla_eval::admission`.
            Gate::SizeLimit => &[],
        }
    }

    #[rustfmt::skip]
    fn answer(self, class: WorkClass) -> Admission {
        use Admission::{Evaluate as Yes, NotApplied as Later, Refused as No};
        use WorkClass::*;
        let [staged, frozen, restore, loading, away, opening, lease, voters, own, half, quarter] = match class {
            //                  staged frozen restore loading away opening lease  voters own    half quarter
            Read            => [Later, Later, No,     Yes,    Yes, Yes,    Yes,   Yes,   Yes,   Yes, Yes],
            Definition      => [Later, Later, No,     Yes,    Yes, Yes,    Yes,   No,    Later, Yes, Yes],
            OwnDefinition   => [Later, Later, No,     Later,  Yes, Yes,    Yes,   Yes,   Yes,   Yes, Yes],
            Write           => [Later, Later, No,     Later,  No,  Later,  No,    Yes,   Yes,   Yes, Yes],
            GrowingWrite    => [Later, Later, No,     Later,  No,  Later,  No,    No,    Later, Yes, Yes],
            Script          => [Later, Later, No,     Yes,    Yes, Later,  Yes,   Yes,   Later, Yes, Yes],
            ForwardedScript => [Later, Later, No,     Yes,    No,  Later,  No,    Yes,   Later, Yes, Yes],
            WritingPoll     => [Later, Later, Yes,    Later,  No,  Later,  Later, Yes,   Yes,   Yes, Yes],
            GrowingMerge    => [Later, Later, Yes,    Yes,    Yes, Yes,    Yes,   Yes,   Yes,   No,  No],
            FullSync        => [Later, Later, Yes,    Yes,    Yes, Yes,    Yes,   Yes,   Yes,   Yes, No],
            EnableSync      => [Later, Later, Later,  Yes,    Yes, Yes,    Yes,   Yes,   Yes,   Yes, Yes],
            LogRetention    => [Later, Yes,   Yes,    Yes,    Yes, Yes,    Yes,   Yes,   Yes,   Yes, Yes],
            SplitStep       => [Yes,   Yes,   Yes,    Yes,    Yes, Yes,    Yes,   Yes,   Yes,   Yes, Yes],
            Bookkeeping     => [Later, Later, Yes,    Yes,    Yes, Yes,    Yes,   Yes,   Yes,   Yes, Yes],
        };
        match self {
            Closure::Staged => staged,
            Closure::Frozen => frozen,
            Closure::RestoreLock => restore,
            Closure::Loading => loading,
            Closure::Elsewhere => away,
            Closure::Opening | Closure::AwaitedLease => opening,
            Closure::LostLease | Closure::Unconfirmed => lease,
            Closure::VotersFull => voters,
            Closure::OwnDiskFull => own,
            Closure::BelowHalf => half,
            Closure::BelowQuarter => quarter,
        }
    }
}

/// The state of a leader's gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Gates {
    split: SplitGate,
    restore_lock: bool,
    loading: bool,
    home: HomeAccess,
    own_disk: DiskLevel,
    voters_disk: DiskLevel,
}

impl Gates {
    const OPEN: Gates = Gates {
        split: SplitGate::Open,
        restore_lock: false,
        loading: false,
        home: HomeAccess::Open,
        own_disk: DiskLevel::AboveReserve,
        voters_disk: DiskLevel::AboveReserve,
    };

    fn has(&self, closure: Closure) -> bool {
        let (own, voters) = (self.own_disk, self.voters_disk);
        match closure {
            Closure::Staged => self.split == SplitGate::Staged,
            Closure::Frozen => matches!(self.split, SplitGate::Frozen(_)),
            Closure::RestoreLock => self.restore_lock,
            // The error of a closed home tells a forwarding port more.
            Closure::Loading => self.loading && self.home == HomeAccess::Open,
            Closure::Elsewhere => self.home == HomeAccess::Elsewhere,
            Closure::Opening => self.home == HomeAccess::Opening,
            Closure::AwaitedLease => self.home == HomeAccess::AwaitedLease,
            Closure::LostLease => self.home == HomeAccess::LostLease,
            Closure::Unconfirmed => self.home == HomeAccess::Unconfirmed,
            Closure::VotersFull => voters >= DiskLevel::BelowReserve,
            Closure::OwnDiskFull => own >= DiskLevel::BelowHalf && voters < DiskLevel::BelowReserve,
            Closure::BelowHalf => own.max(voters) >= DiskLevel::BelowHalf,
            Closure::BelowQuarter => own.max(voters) >= DiskLevel::BelowQuarter,
        }
    }

    /// The first closure that does not admit all of these classes, with its answer.
    fn decide(
        &self,
        classes: impl Iterator<Item = WorkClass> + Clone,
    ) -> Option<(Closure, Admission)> {
        let closures = Gate::ALL.iter().flat_map(|gate| Closure::of(*gate));
        closures.filter(|closure| self.has(**closure)).find_map(|&closure| {
            let mut answers = classes.clone().map(|class| closure.answer(class));
            Some((closure, answers.find(|answer| *answer != Admission::Evaluate)?))
        })
    }

    fn decide_one(&self, class: WorkClass) -> Option<(Closure, Admission)> {
        self.decide(std::iter::once(class))
    }
}

impl WorkClass {
    fn of_command(command: &Command) -> WorkClass {
        let spec = command.spec;
        let is_script = spec.family == Family::Scripting && spec.id != Id::Function;
        let defines = spec.family == Family::Scripting || spec.id == Id::FtCreate;
        if is_script && !spec.flags.has(Flags::READONLY) {
            let is_forwarded = ScriptSeal::of(command).is_some_and(|seal| seal.needs_open_home);
            return if is_forwarded { WorkClass::ForwardedScript } else { WorkClass::Script };
        }
        match (spec.flags.has(Flags::WRITE) && !defines, adds_data(command)) {
            (true, true) => WorkClass::GrowingWrite,
            (true, false) => WorkClass::Write,
            (false, true) => WorkClass::Definition,
            (false, false) => WorkClass::Read,
        }
    }

    /// The classes of a command in a group with these slots. Clients change definitions in the group
    /// of slot 0, and the other groups copy them from there.
    fn all_of(command: &Command, slots: SlotRange) -> impl Iterator<Item = WorkClass> + Clone {
        let defines = match command.spec.id {
            Id::Function => {
                subcommand(Id::Function, &command.args).is_ok_and(|it| it.flags.has(Flags::WRITE))
            }
            _ => Call::is_create(command),
        };
        let own = (defines && slots.first == Slot(0)).then_some(WorkClass::OwnDefinition);
        std::iter::once(WorkClass::of_command(command)).chain(own)
    }

    /// A batch is decoded only if that can change the answer.
    fn of_work(work: &Work, gates: &Gates) -> WorkClass {
        match work {
            Work::Exec { .. } => WorkClass::Read,
            Work::Ask { ask, .. } => WorkClass::of_ask(ask),
            Work::Remote { batch, .. } => {
                let matters = gates.decide_one(WorkClass::GrowingMerge).is_some();
                match matters && batch_adds_data(batch) {
                    true => WorkClass::GrowingMerge,
                    false => WorkClass::Bookkeeping,
                }
            }
            Work::State { request, .. } => match request.step {
                StateStep::Open(_) | StateStep::Chunk { .. } | StateStep::Cover { .. } => {
                    WorkClass::FullSync
                }
                StateStep::Close { .. } => WorkClass::Bookkeeping,
            },
            Work::SwitchOn { .. } => WorkClass::EnableSync,
            Work::LinkFloor { .. } | Work::Announce { .. } => WorkClass::LogRetention,
            // A poll that will write is checked again by `refuse_wait`.
            Work::Wait { .. }
            | Work::Live { .. }
            | Work::Home { .. }
            | Work::Notice { .. }
            | Work::Tick { .. } => WorkClass::Bookkeeping,
        }
    }

    fn of_ask(ask: &Ask) -> WorkClass {
        match ask {
            Ask::Backup(step) => match **step {
                Step::Split(_) => WorkClass::SplitStep,
                Step::Hold(_) | Step::Release { .. } => WorkClass::LogRetention,
                Step::Inspect
                | Step::Begin(_)
                | Step::Load { .. }
                | Step::Commit { .. }
                | Step::Abort { .. }
                | Step::InPlace(_) => WorkClass::Bookkeeping,
            },
            Ask::Events(None) => WorkClass::Bookkeeping,
            Ask::Events(Some(_))
            | Ask::Watch(_)
            | Ask::Transact(_)
            | Ask::WriteAndWatch(_)
            | Ask::Transfer(..)
            | Ask::Deletion(_) => WorkClass::Read,
        }
    }
}

/// Whether only an open home evaluates all of a command.
pub(super) fn may_write_keys(command: &Command) -> bool {
    Closure::Opening.answer(WorkClass::of_command(command)) != Admission::Evaluate
}

impl Leader {
    #[inline]
    fn gates(&self) -> Gates {
        Gates {
            split: self.split.record.gate,
            restore_lock: self.restore_lock,
            loading: self.policy.loading,
            home: self.gate.access(),
            own_disk: self.policy.own_disk,
            voters_disk: self.policy.voters_disk,
        }
    }

    /// The error of a client that a closure refuses.
    fn refusal(&self, closure: Closure) -> Reply {
        match closure {
            Closure::RestoreLock => loading(),
            Closure::Elsewhere | Closure::LostLease | Closure::Unconfirmed => self.gate.refuse(),
            Closure::VotersFull
            | Closure::OwnDiskFull
            | Closure::BelowHalf
            | Closure::BelowQuarter => self.no_space(),
            Closure::Staged
            | Closure::Frozen
            | Closure::Loading
            | Closure::Opening
            | Closure::AwaitedLease => {
                unreachable!("{closure:?} holds work, and refuses none")
            }
        }
    }

    /// Returns the work if it is to be evaluated, and answers it otherwise.
    #[inline]
    pub(super) fn admit(&self, work: Work) -> Option<Work> {
        let gates = self.gates();
        if gates == Gates::OPEN {
            return Some(work);
        }
        match gates.decide_one(WorkClass::of_work(&work, &gates)) {
            None => return Some(work),
            Some((closure, Admission::Refused)) => self.refuse_work(work, closure),
            Some(_) => work.refuse(None, self.run.term),
        }
        None
    }

    #[cold]
    fn refuse_work(&self, work: Work, closure: Closure) {
        let done = |count| vec![Outcome::Done(self.refusal(closure)); count];
        let reason = refusal::disk_full;
        match work {
            Work::Exec { commands, answer } => drop(answer.send(done(commands.len()))),
            Work::Ask { answer, .. } => drop(answer.send(done(1))),
            // Only the disks refuse what another cluster sends.
            Work::Remote { answer, .. } => drop(answer.send(Answer::Refused { reason: reason() })),
            Work::State { answer, .. } => drop(answer.send(Answer::Refused { reason: reason() })),
            work => work.refuse(None, self.run.term),
        }
    }

    /// Decides about commands that run as one. A refusal is recorded as item `index` of the job.
    #[inline]
    pub(super) fn admit_commands<'c>(
        &mut self,
        at: (JobId, usize),
        commands: impl IntoIterator<Item = &'c Command, IntoIter: Clone>,
    ) -> Admission {
        match self.gates() {
            Gates::OPEN => Admission::Evaluate,
            gates => {
                let slots = self.context.slots;
                let classes = commands.into_iter().flat_map(|it| WorkClass::all_of(it, slots));
                self.record(at, gates.decide(classes))
            }
        }
    }

    /// The same for a transaction, or a step of a transfer.
    pub(super) fn admit_ask(
        &mut self,
        rows: &dyn Rows,
        job: JobId,
        ask: &Ask,
    ) -> io::Result<Admission> {
        Ok(match ask {
            Ask::Transact(transaction) => self.admit_commands((job, 0), transaction.commands()),
            Ask::WriteAndWatch(command) => self.admit_commands((job, 0), [command]),
            // A step that only reads is part of a command that writes.
            Ask::Transfer(..) if self.policy.loading || self.is_closed_unconfirmed(rows)? => {
                self.record((job, 0), self.gates().decide_one(WorkClass::Write))
            }
            Ask::Transfer(..)
            | Ask::Watch(_)
            | Ask::Events(_)
            | Ask::Backup(_)
            | Ask::Deletion(_) => Admission::Evaluate,
        })
    }

    fn record(
        &mut self,
        (job, index): (JobId, usize),
        decided: Option<(Closure, Admission)>,
    ) -> Admission {
        let Some((closure, admission)) = decided else { return Admission::Evaluate };
        if admission == Admission::Refused {
            self.run.record(job, index, self.refusal(closure));
            self.run.add(job, index, None, false);
        }
        admission
    }

    /// The error for a call of a script, if another cluster is the home or the lease is lost.
    pub(super) fn refuse_call(&self, command: &Command) -> Option<Reply> {
        let gates = Gates { home: self.gate.access(), ..Gates::OPEN };
        let decided = gates.decide_one(WorkClass::of_command(command));
        decided.filter(|(_, it)| *it == Admission::Refused).map(|(by, _)| self.refusal(by))
    }

    /// Turns away a client that waits in order to write. If it is refused it is woken, and so gets
    /// the error. Otherwise it polls again later.
    pub(super) fn refuse_wait(&self, wait: &Wait) -> Option<WaitResult> {
        let (_, admission) = self.gates().decide_one(WorkClass::WritingPoll)?;
        let first_condition = || StreamWait::decode(wait.keys.get(wait.keys.len() / 2)?);
        let writes =
            wait.ty != Type::Stream || matches!(first_condition()?, StreamWait::Undelivered(_));
        let key = wait.keys.first().filter(|_| writes)?;
        Some(match admission {
            Admission::Refused => WaitResult::Ready(key.clone()),
            Admission::Evaluate | Admission::NotApplied => WaitResult::NotLeader { leader: None },
        })
    }
}

#[cfg(test)]
mod tests;
