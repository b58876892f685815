//! PFADD, PFCOUNT, PFMERGE: HyperLogLog cardinality estimates in 12 KiB.
//!
//! `flotilla_model::hyperloglog` has the formats and the merge rule. Without sync, or below format
//! level 4, a sketch is written as a plain string. A PFADD that changes no register writes nothing,
//! and PFCOUNT never writes its cache.

use super::value_of;
use crate::commands::shared::args::{CommandResult, ReadBudget, Stop, no_handler};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::hyperloglog::{DENSE_BYTES, Layers, Sketch};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;

/// Executes a HyperLogLog command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let args = &command.args[..];
    match command.spec.id {
        Id::PfAdd => pfadd(txn, args),
        Id::PfCount => pfcount(txn, args),
        Id::PfMerge => pfmerge(txn, args),
        _ => Err(no_handler(command)),
    }
}

/// The sketch that a key holds, in either encoding. Only its header is checked.
fn stored(txn: &Txn<'_>, key: &Key) -> Result<Option<Bytes>, Stop> {
    match value_of(txn, key)? {
        Some(value) if !Sketch::has_header(&value) => {
            Err(Stop::error("WRONGTYPE Key is not a valid HyperLogLog string value.".to_owned()))
        }
        value => Ok(value),
    }
}

fn read(value: &[u8]) -> Result<Sketch, Stop> {
    let corrupted = || Stop::error("INVALIDOBJ Corrupted HLL object detected".to_owned());
    Sketch::read(value).ok_or_else(corrupted)
}

/// The visible layers of a key, if a write keeps them.
fn kept_layers(txn: &Txn<'_>, key: &Key) -> Option<Layers> {
    if !txn.merges_with(Feature::MergeRulesOf040) || key.ty != Some(Type::String) {
        return None;
    }
    key.head.string.layers(key.floor)
}

/// Saves a key. `sketch` has all its members, except for those of its [`kept_layers`].
fn write(txn: &mut Txn<'_>, mut key: Key, sketch: Sketch) {
    txn.claim(&mut key, Type::String);
    if txn.merges_with(Feature::MergeRulesOf040) {
        txn.add_to_layers(&mut key, sketch);
    } else {
        txn.write_string(&mut key, sketch.into_bytes());
    }
    txn.save(key);
}

pub(crate) fn pfadd(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let (key, elements) = (txn.load(&args[1])?, &args[2..]);
    let old = match kept_layers(txn, &key) {
        Some(layers) if elements.iter().all(|element| layers.covers(element)) => {
            return Ok(Reply::Int(0));
        }
        Some(_) => None,
        None => stored(txn, &key)?,
    };
    let (mut sketch, mut changed) = match old {
        Some(value) => (read(&value)?, false),
        None => (Sketch::empty(), true),
    };
    for element in elements {
        changed |= sketch.add(element);
    }
    if changed {
        write(txn, key, sketch);
    }
    Ok(Reply::Int(i64::from(changed)))
}

/// The union of the sketches that some keys hold.
fn union(txn: &Txn<'_>, names: &[Bytes], command: &'static str) -> Result<Sketch, Stop> {
    let mut budget = ReadBudget::new(command);
    let mut union = Sketch::empty();
    for name in names {
        if let Some(value) = stored(txn, &txn.load(name)?)? {
            budget.take(DENSE_BYTES.max(value.len()))?; // a sparse one costs as much time
            union.union(&read(&value)?);
        }
    }
    Ok(union)
}

pub(crate) fn pfcount(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let [_, name] = args else {
        return Ok(Reply::Int(union(txn, &args[1..], "pfcount")?.estimate()));
    };
    let Some(value) = stored(txn, &txn.load(name)?)? else { return Ok(Reply::Int(0)) };
    match Sketch::cached_count(&value) {
        Some(count) => Ok(Reply::Int(count)),
        None => Ok(Reply::Int(read(&value)?.estimate())),
    }
}

/// The target's own sketch is merged too. If it has layers, their members stay where they are: a
/// copy in the newest layer could outlive a delete of an older one.
pub(crate) fn pfmerge(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let target = txn.load(&args[1])?;
    let mut sources = args[1..].to_vec();
    if kept_layers(txn, &target).is_some() {
        sources.retain(|name| *name != target.name);
    }
    let union = union(txn, &sources, "pfmerge")?;
    write(txn, target, union);
    Ok(Reply::Ok)
}
