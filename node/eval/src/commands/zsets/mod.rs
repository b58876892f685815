//! Sorted set commands. A member is an element whose value is its score. The order index sorts
//! members by score, then by name.

mod add;
mod algebra;
mod bounds;
mod by_name;
mod pop;
mod range;

pub(crate) use add::{add_scored, zadd, zincrby};
pub(crate) use algebra::{combine, combine_store, zintercard};
pub(crate) use bounds::places;
pub(crate) use bounds::score as float;
pub(crate) use pop::{bzpop, zmpop, zpop};
pub(crate) use range::store;
pub(crate) use range::{By, Source, range, rem_range, zcount, zlexcount, zrange_store};

use super::shared::args::{CommandResult, Stop, is};
use super::shared::collection;
use super::shared::set_algebra::Algebra;
use crate::commands::keys::element_scan;
use crate::commands::shared::args::no_handler;
use crate::commands::shared::randfield;
use crate::txn::order::Entry;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::order::Span;
use flotilla_model::types::sorted_set::place_of;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;

/// One end of a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Min,
    Max,
}

impl End {
    fn parse(word: &[u8]) -> Result<End, Stop> {
        match () {
            () if is(word, "MIN") => Ok(End::Min),
            () if is(word, "MAX") => Ok(End::Max),
            () => Err(Stop::syntax()),
        }
    }
}

/// Executes a sorted set command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (args, name) = (&command.args[..], command.spec.name);
    match command.spec.id {
        Id::Zadd => zadd(txn, args),
        Id::ZincrBy => zincrby(txn, args),
        Id::Zrem => collection::remove_named(txn, args, Type::SortedSet),
        Id::Zcard => collection::reply_size(txn, args, Type::SortedSet),
        Id::Zscore => zscore(txn, args),
        Id::Zmscore => zmscore(txn, args),
        Id::Zrank => zrank(txn, args, End::Min, name),
        Id::ZrevRank => zrank(txn, args, End::Max, name),
        Id::Zcount => zcount(txn, args),
        Id::ZlexCount => zlexcount(txn, args),
        Id::Zrange => range(txn, args, Source::Any),
        Id::ZrevRange => range(txn, args, Source::REV_RANGE),
        Id::ZrangeByScore => range(txn, args, Source::BY_SCORE),
        Id::ZrevRangeByScore => range(txn, args, Source::REV_BY_SCORE),
        Id::ZrangeByLex => range(txn, args, Source::BY_NAME),
        Id::ZrevRangeByLex => range(txn, args, Source::REV_BY_NAME),
        Id::ZrangeStore => zrange_store(txn, args),
        Id::ZremRangeByRank => rem_range(txn, args, By::Rank),
        Id::ZremRangeByScore => rem_range(txn, args, By::Score),
        Id::ZremRangeByLex => rem_range(txn, args, By::Name),
        Id::ZpopMin => zpop(txn, args, End::Min),
        Id::ZpopMax => zpop(txn, args, End::Max),
        Id::Zmpop => zmpop(txn, &args[1..], None),
        Id::BzPopMin => bzpop(txn, args, End::Min),
        Id::BzPopMax => bzpop(txn, args, End::Max),
        Id::BzmPop => zmpop(txn, &args[2..], Some(&args[1])),
        Id::ZrandMember => randfield::rand_elements(txn, args, Type::SortedSet),
        Id::Zscan => element_scan::element_scan(txn, args, Type::SortedSet),
        Id::Zunion => combine(txn, args, Algebra::Union, name),
        Id::Zinter => combine(txn, args, Algebra::Inter, name),
        Id::Zdiff => combine(txn, args, Algebra::Diff, name),
        Id::ZunionStore => combine_store(txn, args, Algebra::Union, name),
        Id::ZinterStore => combine_store(txn, args, Algebra::Inter, name),
        Id::ZdiffStore => combine_store(txn, args, Algebra::Diff, name),
        Id::ZinterCard => zintercard(txn, args, name),
        _ => Err(no_handler(command)),
    }
}

fn load(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    collection::load(txn, name, Type::SortedSet)
}

fn load_to_write(txn: &mut Txn<'_>, name: &Bytes) -> Result<Key, Stop> {
    collection::load_to_write(txn, name, Type::SortedSet)
}

/// A reply that lists members, with or without their scores.
fn answer(entries: Vec<Entry>, with_scores: bool) -> Reply {
    let entries = entries.into_iter();
    match with_scores {
        true => Reply::Pairs(entries.map(|entry| pair(&entry)).collect()),
        false => Reply::bulks(entries.map(|entry| entry.member())),
    }
}

fn pair(entry: &Entry) -> (Reply, Reply) {
    (Reply::Bulk(entry.member()), Reply::Double(entry.score))
}

pub(crate) fn zscore(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    Ok(txn.score(&key, &args[2])?.map_or(Reply::Null, Reply::Double))
}

pub(crate) fn zmscore(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let key = load(txn, &args[1])?;
    let score = |member: &Bytes| Ok(txn.score(&key, member)?.map_or(Reply::Null, Reply::Double));
    collection::array(args[2..].iter().map(score))
}

/// ZRANK, or ZREVRANK from the `Max` end.
pub(crate) fn zrank(txn: &mut Txn<'_>, args: &[Bytes], from: End, name: &str) -> CommandResult {
    let with_score = match &args[3..] {
        [] => false,
        [option] if is(option, "WITHSCORE") => true,
        [_] => return Err(Stop::syntax()),
        _ => return Err(Stop::arity(name)),
    };
    let key = load(txn, &args[1])?;
    let Some(score) = txn.score(&key, &args[2])? else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let place = place_of(score, &args[2]);
    let ahead = match from {
        End::Min => Span::before(place),
        End::Max => Span { start: flotilla_model::keys::behind(&place), end: None },
    };
    let rank = Reply::Int(txn.count_in(&key, &ahead)? as i64);
    Ok(if with_score { Reply::Array(vec![rank, Reply::Double(score)]) } else { rank })
}
