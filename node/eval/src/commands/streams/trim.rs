//! Removal of entries: XDEL, XTRIM, and the trimming options of XADD.
//!
//! Removals are ordinary element tombstones. They cannot be permanent like those of a list, because
//! an explicit ID may be used again after DEL.
//!
//! A trim by MINID spares the entries that are [late](super::passed) in a consumer group.
//!
//! With `~`, entries are removed in blocks of about the size of Redis' nodes. A capped stream then
//! has the lengths that clients know from Redis, and most appends remove nothing.
//!
//! A block has 100 entries, or about 4 KiB if that is fewer. Beyond a group's first 1,000 late
//! entries, MINID may also leave delivered ones to a later trim.
//!
//! The cost of `XADD` does not grow with the number of entries that were ever trimmed, even while a
//! peer cluster is unreachable and their tombstones cannot be collected.

use super::delete::{self, Mode};
use super::id::StreamId;
use super::passed::LateEntries;
use super::rows;
use super::stream::{ALL, Stream};
use super::{error, int};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::commands::shared::random::Draws;
use crate::commands::shared::stepwise::{self, Walk};
use crate::limits::{ROW_OVERHEAD_BYTES, WRITE_BYTES_MAX};
use crate::txn::plan::{Order, Recipe, StepLimits};
use crate::txn::ranks::skip_ok;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::escaped_len;
use flotilla_model::keys::order::Span;
use flotilla_model::staged::Change;
use flotilla_protocol::resp::Reply;
use std::io;
use std::ops::RangeInclusive;

/// The most entries in a block: Redis' default `stream-node-max-entries`.
pub(crate) const BLOCK_ENTRIES_MAX: usize = 100;
/// The bytes in a block: Redis' default `stream-node-max-bytes`.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The most entries that `~` removes without a LIMIT, as in Redis.
const DEFAULT_LIMIT: usize = 100 * BLOCK_ENTRIES_MAX;
/// A removal writes the element, its order index row and a garbage index row.
const ROWS_PER_REMOVAL: usize = 3;
/// The most entries that a large trim reads at once, to find where it ends.
const COUNTED_MAX: u64 = 65_536;
/// The least [`Trim::patience`].
const PATIENCE_MIN: usize = 64;

/// Which entries stay.
#[derive(Debug, Clone, Copy)]
enum Keep {
    Newest(u64),
    From(StreamId),
}

/// The trimming options that were read so far.
#[derive(Debug, Default)]
pub(super) struct TrimOptions {
    keep: Option<Keep>,
    approximate: bool,
    mode: Option<Mode>,
    limit: Option<usize>,
}

impl TrimOptions {
    /// Takes a trimming option from the front of `rest`, if there is one.
    pub(super) fn take(&mut self, rest: &mut &[Bytes]) -> Result<bool, Stop> {
        if self.mode.is_none()
            && let Some(mode) = rest.first().and_then(|word| Mode::named(word))
        {
            (self.mode, *rest) = (Some(mode), &rest[1..]);
            return Ok(true);
        }
        let [word, value, after @ ..] = *rest else { return Ok(false) };
        if is(word, "LIMIT") {
            let negative = |_| error("ERR The LIMIT argument must be >= 0.");
            self.limit = Some(usize::try_from(integer(value)?).map_err(negative)?);
            *rest = after;
            return Ok(true);
        }
        if !is(word, "MAXLEN") && !is(word, "MINID") {
            return Ok(false);
        }
        if self.keep.is_some() {
            return Err(error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let (threshold, after) = match after.split_first() {
            Some(threshold) if matches!(&value[..], b"~" | b"=") => threshold,
            _ => (value, after),
        };
        self.approximate = value == "~";
        self.keep = Some(if is(word, "MINID") {
            Keep::From(StreamId::parse(threshold)?)
        } else {
            let negative = |_| error("ERR The MAXLEN argument must be >= 0.");
            Keep::Newest(u64::try_from(integer(threshold)?).map_err(negative)?)
        });
        *rest = after;
        Ok(true)
    }

    /// Checks the options together. XTRIM `requires` a threshold.
    pub(super) fn finish(self, requires: bool) -> Result<Option<Trim>, Stop> {
        let problem = match (self.keep, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if requires => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            (keep, limit) => {
                let limit = match limit {
                    Some(0) => usize::MAX,
                    limit => limit.unwrap_or(DEFAULT_LIMIT),
                };
                let limit = self.approximate.then_some(limit);
                let mode = self.mode.unwrap_or(Mode::KeepRef);
                return Ok(keep.map(|keep| Trim { keep, limit, mode }));
            }
        };
        Err(error(problem))
    }
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trim {
    keep: Keep,
    /// With `~`, the most entries to remove.
    limit: Option<usize>,
    pub(super) mode: Mode,
}

impl Trim {
    /// As [`Trim::apply`], for a stream that is saved.
    pub(super) fn apply_to(self, txn: &mut Txn<'_>, key: &Bytes) -> Result<usize, Stop> {
        let Some(mut stream) = Stream::load(txn, key)? else { return Ok(0) };
        let removed = self.apply(txn, &mut stream)?;
        if removed > 0 {
            stream.save(txn);
        }
        Ok(removed)
    }

    /// The entries that [`Trim::apply`] would remove. It fails unless they fit one write.
    pub(super) fn in_one_write(
        self,
        txn: &Txn<'_>,
        stream: &mut Stream,
    ) -> Result<Vec<StreamId>, Stop> {
        let late = self.late_entries(txn, stream)?;
        self.select(txn, stream, &late, None)
    }

    /// The last ID that it may remove, and how many entries at most in one write.
    pub(super) fn reach(self, txn: &Txn<'_>, stream: &mut Stream) -> io::Result<(StreamId, usize)> {
        let most = self.limit.unwrap_or(usize::MAX).min(removals_max(stream));
        Ok(match self.keep {
            Keep::From(id) => (id.previous().unwrap_or_default(), most),
            Keep::Newest(kept) => {
                let excess = stream.length(txn)?.saturating_sub(kept);
                (StreamId::MAX, excess.min(most as u64) as usize)
            }
        })
    }

    /// How many entries that must stay an XADD with ACKED steps over, before it gives up. With `~`,
    /// half of them go twice as far, a quarter four times, and so on. So entries that are stuck add
    /// only their logarithm to the mean cost, and those behind them still go.
    pub(super) fn patience(self, txn: &Txn<'_>, key: &[u8]) -> usize {
        let Some(limit) = self.limit else { return usize::MAX };
        let rarity = 2_usize.saturating_pow(Draws::new(txn, key).number(0).trailing_zeros());
        // Within its LIMIT, a trim must catch up with the appends since the last complete one.
        if rarity > limit / 4 { usize::MAX } else { PATIENCE_MIN.saturating_mul(rarity) }
    }

    /// Removes the oldest entries, whether or not they are pending, and returns how many.
    pub(super) fn apply(self, txn: &mut Txn<'_>, stream: &mut Stream) -> Result<usize, Stop> {
        let late = self.late_entries(txn, stream)?;
        if !late.are_possible()
            && let Some((ids, many)) = self.range(txn, stream)?
        {
            let names = rows::entry_name(*ids.start())..=rows::entry_name(*ids.end());
            txn.trim_range(&mut stream.key, names, many)?;
            return Ok(many as usize);
        }
        let ids = match self.select(txn, stream, &late, txn.step_limits()) {
            Err(Stop::Reply(_)) if txn.takes_steps() => {
                return self.apply_in_steps(txn, stream, &late);
            }
            ids => ids?,
        };
        if let Some(last) = ids.last() {
            late.record_hole(txn, stream, *last)?;
        }
        for id in &ids {
            stream.remove(txn, &rows::entry_name(*id))?;
        }
        Ok(ids.len())
    }

    /// The entries that the trim must spare. The groups are read only if it has any to remove.
    pub(super) fn late_entries(self, txn: &Txn<'_>, stream: &Stream) -> io::Result<LateEntries> {
        match self.keep {
            Keep::From(id) if stream.edge(txn, false)?.is_some_and(|oldest| oldest < id) => {
                LateEntries::of(txn, stream)
            }
            _ => Ok(LateEntries::default()),
        }
    }

    /// The IDs and the number of the entries that an exact trim removes, if range deletes are to do
    /// that. A stream has no ranks, so the entries that go or those that stay must be few to count.
    fn range(
        self,
        txn: &Txn<'_>,
        stream: &mut Stream,
    ) -> io::Result<Option<(RangeInclusive<StreamId>, u64)>> {
        if self.limit.is_some() || !txn.trims_by_range(u64::MAX) {
            return Ok(None);
        }
        let length = stream.length(txn)?;
        let walk = |ids, reverse| stream.ids(txn, ids, reverse).take(COUNTED_MAX as usize + 1);
        let count = |ids| walk(ids, false).try_fold(0, |count, id| id.map(|_| count + 1));
        let nth = |steps: u64, reverse| match steps {
            ..=COUNTED_MAX => skip_ok(walk(ALL, reverse), steps as usize).next().transpose(),
            _ => Ok(None),
        };
        let (last, many) = match self.keep {
            Keep::Newest(kept) if txn.trims_by_range(length.saturating_sub(kept)) => {
                let many = length - kept;
                (if kept < many { nth(kept, true)? } else { nth(many - 1, false)? }, many)
            }
            Keep::From(kept) if txn.trims_by_range(length) => {
                let Some(below) = kept.previous() else { return Ok(None) };
                let many = match count(StreamId::ZERO..=below)? {
                    many @ ..=COUNTED_MAX => many,
                    _ => match count(kept..=StreamId::MAX)? {
                        left @ ..=COUNTED_MAX => length.saturating_sub(left),
                        _ => return Ok(None),
                    },
                };
                if !txn.trims_by_range(many) {
                    return Ok(None);
                }
                (walk(StreamId::ZERO..=below, true).next().transpose()?, many)
            }
            _ => return Ok(None),
        };
        Ok(stream.edge(txn, false)?.zip(last).map(|(first, last)| (first..=last, many)))
    }

    /// An exact trim as a large write. The newest entry is not staged, because that of XADD does
    /// not exist before the commit.
    fn apply_in_steps(
        self,
        txn: &mut Txn<'_>,
        stream: &mut Stream,
        late: &LateEntries,
    ) -> Result<usize, Stop> {
        let Some(newest) = stream.edge(txn, true)? else { return Ok(0) };
        let (recipe, takes_newest) = match self.keep {
            Keep::From(id) => {
                let below = StreamId::ZERO..=id.previous().unwrap_or_default();
                let last = stream.ids(txn, below, true).next().transpose()?;
                late.record_hole(txn, stream, last.unwrap_or_default())?;
                let is_late = late.has(txn, &stream.key, &rows::entry_name(newest))?;
                (removing_below(id.min(newest), late), newest < id && !is_late)
            }
            Keep::Newest(0) => (removing_below(newest, late), true),
            Keep::Newest(kept @ ..=COUNTED_MAX) => {
                let mut kept = stream.ids(txn, ALL, true).take(kept as usize);
                (removing_below(kept.try_fold(newest, |_, id| id)?, late), false)
            }
            Keep::Newest(kept) => {
                // The command starts again if another cluster removes an entry meanwhile.
                let most = stream.length(txn)?.saturating_sub(kept);
                let walk = Walk::over(vec![Span::before(rows::entry_name(newest))]);
                (Walk { most, ..walk }.removing().into(), false)
            }
        };
        let staged = stepwise::remove(txn, &mut stream.key, Type::Stream, recipe)?;
        let took_newest = takes_newest && stream.remove(txn, &rows::entry_name(newest))?;
        Ok(staged as usize + usize::from(took_newest))
    }

    /// The entries to remove, if they fit one write, or the limit from which to take `steps`.
    fn select(
        self,
        txn: &Txn<'_>,
        stream: &mut Stream,
        late: &LateEntries,
        steps: Option<StepLimits>,
    ) -> Result<Vec<StreamId>, Stop> {
        let length = usize::try_from(stream.length(txn)?).unwrap_or(usize::MAX);
        let (excess, kept_from) = match self.keep {
            Keep::Newest(kept) => {
                (length.saturating_sub(usize::try_from(kept).unwrap_or(usize::MAX)), None)
            }
            Keep::From(id) => (length, Some(id)),
        };
        if excess == 0 {
            return Ok(Vec::new());
        }
        let fitting = removals_max(stream);
        let steps = steps.filter(|_| self.limit.is_none());
        let fitting = steps.map_or(fitting, |steps| fitting.min(steps.inline_elements));
        let block = match self.limit {
            Some(_) if self.mode == Mode::KeepRef => {
                block_entries(txn, stream)?.min(fitting.max(1))
            }
            _ => 1,
        };
        let whole_blocks = |many: usize| if many == length { many } else { many - many % block };
        let most = excess.min(self.limit.map_or(fitting + 1, |limit| limit.min(fitting)));
        let goes = |id: &StreamId| kept_from.is_none_or(|kept| *id < kept);
        let mut ids = match kept_from.filter(|_| late.are_possible()) {
            Some(kept) => late.others(txn, stream, kept, whole_blocks(most))?,
            None => {
                let oldest = stream.ids(txn, ALL, false).take(whole_blocks(most));
                oldest.take_while(|id| id.as_ref().map_or(true, goes)).collect::<Result<_, _>>()?
            }
        };
        if ids.len() > fitting {
            return Err(Stop::error(format!(
                "ERR one command may trim at most {fitting} entries of this stream: repeat XTRIM \
                 with ~ until it returns 0"
            )));
        }
        ids.truncate(whole_blocks(ids.len()));
        Ok(ids)
    }
}

/// How many removals fit one write.
fn removals_max(stream: &Stream) -> usize {
    WRITE_BYTES_MAX / (ROWS_PER_REMOVAL * (escaped_len(&stream.key.name) + ROW_OVERHEAD_BYTES))
}

/// Removes the entries below an ID, except late ones.
fn removing_below(id: StreamId, late: &LateEntries) -> Recipe {
    let (span, late) = (Span::before(rows::entry_name(id)), late.clone());
    let removal = move |txn: &Txn<'_>, key: &Key, name: Bytes| -> io::Result<Option<Change>> {
        Ok((!late.has(txn, key, &name)?).then(|| Change::removal(name, Vec::new())))
    };
    let staged = removal.clone();
    let producer =
        Walk::over(vec![span.clone()]).producing(move |txn, key, it, _| staged(txn, key, it.place));
    stepwise::revisable(producer, (Order::Name, span), move |txn, keys, name| {
        match txn.field(&keys[0], name)? {
            Some(_) => removal(txn, &keys[0], name.clone()),
            None => Ok(None),
        }
    })
}

/// The number of entries in a block, estimated from the size of the oldest one.
fn block_entries(txn: &Txn<'_>, stream: &Stream) -> Result<usize, Stop> {
    let oldest = stream.entries(txn, ALL, false).next().transpose()?;
    let bytes = oldest.map_or(0, |(_, fields)| fields.bytes());
    Ok((BLOCK_BYTES / bytes.max(1)).clamp(1, BLOCK_ENTRIES_MAX))
}

pub(super) fn xtrim(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (mut options, mut rest) = (TrimOptions::default(), &args[2..]);
    while !rest.is_empty() {
        if !options.take(&mut rest)? {
            return Err(Stop::syntax());
        }
    }
    let removed = match options.finish(true)? {
        Some(trim) if trim.mode == Mode::KeepRef => trim.apply_to(txn, &args[1])?,
        Some(trim) => delete::trim(txn, &args[1], trim, usize::MAX)?,
        None => 0,
    };
    Ok(int(removed as u64))
}

pub(super) fn xdel(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let Some(mut stream) = Stream::load(txn, &args[1])? else { return Ok(Reply::Int(0)) };
    let (mut removed, mut highest) = (0, StreamId::ZERO);
    for id in StreamId::parse_all(&args[2..])? {
        if stream.remove(txn, &rows::entry_name(id))? {
            removed += 1;
            highest = highest.max(id);
        }
    }
    if removed > 0 {
        stream.record_deletion(txn, highest)?;
        stream.save(txn);
    }
    Ok(Reply::Int(removed))
}
