//! Merges batches from other clusters, and records their acknowledged positions, in the proposer.
//!
//! A batch is evaluated in log order, through the overlay. A gap is rejected with the current
//! cursor, anything at or below the cursor is skipped, and the rest is merged by CRDT join. The
//! cursor advances in the same entry, even if no write won. Two concurrent senders are therefore
//! harmless. Shipped messages join the same entry, so each is delivered at most once.

use crate::context::{GroupContext, eval_context};
use crate::messages::recorded::ReplyAddress;
use crate::messages::sync::{self, AckedPosition, Answer, RemoteAnswer, RemoteBatch, Vector};
use crate::proposer::Proposer;
use crate::sync::cursor::{self, Cursor, SourceGroup};
use crate::sync::full::import;
use crate::sync::home::{self, Moment, Statement};
use crate::sync::succession::{self, Predecessor, Succession};
use crate::sync::{conflict_log, incomplete, live_set, lost_histories, receipts};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_base::flaws::{self, Flaw};
use flotilla_eval::{LoserKind, Losers, MissingBase, Txn};
use flotilla_model::view::{Rows, View};
use flotilla_model::{Effect, Message, Parts, ShippedMessage, Synced, VersionVector, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, LogId, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeMap;
use std::io;

/// A shipped message that is older than this when it arrives is dropped, in milliseconds.
const MESSAGE_AGE_MAX_MS: u64 = 60_000;

/// Why a cluster below format level 2 refuses a namespace with a home.
pub(crate) const HOME_NEEDS_LEVEL_2: &str =
    "a home needs format level 2: upgrade every member of the receiving cluster";

/// The result of evaluating a batch from another cluster.
pub(crate) enum Merge {
    /// Nothing was merged, and this is the answer.
    Answer(RemoteAnswer),
    /// The batch was merged into the open entry.
    Entry {
        /// The cursor's position once the entry is applied.
        cursor: LogId,
        /// The lowest timestamp of the effects.
        first: Stamp,
        /// The highest timestamp of the effects, or the batch's watermark if that is higher.
        last: Stamp,
    },
}

/// Evaluates a batch of another cluster into the open entry, which must be empty.
pub(crate) fn evaluate_batch(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    batch: &RemoteBatch,
    level: FormatLevel,
) -> io::Result<Merge> {
    assert!(
        proposer.is_stopped() || proposer.overlay.entry_is_empty(),
        "remote writes never share an entry with local ones"
    );
    if let Some(reason) = source_refusal(context, proposer, rows, batch)? {
        return Ok(Merge::Answer(Answer::Refused { reason }));
    }
    let moment = Moment::new(proposer, proposer.clock_at(wall_ms));
    let view = View::new(rows, &mut proposer.overlay);
    let start = match starting_point(&view, context, moment, batch)? {
        Ok(start) => start,
        Err(reason) => return Ok(Merge::Answer(Answer::Refused { reason })),
    };
    let position = start.cursor.as_ref().map_or(LogId::default(), |cursor| cursor.position);
    if let Some(result) = out_of_sequence(batch, position) {
        return Ok(Merge::Answer(Answer::Done(result)));
    }
    let contents = match decode_after(context, proposer, batch, position, wall_ms, level) {
        Ok(contents) => contents,
        Err(reason) => return Ok(Merge::Answer(Answer::Refused { reason })),
    };
    let effects = &contents.effects;
    let highest = effects.iter().map(Effect::max_stamp).max().unwrap_or(batch.closed);
    let lowest = effects.iter().map(Effect::max_stamp).min().unwrap_or(batch.closed);
    let ahead_ms = highest.hlc.ms().max(batch.closed.hlc.ms()).saturating_sub(wall_ms);
    if ahead_ms > context.max_skew_ms {
        let mut view = View::new(rows, &mut proposer.overlay);
        receipts::clock_ran_ahead(&mut view, batch.origin, wall_ms + ahead_ms)?;
        let parked = sync::BatchResult::Parked { ahead_ms };
        return Ok(Merge::Answer(Answer::Done(parked)));
    }
    if !flaws::has(Flaw::ClockBehind) {
        proposer.observe(highest.max(batch.closed));
    }
    match join(context, proposer, rows, wall_ms, effects, &VersionVector::new()) {
        Err(error) if MissingBase::caused(&error) => {
            return Ok(Merge::Answer(Answer::Refused { reason: error.to_string() }));
        }
        joined => joined?,
    }
    let cursor = finish_entry(context, proposer, rows, wall_ms, batch, start, contents)?;
    Ok(Merge::Entry { cursor, first: lowest, last: highest.max(batch.closed) })
}

/// What the group has of a source before a batch.
struct StartingPoint {
    cursor: Option<Cursor>,
    /// The source's parent, if the cursor is taken over from it.
    parent: Option<SourceGroup>,
}

/// The inner error is the reason why the batch cannot continue what the group has.
fn starting_point(
    view: &View<'_>,
    context: &GroupContext,
    moment: Moment,
    batch: &RemoteBatch,
) -> io::Result<Result<StartingPoint, String>> {
    let source = (batch.origin, batch.source_group);
    let stored = cursor::read_one(view, source)?;
    let predecessor = succession::predecessor(view, batch, stored.as_ref())?;
    let lacks_parent = matches!(predecessor, Predecessor::Missing);
    let (cursor, parent) = match predecessor {
        Predecessor::Parent(parent, cursor) => (Some(cursor), Some(parent)),
        Predecessor::OwnLog | Predecessor::Missing => (stored, None),
    };
    if let Some(reason) =
        home::refuses_log(view, moment, (source, batch.source_slots), cursor.as_ref())?
    {
        return Ok(Err(reason));
    }
    if lacks_parent || incomplete::needs_full_sync(view, context, batch)? {
        return Ok(Err(flotilla_topology::refusal::needs_full_sync()));
    }
    Ok(Ok(StartingPoint { cursor, parent }))
}

/// The result for a batch that leaves a gap after the cursor, or has nothing beyond it.
fn out_of_sequence(batch: &RemoteBatch, cursor: LogId) -> Option<sync::BatchResult> {
    if batch.from.index > cursor.index && !flaws::has(Flaw::GapTaken) {
        return Some(sync::BatchResult::Gap { cursor });
    }
    let is_known = batch.to.index <= cursor.index
        && !flaws::has(Flaw::JoinedAgain)
        && !flaws::has(Flaw::CursorBack);
    is_known.then_some(sync::BatchResult::Accepted { cursor })
}

/// What a batch has beyond the cursor.
struct Contents {
    effects: Vec<Effect>,
    messages: Vec<Message>,
    statement: Option<Statement>,
}

/// Decodes the part of a batch after `cursor`. The error is the reason to refuse the batch.
fn decode_after(
    context: &GroupContext,
    proposer: &Proposer,
    batch: &RemoteBatch,
    cursor: LogId,
    wall_ms: u64,
    level: FormatLevel,
) -> Result<Contents, String> {
    let again = flaws::has(Flaw::JoinedAgain);
    // `starting_point` has checked a leading succession. Any other is refused as an unknown effect.
    let checked = batch.effects.first().is_some_and(|effect| Succession::is_one(&effect.body));
    let unchecked = batch.effects.iter().skip(usize::from(checked));
    let fresh = unchecked.filter(|effect| effect.index > cursor.index || again);
    let bodies = fresh.map(|effect| &effect.body);
    let rows_only =
        bodies.clone().filter(|body| !ShippedMessage::is_one(body) && !Statement::is_one(body));
    let statement = last_statement(bodies.clone(), level)?;
    let effects = decode_effects(context, proposer, rows_only);
    let messages = decode_messages(bodies, context.origin.cluster, wall_ms);
    let mut contents = Contents { effects: effects?, messages: messages?, statement };
    // Below level 2 this cluster has no subscribers, and a replica might not read the entry.
    if !level.has(Feature::MeshMessages) {
        contents.messages.clear();
    }
    Ok(contents)
}

/// Adds the advanced cursor, the messages and the home statement to the entry of a merged batch.
/// Returns the cursor's new position.
fn finish_entry(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    batch: &RemoteBatch,
    StartingPoint { cursor, parent }: StartingPoint,
    contents: Contents,
) -> io::Result<LogId> {
    let source = (batch.origin, batch.source_group);
    let to = Cursor {
        position: batch.to,
        closed: batch.closed,
        slots: batch.source_slots,
        vector: batch.vector.clone(),
    };
    let next = advanced(cursor.clone(), to);
    assert!(next.position.index >= batch.to.index, "a cursor advances past each merged batch");
    let first = cursor.is_none() || parent.is_some();
    let moment = Moment::new(proposer, proposer.clock_at(wall_ms));
    if first {
        proposer.current_sources.clear();
    }
    let mut view = View::new(rows, &mut proposer.overlay);
    receipts::cursor_moved(&mut view, source, cursor.as_ref(), &next)?;
    incomplete::tombstones::note_batch(
        &mut view,
        context,
        batch,
        (cursor.as_ref(), &contents.effects),
    )?;
    lost_histories::note_batch(&mut view, moment, batch, cursor.as_ref(), &next)?;
    if first {
        import::abort_superseded(&mut view, source, batch.source_slots)?;
    }
    contents.messages.into_iter().for_each(|message| view.publish(message));
    view.put(keys::cursor(batch.origin, batch.source_group), next.encode(), Parts::NONE);
    import::overtaken(&mut view, batch.origin, batch.source_group, next.position)?;
    if let Some(parent) = parent {
        home::inherit_statement(&mut view, parent, source)?;
    }
    if let Some(statement) = &contents.statement {
        home::stated(&mut view, context, moment, source, statement)?;
    }
    Ok(next.position)
}

/// The reason to refuse the source group of this batch, if there is one.
fn source_refusal(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    batch: &RemoteBatch,
) -> io::Result<Option<String>> {
    let (source, slots) = ((batch.origin, batch.source_group), batch.source_slots);
    if let Some(reason) = refusal(context, proposer.synced(context, rows)?, batch.origin, slots) {
        return Ok(Some(reason));
    }
    let view = View::new(rows, &mut proposer.overlay);
    if let Some(reason) = live_set::fenced(&view, batch.origin)? {
        return Ok(Some(reason));
    }
    if proposer.current_sources.get(&source) == Some(&slots) {
        return Ok(None);
    }
    let reason = live_set::superseded(&view, source, slots)?;
    if reason.is_none() && view.get(&keys::cursor(source.0, source.1))?.is_some() {
        proposer.current_sources.insert(source, slots);
    }
    Ok(reason)
}

/// The last home statement among shipped effects.
fn last_statement<'b>(
    bodies: impl Iterator<Item = &'b Bytes>,
    level: FormatLevel,
) -> Result<Option<Statement>, String> {
    let Some(body) = bodies.filter(|body| Statement::is_one(body)).last() else { return Ok(None) };
    if !level.has(Feature::Homes) {
        return Err(HOME_NEEDS_LEVEL_2.to_owned());
    }
    Statement::decode(body).map(Some).map_err(|error| format!("{error}: upgrade this cluster"))
}

/// The messages among shipped effects that are recent enough to be delivered, and the recorded
/// replies for the cluster `own`.
fn decode_messages<'b>(
    bodies: impl Iterator<Item = &'b Bytes>,
    own: ClusterId,
    wall_ms: u64,
) -> Result<Vec<Message>, String> {
    let mut messages = Vec::new();
    for body in bodies.filter(|body| ShippedMessage::is_one(body)) {
        let ShippedMessage { published, message } = ShippedMessage::decode(body)
            .map_err(|error| format!("{error}: upgrade this cluster"))?;
        match ReplyAddress::of(&message) {
            Some(address) if address.cluster != own => {}
            None if wall_ms.saturating_sub(published.ms()) > MESSAGE_AGE_MAX_MS => {
                metrics::counter!("flotilla_shipped_messages_dropped_total").increment(1);
            }
            _ => messages.push(Message { ships: false, ..message }),
        }
    }
    Ok(messages)
}

/// Decodes effects, which must all belong to this group's slots. The error is the reason to refuse
/// them.
pub(crate) fn decode_effects<'b>(
    context: &GroupContext,
    proposer: &Proposer,
    bodies: impl Iterator<Item = &'b Bytes>,
) -> Result<Vec<Effect>, String> {
    let mut effects = Vec::new();
    for body in bodies {
        let mut input = Decoder::shared(body);
        let effect = Effect::from_wire(&mut input).and_then(|e| input.finish().map(|()| e));
        let effect = effect.map_err(|error| format!("{error}: upgrade this cluster"))?;
        if effect.level() > proposer.policy.level {
            // This leader could store it, but other replicas may be unable to read it.
            return Err(format!(
                "a write needs format level {}: upgrade every member of the receiving cluster",
                effect.level()
            ));
        }
        if !context.slots.contains(effect.slot()) {
            return Err(format!(
                "group {} does not own slot {}: the sender's partition map is out of date",
                context.group,
                effect.slot()
            ));
        }
        effects.push(effect);
    }
    Ok(effects)
}

/// The reason why this group cannot accept data of this origin and these slots, if there is one.
pub(crate) fn refusal(
    context: &GroupContext,
    synced: Synced,
    origin: Origin,
    slots: SlotRange,
) -> Option<String> {
    if !synced.is_on() {
        return Some(flotilla_topology::refusal::group_not_synced(context.group));
    }
    if origin.cluster == context.origin.cluster {
        return Some(format!("the batch names this cluster ({origin}) as its origin"));
    }
    if !slots.intersects(&context.slots) {
        return Some(format!("group {} shares no slot with the source group", context.group));
    }
    None
}

/// Merges effects into the open entry, and counts and logs the writes that lose a conflict. The
/// group has already received all writes up to the watermarks in `seen`.
pub(crate) fn join(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    effects: &[Effect],
    seen: &VersionVector,
) -> io::Result<()> {
    let now = proposer.clock_at(wall_ms);
    let synced = proposer.synced(context, rows)?;
    let mut at = eval_context(context, synced, context.stamp(now), now.ms(), now.ms());
    at.forgotten_ms = proposer.forgotten_ms(rows)?;
    let mut txn =
        Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
    let losers = flotilla_eval::remote_state(&mut txn, effects, seen)?;
    metrics::counter!("flotilla_merged_effects_total").increment(effects.len() as u64);
    record_losers(&mut View::new(rows, &mut proposer.overlay), now, &losers)
}

/// Logs and counts conflicts.
pub(crate) fn record_losers(view: &mut View<'_>, now: Hlc, losers: &Losers) -> io::Result<()> {
    conflict_log::record(view, now, &losers.told)?;
    for (kind, count) in LoserKind::ALL.iter().zip(losers.counts) {
        if count > 0 {
            metrics::counter!("flotilla_merge_losers_total", "kind" => kind.name())
                .increment(count);
            super::conflict_counts::add(kind.name(), count);
        }
    }
    Ok(())
}

/// Advances a cursor to `to`. Its position, watermark and version vector never decrease.
pub(crate) fn advanced(cursor: Option<Cursor>, to: Cursor) -> Cursor {
    let Some(old) = cursor else { return to };
    let mut vector: BTreeMap<_, _> = old.vector.into_iter().collect();
    for (cluster, stamp) in &to.vector {
        let closed = vector.entry(*cluster).or_default();
        *closed = (*closed).max(*stamp);
    }
    let back = to.position.index < old.position.index && !flaws::has(Flaw::CursorBack);
    Cursor {
        position: if back { old.position } else { to.position },
        closed: old.closed.max(to.closed),
        slots: to.slots,
        vector: Vector::from_iter(vector),
    }
}

/// Stores a peer's acknowledged position, unless a later one is stored, and the epoch of its last
/// completed full sync. The same position is stored again if it is [renewed](AckedPosition::renews).
pub(crate) fn store_acked_position(
    proposer: &mut Proposer,
    rows: &dyn Rows,
    acked: &AckedPosition,
) -> io::Result<()> {
    let key = keys::link_floor(acked.peer);
    let mut view = View::new(rows, &mut proposer.overlay);
    let known = view.get(&key)?.map(|value| AckedPosition::decode(&value)).transpose();
    let known = known.map_err(io::Error::other)?;
    let merged = acked.merged.or(known.as_ref().and_then(|known| known.merged));
    let newer = match known {
        Some(known) if known.position.index >= acked.position.index && !acked.renews(&known) => {
            let same = known.merged == merged;
            (!same).then_some(AckedPosition { merged, ..known })
        }
        _ => Some(AckedPosition { merged, ..acked.clone() }),
    };
    if let Some(newer) = newer {
        view.put(key, newer.encode(), Parts::NONE);
    }
    Ok(())
}
