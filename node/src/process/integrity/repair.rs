//! `flotilla node repair`: the last resort for replicas that cannot be rebuilt from other nodes.
//!
//! It copies what is readable out of the damaged stores into new ones, and lets the lost replicas
//! run again under their old ids. That may give up acknowledged writes, so it first only says what
//! it would drop. The damaged files are never changed or deleted, and an interrupted repair can be
//! run again.
//!
//! If RocksDB's `MANIFEST` or `CURRENT` is damaged, the list of table files is rebuilt from those
//! that are there.

mod plan;

use super::failed;
use super::state::State;
use super::stores::{self, DATA, LOG, MARK, SET_ASIDE};
use crate::config::Config;
use crate::process::{StartError, identity, standalone};
use flotilla_net::pd_client::read_map;
use flotilla_topology::api::ClusterMap;
use plan::{Plan, Source};
use std::io;
use std::path::{Path, PathBuf};

/// Holds the rebuilt file lists of RocksDB stores during a repair.
const SCRATCH: &str = "repair.tmp";

/// What a repair found, or did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// A description for the operator.
    pub lines: Vec<String>,
    /// Whether there is something to repair that was not repaired.
    pub is_pending: bool,
}

/// Checks all data of a stopped node, and says what a repair keeps and drops. Repairs only if
/// `apply` is set. Blocks.
pub fn repair(config: &Config, standalone: bool, apply: bool) -> Result<Repair, StartError> {
    let dir = &config.dir;
    let identity = identity::open_existing(dir, config.cluster, &config.name)?;
    let _lock = stores::lock(dir)?;
    let map = match standalone {
        true => standalone::map(config, &config.listen, identity.partitions()),
        false => read_map(&dir.join("map.json")).map_err(|error| {
            let why = format!("cannot read map.json ({error}): start the node once while PD is up");
            failed(dir)(io::Error::other(why))
        })?,
    };
    let repaired = run(config, &map, apply).map_err(failed(dir));
    let _ = std::fs::remove_dir_all(dir.join(SCRATCH));
    repaired
}

fn run(config: &Config, map: &ClusterMap, apply: bool) -> io::Result<Repair> {
    let dir = &config.dir;
    let mut state = State::load(dir)?;
    let cause = match &state.damage {
        Some(damage) => damage.cause.clone(),
        None => {
            let sources = sources(dir, &state)?;
            let plans = plans(config, map, &state, &sources)?;
            match plan::damage(&sources[0], &plans) {
                Some(cause) => cause,
                None => return accept_copy(dir, state, apply),
            }
        }
    };
    if apply {
        if state.damage.as_ref().is_none_or(|damage| damage.seen_at_open) {
            state.condemn(&cause);
        }
        stores::set_aside(dir, &mut state)?;
    }
    let sources = sources(dir, &state)?;
    let plans = plans(config, map, &state, &sources)?;
    let mut lines = vec![cause];
    lines.extend(sources.iter().filter_map(Source::warning));
    lines.extend(plans.iter().map(Plan::describe));
    lines.push(plan::what_it_means(&plans).to_owned());
    lines.extend(plan::next_step(&plans, map).map(str::to_owned));
    if apply && !plans.is_empty() {
        restore(config, map, &plans)?;
        state.repaired.extend(plans.iter().map(|plan| plan.replica));
        state.damage = None;
        state.save(dir)?;
        lines.push(format!(
            "repaired; the damaged files are kept in {}: delete that directory when they are no \
             longer needed",
            keep_damaged(dir)?.display()
        ));
    }
    Ok(Repair { lines, is_pending: !apply && !plans.is_empty() })
}

/// With intact stores, all that can keep replicas from starting is an unchecked copy.
fn accept_copy(dir: &Path, mut state: State, apply: bool) -> io::Result<Repair> {
    let mut lines = vec![format!("no damage found in {}", dir.display())];
    let Some(unchecked) = state.unchecked.as_mut().filter(|unchecked| unchecked.copied) else {
        return Ok(Repair { lines, is_pending: false });
    };
    lines.push(
        "the directory is a copy that PD has not accepted; a repair lets its replicas run, which \
         may lose the writes that were acknowledged after the copy was made"
            .to_owned(),
    );
    if apply {
        (unchecked.copied, unchecked.doubtful) = (false, false);
        state.save(dir)?;
        lines.push("repaired".to_owned());
    }
    Ok(Repair { lines, is_pending: !apply })
}

/// The stores that may hold lost replicas, newest first.
fn sources(dir: &Path, state: &State) -> io::Result<Vec<Source>> {
    let scratch = dir.join(SCRATCH);
    let _ = std::fs::remove_dir_all(&scratch);
    let (mut all, mut numbers) = (Vec::new(), stores::set_aside_numbers(dir)?);
    if !is_set_aside(state) {
        // An interrupted move leaves each part in one of two places.
        let moving = state.damage.as_ref().and_then(|damage| damage.number);
        numbers.retain(|number| Some(*number) != moving);
        all.push([DATA, LOG, MARK].map(|name| {
            let moved = moving.map(|number| stores::set_aside_dir(dir, number).join(name));
            moved.filter(|path| path.exists()).unwrap_or_else(|| dir.join(name))
        }));
    }
    let parts =
        |number| [DATA, LOG, MARK].map(|name| stores::set_aside_dir(dir, number).join(name));
    all.extend(numbers.into_iter().map(parts));
    let open = |(index, [data, log, mark]): (usize, [PathBuf; 3])| {
        Source::open(&data, (&log, &mark), &scratch.join(index.to_string()))
    };
    all.into_iter().enumerate().map(open).collect()
}

fn is_set_aside(state: &State) -> bool {
    state.damage.as_ref().is_some_and(|damage| damage.set_aside)
}

/// A plan for each replica of this node that is lost, or will be once the stores are set aside.
fn plans<'a>(
    config: &Config,
    map: &'a ClusterMap,
    state: &State,
    sources: &'a [Source],
) -> io::Result<Vec<Plan<'a>>> {
    let mut plans = Vec::new();
    for group in &map.groups {
        let mut all = group.replicas.iter().chain(&group.former);
        let Some(mine) = all.find(|replica| replica.node == config.name) else { continue };
        if !is_set_aside(state) || state.is_lost(mine.id) {
            plans.push(Plan::new(group, mine.id, sources)?);
        }
    }
    let is_undamaged = sources.iter().all(|source| plan::damage(source, &plans).is_none());
    plans.iter_mut().for_each(|plan| plan.is_rolled_back = is_undamaged);
    Ok(plans)
}

fn restore(config: &Config, map: &ClusterMap, plans: &[Plan<'_>]) -> io::Result<()> {
    let (engine, logs) = stores::open(config).map_err(io::Error::other)?;
    for plan in plans {
        futures::executor::block_on(plan.restore(&engine, &logs, map))?;
    }
    engine.finish();
    Ok(())
}

/// Moves the damaged stores out of reach of the cleanup after a rebuild.
fn keep_damaged(dir: &Path) -> io::Result<PathBuf> {
    let names = (1..=u32::MAX).map(|number| dir.join(format!("before-repair-{number}")));
    let kept = names.into_iter().find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    std::fs::rename(dir.join(SET_ASIDE), &kept)?;
    Ok(kept)
}
