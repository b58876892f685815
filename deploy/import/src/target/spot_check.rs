//! Spot checks with a few keys. They notice a target that was emptied or replaced, also where no
//! comparison runs: with `--no-compare`, and when a finished import is repeated.

use crate::client::{Client, filter_by_ttl};
use crate::progress::state::State;
use crate::rdb::samples::{LIFETIME_MIN_MS, NEVER, Samples};
use crate::target::checkpoint;
use crate::target::destination::{Import, home};
use flotilla_client::blocking::{Error, Result, shown};

/// Says which namespace has none of its samples, if one has none. Clients may have deleted some.
fn emptied(state: &State, target: &mut Client) -> Result<Option<String>> {
    for (db, keys) in state.samples.lasting() {
        let Some(example) = keys.first().map(|key| shown(key)) else { continue };
        let namespace = state.selection.get(&db).cloned().unwrap_or_else(|| db.to_string());
        if filter_by_ttl(target, &namespace, keys, |ms| ms != -2)?.is_empty() {
            return Ok(Some(format!(
                "database {} of the target has lost keys that were copied, such as \"{example}\"",
                shown(namespace.as_bytes())
            )));
        }
    }
    Ok(None)
}

/// Says how the target has lost keys of a finished import, if it has.
pub(crate) fn lost_since_end(state: &State, target: &mut Client) -> Result<Option<String>> {
    let lost = checkpoint::lost(state, target, &state.report.unconfirmed, &state.histories)?;
    Ok(lost.or(emptied(state, target)?))
}

/// Fails if the target has been emptied since the copy began.
pub(crate) fn check_copy(import: &mut Import<'_>) -> Result<()> {
    home::check(import)?;
    match emptied(&import.state, &mut import.workers[0].target)? {
        None => Ok(()),
        Some(why) => Err(Error::Failed(format!(
            "{why}: it was flushed or replaced during the import. Run the command again to copy \
             all keys"
        ))),
    }
}

/// At the cut-over, takes new samples from one page of each database of each shard. Returns the
/// error for a key of those pages that the target lacks.
pub(crate) fn renew(import: &mut Import<'_>) -> Result<Option<Error>> {
    let (mut samples, mut lacking) = (Samples::default(), None);
    let (databases, lasts) =
        (import.source_databases()?, |ms| ms == -1 || ms > LIFETIME_MIN_MS as i64);
    for (shard, db) in import.shards().flat_map(|at| databases.iter().map(move |db| (at, *db))) {
        let (_, mut keys) = import.at_source((shard, db), |source| source.scan(b"0"))?;
        keys.retain(|key| import.options.includes_key(db, key));
        if keys.is_empty() {
            // The database may have no namespace.
            continue;
        }
        let (namespace, number, worker) =
            (import.namespace(db), db.to_string(), &mut import.workers[0]);
        let source = &mut worker.sources[shard];
        for key in filter_by_ttl(source, &number, keys.clone(), |ms| ms == -1)? {
            samples.insert(db, &key, NEVER);
        }
        let missing = filter_by_ttl(&mut worker.target, &namespace, keys, |ms| ms == -2)?;
        if let Some(key) = filter_by_ttl(source, &number, missing, lasts)?.first() {
            lacking = Some(Error::Failed(format!(
                "database {} of the target lacks the key \"{}\": it was flushed, replaced or \
                 written to during the import. Copy it again with {}",
                shown(namespace.as_bytes()),
                shown(key),
                import.state.restart_flags()
            )));
        }
    }
    import.state.samples = samples;
    Ok(lacking)
}
