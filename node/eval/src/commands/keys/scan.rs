//! SCAN and DBSIZE for one group.
//!
//! The cursor is an integer held by the client, so it encodes all scan state: a slot and a position
//! within that slot. Slots are visited in order and groups own slot ranges, so one cursor traverses
//! all groups of a namespace, even if they split or move during the scan.
//!
//! At format level 2, `ordered_scan` executes the steps. Below it, any node may receive the next
//! cursor, so positions keep the meaning that release 0.1.0 gives them: the keys of a slot are
//! paginated by their hash (`Page`), and a slot with many keys is read once per page. A scan that
//! is inside a slot when the level rises finishes that slot in the same way.

use super::key_range::{key_of_row, slot_of_pattern};
use super::ordered_scan;
use super::page::{Page, position_of};
use crate::commands::shared::args::{CommandResult, Stop, integer, is};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::keys;
use flotilla_protocol::command::glob_matches;
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};
use std::io;

/// The most deleted or expired keys that a step skips per requested key.
pub(super) const VISITS_PER_KEY: usize = 10;
/// A step ends after the slot that takes its reply beyond this, whatever COUNT says.
pub(super) const STEP_BYTES_MAX: usize = 16 << 20;

/// The point at which a scan resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ScanCursor {
    /// The slot, which selects the group that continues the scan.
    pub slot: Slot,
    /// The position within the slot.
    pub position: u32,
}

impl ScanCursor {
    /// The beginning of a scan; also what the client gets at its end.
    pub const START: ScanCursor = ScanCursor { slot: Slot(0), position: 0 };

    /// The integer that clients see.
    pub fn to_integer(self) -> u64 {
        u64::from(self.slot.0) << 32 | u64::from(self.position)
    }

    /// Parses the integer that a client sent back; `None` if it is not a valid cursor.
    pub fn from_integer(integer: u64) -> Option<ScanCursor> {
        let slot = u16::try_from(integer >> 32).ok().filter(|slot| *slot < SLOT_COUNT)?;
        Some(ScanCursor { slot: Slot(slot), position: integer as u32 })
    }

    /// The beginning of the slot after `slot`, if there is one.
    pub(super) fn after(slot: Slot) -> Option<ScanCursor> {
        let next = slot.0 + 1;
        (next < SLOT_COUNT).then_some(ScanCursor { slot: Slot(next), position: 0 })
    }
}

/// The arguments of SCAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanOptions {
    /// Where the scan resumes.
    pub cursor: ScanCursor,
    /// About how many keys to visit.
    pub count: usize,
    /// A glob pattern that keys must match.
    pub pattern: Option<Bytes>,
    /// The name of the type that keys must have.
    pub type_name: Option<Bytes>,
}

impl ScanOptions {
    /// Parses the arguments of SCAN, including its name. The error is the reply.
    pub fn parse(args: &[Bytes]) -> Result<ScanOptions, Reply> {
        Self::read(args).map_err(|stop| match stop {
            Stop::Reply(reply) => reply,
            Stop::Io(error) => Reply::error(format!("ERR {error}")),
        })
    }

    fn read(args: &[Bytes]) -> Result<ScanOptions, Stop> {
        let cursor = args.get(1).map_or(&[][..], |arg| arg);
        let cursor = cursor_of(cursor)?;
        let start_of_slot =
            ordered_scan::slot_of(cursor).map(|slot| ScanCursor { slot, position: 0 });
        let cursor =
            start_of_slot.or(ScanCursor::from_integer(cursor)).ok_or_else(invalid_cursor)?;
        let mut options = ScanOptions { cursor, count: 10, pattern: None, type_name: None };
        for option in args[2..].chunks(2) {
            let [word, value] = option else { return Err(Stop::syntax()) };
            if is(word, "COUNT") {
                let count = integer(value)?;
                options.count =
                    usize::try_from(count).ok().filter(|c| *c > 0).ok_or_else(Stop::syntax)?;
            } else if is(word, "MATCH") {
                options.pattern = Some(value.clone()).filter(|pattern| &pattern[..] != b"*");
            } else if is(word, "TYPE") {
                options.type_name = Some(value.clone());
            } else {
                return Err(Stop::syntax());
            }
        }
        Ok(options)
    }

    /// The only slot whose keys can match, if the pattern fixes one.
    pub fn only_slot(&self, routing: Routing) -> Option<Slot> {
        slot_of_pattern(routing, self.pattern.as_ref()?)
    }

    pub(super) fn wants(&self, name: &[u8], type_name: &str) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern, name, false))
            && self.type_name.as_ref().is_none_or(|wanted| is(wanted, type_name))
    }
}

/// What one step of a scan found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPage {
    /// Keys, without order.
    pub keys: Vec<Bytes>,
    /// Where the scan resumes, perhaps in another group; `None` at the end of the namespace.
    pub next: Option<ScanCursor>,
}

fn invalid_cursor() -> Stop {
    Stop::error("ERR invalid cursor".to_owned())
}

/// Parses a client's cursor. An empty string is 0, as in Redis.
pub(crate) fn cursor_of(arg: &[u8]) -> Result<u64, Stop> {
    if arg.is_empty() {
        return Ok(0);
    }
    let text = std::str::from_utf8(arg).ok();
    text.and_then(|text| text.parse().ok()).ok_or_else(invalid_cursor)
}

/// One step of SCAN in this group. The returned cursor may point into the next group.
pub(crate) fn scan_command(txn: &Txn<'_>, args: &[Bytes]) -> CommandResult {
    let options = ScanOptions::read(args)?;
    let (next, keys) = if options.cursor.position == 0 && txn.policy.allows(Feature::CommandsOf020)
    {
        ordered_scan::step(txn, &options, cursor_of(&args[1])?)?
    } else {
        let page = scan(txn, &options)?;
        (page.next.unwrap_or(ScanCursor::START).to_integer(), page.keys)
    };
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(keys)]))
}

/// One step of a scan in this group. A cursor before the group's slots starts at the first of them;
/// a cursor after them finds nothing.
pub fn scan(txn: &Txn<'_>, options: &ScanOptions) -> io::Result<ScanPage> {
    let slots = txn.context.slots;
    let mut at = options.cursor.max(ScanCursor { slot: slots.first, position: 0 });
    let mut page = ScanPage { keys: Vec::new(), next: None };
    let mut remaining = options.count;
    let mut visits = options.count.saturating_mul(VISITS_PER_KEY);
    let mut bytes = 0;
    while slots.contains(at.slot) && remaining > 0 && visits > 0 {
        let rest = SlotRange { first: at.slot, last: slots.last };
        let first = match txn.view.scan(keys::of_slots(keys::HEAD, rest), false).next() {
            None => break,
            Some(row) => key_of_row(&row?.0)?.0,
        };
        if first != at.slot {
            at = ScanCursor { slot: first, position: 0 };
        }
        let step = scan_slot(txn, at, options)?;
        remaining = remaining.saturating_sub(step.visible);
        visits = visits.saturating_sub(step.visited.max(1));
        bytes += step.keys.iter().map(|name| reply_bytes(name)).sum::<usize>();
        if bytes > STEP_BYTES_MAX {
            remaining = 0;
        }
        page.keys.extend(step.keys);
        match step.next {
            Some(position) => {
                page.next = Some(ScanCursor { slot: at.slot, position });
                return Ok(page);
            }
            None => match ScanCursor::after(at.slot) {
                Some(next) => at = next,
                None => return Ok(page),
            },
        }
    }
    let done = remaining > 0 && visits > 0;
    page.next =
        if done && at.slot <= slots.last { ScanCursor::after(slots.last) } else { Some(at) };
    Ok(page)
}

/// A key's size in the reply.
pub(super) fn reply_bytes(name: &[u8]) -> usize {
    size_of::<Reply>() + name.len()
}

struct SlotStep {
    keys: Vec<Bytes>,
    visible: usize,
    visited: usize,
    /// The next position in the slot; `None` at its end.
    next: Option<u32>,
}

/// The keys of one slot from a position on, or as many of them as make a page.
fn scan_slot(txn: &Txn<'_>, at: ScanCursor, options: &ScanOptions) -> io::Result<SlotStep> {
    let slots = SlotRange { first: at.slot, last: at.slot };
    let mut page = Page::new(at.position, options.count);
    for key in txn.keys(slots) {
        let key = key?;
        match key.ty {
            Some(ty) => {
                page.offer(position_of(&key.name), reply_bytes(&key.name), (key.name, ty.name()));
            }
            None => page.pass(),
        }
    }
    let visited = page.offered();
    let (keys, next) = page.finish();
    let visible = keys.len();
    let found = keys.into_iter().filter(|(name, ty)| options.wants(name, ty));
    let keys = found.map(|(name, _)| name).collect();
    Ok(SlotStep { keys, visible, visited, next })
}

/// Counts the group's visible keys. It takes O(n), because expiries and merges change the number
/// without a command that could maintain a counter.
pub(crate) fn db_size(txn: &Txn<'_>) -> io::Result<u64> {
    let mut keys = txn.keys(txn.context.slots);
    keys.try_fold(0, |count, key| Ok(count + u64::from(key?.ty.is_some())))
}
