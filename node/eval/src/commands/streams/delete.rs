//! Removes entries with regard to the consumer groups that refer to them: XDELEX, XACKDEL, and
//! trims with DELREF or ACKED.
//!
//! With `DELREF` or `ACKED`, `~` removes no blocks, but only applies its `LIMIT`. A trim with
//! `ACKED` steps over the old entries that must stay. Beyond 64 of them, only some `XADD` with `~`
//! do.

use super::group::{OpenGroup, require_groups};
use super::id::StreamId;
use super::rows::{self, Group};
use super::stream::{ALL, Stream};
use super::trim::{Trim, xdel};
use super::{carried, error};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeSet;
use std::io;

/// The most pairs of an ID and a consumer group that one DELREF or ACKED examines.
const PAIRS_MAX: usize = 200_000;
/// A trim with ACKED looks up the pending entries among this many at a time.
const ACKED_BATCH_MIN: usize = 16;
const ACKED_BATCH_MAX: usize = 256;

const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

type Ids = BTreeSet<StreamId>;

/// What happens if a group refers to an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The entry is removed, and stays pending.
    KeepRef,
    /// The entry is removed, and is no longer pending.
    DelRef,
    /// The entry stays until every group has delivered and acknowledged it.
    Acked,
}

impl Mode {
    pub(super) fn named(word: &[u8]) -> Option<Mode> {
        let all = [("KEEPREF", Mode::KeepRef), ("DELREF", Mode::DelRef), ("ACKED", Mode::Acked)];
        all.into_iter().find_map(|(name, mode)| is(word, name).then_some(mode))
    }
}

/// Reads the mode and `IDS numids id...`, in any order. The IDs are not checked.
fn parse(mut rest: &[Bytes]) -> Result<(Mode, &[Bytes]), Stop> {
    let (mut mode, mut ids) = (None, None);
    loop {
        rest = match rest {
            [] => break,
            [word, count, after @ ..] if is(word, "IDS") => {
                let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
                let Some(count @ 1..) = count else {
                    return Err(error("ERR Number of IDs must be a positive integer"));
                };
                let (listed, after) = after.split_at_checked(count).ok_or_else(|| {
                    error("ERR The `numids` parameter must match the number of arguments")
                })?;
                ids = Some(listed);
                after
            }
            [word, after @ ..] if mode.is_none() => {
                mode = Some(Mode::named(word).ok_or_else(Stop::syntax)?);
                after
            }
            _ => return Err(Stop::syntax()),
        };
    }
    Ok((mode.unwrap_or(Mode::KeepRef), ids.ok_or_else(Stop::syntax)?))
}

pub(super) fn xdelex(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let stream = Stream::load(txn, &args[1])?;
    let (mode, ids) = parse(&args[2..])?;
    let Some(stream) = stream else { return Ok(none_found(ids)) };
    let (ids, mut existing) = (StreamId::parse_all(ids)?, Ids::new());
    for &id in &ids {
        existing.extend(stream.entry(txn, id)?.map(|_| id));
    }
    let needed = delete(txn, &args[1], mode, &ids.iter().copied().collect())?;
    let result = |id: &StreamId| match (needed.contains(id), existing.remove(id)) {
        (true, _) => STILL_NEEDED,
        (false, true) => DELETED,
        (false, false) => NOT_FOUND,
    };
    Ok(Reply::Array(ids.iter().map(result).map(Reply::Int).collect()))
}

pub(super) fn xackdel(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    require_groups(txn)?;
    let group = OpenGroup::load(txn, &args[1], &args[2])?;
    let (mode, ids) = parse(&args[3..])?;
    let Some(group) = group else { return Ok(none_found(ids)) };
    let ids = StreamId::parse_all(ids)?;
    let mut acknowledged = acknowledge(txn, group, &ids.iter().copied().collect())?;
    let needed = delete(txn, &args[1], mode, &acknowledged)?;
    let result = |id: &StreamId| match (acknowledged.remove(id), needed.contains(id)) {
        (false, _) => NOT_FOUND,
        (true, true) => STILL_NEEDED,
        (true, false) => DELETED,
    };
    Ok(Reply::Array(ids.iter().map(result).map(Reply::Int).collect()))
}

fn none_found(ids: &[Bytes]) -> Reply {
    Reply::Array(vec![Reply::Int(NOT_FOUND); ids.len()])
}

/// Removes pending entries from a group, and returns those that it had.
fn acknowledge(txn: &mut Txn<'_>, mut group: OpenGroup, ids: &Ids) -> Result<Ids, Stop> {
    let mut found = Ids::new();
    for &id in ids {
        if let Some(pending) = group.pending(txn, id)? {
            group.release(txn, id, &pending)?;
            found.insert(id);
        }
    }
    if !found.is_empty() {
        group.save(txn)?;
    }
    Ok(found)
}

/// Removes entries, and returns the IDs that ACKED has spared.
fn delete(txn: &mut Txn<'_>, key: &Bytes, mode: Mode, ids: &Ids) -> Result<Ids, Stop> {
    let mut needed = Ids::new();
    if mode != Mode::KeepRef && !ids.is_empty() {
        for name in group_names(txn, key, PAIRS_MAX / ids.len())? {
            require_groups(txn)?;
            let group = OpenGroup::require(txn, key, &name)?;
            if mode == Mode::DelRef {
                acknowledge(txn, group, ids)?;
            } else {
                needed.extend(needed_by(txn, &group, ids)?);
            }
        }
    }
    let mut args = vec![Bytes::from_static(b"XDEL"), key.clone()];
    args.extend(ids.difference(&needed).map(|id| Bytes::from(id.to_string())));
    xdel(txn, &args)?;
    Ok(needed)
}

/// Trims a saved stream with DELREF or ACKED, and returns how many entries went. If groups have a
/// say, the removals must fit one write. ACKED gives up once `patience` entries had to stay.
pub(super) fn trim(
    txn: &mut Txn<'_>,
    key: &Bytes,
    trim: Trim,
    patience: usize,
) -> Result<usize, Stop> {
    let Some(mut stream) = Stream::load(txn, key)? else { return Ok(0) };
    let reach @ (last, most) = trim.reach(txn, &mut stream)?;
    if most == 0 || stream.edge(txn, false)?.is_none_or(|oldest| oldest > last) {
        return Ok(0);
    }
    let mut groups = Vec::new();
    for name in group_names(txn, key, PAIRS_MAX)? {
        require_groups(txn)?;
        let group = OpenGroup::require(txn, key, &name)?;
        let has_pending = || group.pending_in(txn, None, ALL).next().transpose();
        if trim.mode == Mode::Acked || has_pending()?.is_some() {
            groups.push(group);
        }
    }
    let ids = match trim.mode {
        _ if groups.is_empty() => return trim.apply_to(txn, key),
        Mode::Acked => acknowledged(txn, &groups, reach, patience)?,
        _ => trim.in_one_write(txn, &mut stream)?,
    };
    if ids.len() * groups.len() > PAIRS_MAX {
        return Err(Stop::error(format!(
            "ERR with DELREF, the number of entries times the number of consumer groups with \
             pending entries may be at most {PAIRS_MAX}: repeat the trim with ~ and a LIMIT"
        )));
    }
    let (Some(&first), Some(&last)) = (ids.first(), ids.last()) else { return Ok(0) };
    for OpenGroup { name, .. } in groups.iter().filter(|_| trim.mode == Mode::DelRef) {
        // Each group saves the key, so the next one is read again.
        let (group, mut released) = (OpenGroup::require(txn, key, name)?, Ids::new());
        for pending in group.pending_in(txn, None, first..=last) {
            released.extend(Some(pending?.0).filter(|id| ids.binary_search(id).is_ok()));
        }
        acknowledge(txn, group, &released)?;
    }
    let Some(mut stream) = Stream::load(txn, key)? else { return Ok(0) };
    if trim.mode == Mode::DelRef {
        trim.late_entries(txn, &stream)?.record_hole(txn, &mut stream, last)?;
    }
    for id in &ids {
        stream.remove(txn, &rows::entry_name(*id))?;
    }
    stream.save(txn);
    Ok(ids.len())
}

/// Up to `most` of the oldest entries until `last` that all groups have passed, and none has
/// pending. There is at least one group.
fn acknowledged(
    txn: &Txn<'_>,
    groups: &[OpenGroup],
    (last, most): (StreamId, usize),
    patience: usize,
) -> io::Result<Vec<StreamId>> {
    let passed = groups.iter().map(|group| group.passed(txn)).collect::<io::Result<Vec<_>>>()?;
    let last = passed.iter().map(|group| group.last).fold(last, StreamId::min);
    let entries = groups[0].stream.origins(txn, None, (StreamId::ZERO, last));
    let (mut entries, mut ids) = (entries.take(PAIRS_MAX / groups.len()), Vec::new());
    let mut examined = 0;
    while ids.len() < most && examined - ids.len() < patience {
        let size = (most - ids.len()).clamp(ACKED_BATCH_MIN, ACKED_BATCH_MAX);
        let batch = entries.by_ref().take(size).collect::<io::Result<Vec<_>>>()?;
        let (Some(&(first, _)), Some(&(last, _))) = (batch.first(), batch.last()) else { break };
        let pending = groups.iter().flat_map(|group| group.pending_in(txn, None, first..=last));
        let pending = pending.map(|it| Ok(it?.0)).collect::<io::Result<Ids>>()?;
        let is_done = |it: &(StreamId, _)| {
            !pending.contains(&it.0) && passed.iter().all(|group| group.has(*it))
        };
        examined += batch.len();
        ids.extend(batch.into_iter().filter(is_done).map(|(id, _)| id));
    }
    ids.truncate(most);
    Ok(ids)
}

fn group_names(txn: &mut Txn<'_>, key: &Bytes, most: usize) -> Result<Vec<Bytes>, Stop> {
    let Some(stream) = Stream::load(txn, key)? else { return Ok(Vec::new()) };
    let groups = stream.named::<Group>(txn, rows::GROUPS).take(most + 1);
    let names = groups.map(|group| group.map(|(name, _)| name)).collect::<io::Result<Vec<_>>>()?;
    if names.len() > most {
        return Err(Stop::error(format!(
            "ERR with DELREF or ACKED, the number of IDs times the number of consumer groups may \
             be at most {PAIRS_MAX}: name fewer IDs"
        )));
    }
    Ok(names)
}

/// The IDs that a group has yet to deliver, or that are pending in it.
fn needed_by(txn: &Txn<'_>, group: &OpenGroup, ids: &Ids) -> io::Result<Ids> {
    let (stream, passed) = (&group.stream, group.passed(txn)?);
    let mut needed = Ids::new();
    for &id in ids {
        let is_passed = if group.positions.is_none() {
            passed.has((id, carried::ANY))
        } else if stream.entry(txn, id)?.is_some() {
            // An entry of another cluster may have arrived below the last delivered ID.
            passed.has((id, stream.written(txn, &rows::entry_name(id))?.cluster))
        } else {
            id <= passed.last
        };
        if !is_passed || group.pending(txn, id)?.is_some() {
            needed.insert(id);
        }
    }
    Ok(needed)
}

/// For each argument after the key that reads as an ID, an empty value if that entry exists. The
/// result changes exactly if the command removes an entry, which its reply does not show.
pub(crate) fn named_entries(
    txn: &Txn<'_>,
    key: &Key,
    args: &[Bytes],
) -> io::Result<Vec<Option<Bytes>>> {
    if key.ty != Some(Type::Stream) {
        return Ok(Vec::new());
    }
    let ids = args[2..].iter().filter_map(|arg| StreamId::parse(arg).ok());
    ids.map(|id| Ok(txn.field(key, &rows::entry_name(id))?.map(|_| Bytes::new()))).collect()
}

/// The fuzz target for the options of XDELEX and XACKDEL. A space separates them.
#[cfg(feature = "lab")]
pub fn delete_fuzz_target() -> flotilla_base::fuzz::Target {
    use flotilla_base::codec::DecodeError;
    let samples = vec![Bytes::from("ACKED IDS 2 1-1 2"), Bytes::from("IDS 1 5 DELREF")];
    flotilla_base::fuzz::Target::of_bytes("XDELEX options", samples, |line| {
        let args: Vec<_> = line.split(|byte| *byte == b' ').map(Bytes::copy_from_slice).collect();
        let invalid = DecodeError { expected: "the options of XDELEX", offset: 0 };
        parse(&args).and_then(|(_, ids)| StreamId::parse_all(ids)).map_err(|_| invalid)?;
        Ok(line.clone())
    })
}
