//! Histories of a consumer group without a home, under the same faults as all others. Every cluster
//! produces, and one or all of them consume. The checks use only the replies that clients got:
//! * `delivered`: every entry is delivered, and exactly once if one cluster consumes. That also
//!   holds if any cluster trims up to the group's last delivered ID, or with `ACKED`.
//! * `pending`: an entry is pending in the end unless it was acknowledged, and then it is not. A
//!   claim may release one that was trimmed.

use super::commands::{self, KEYS};
use super::rng::SimRng;
use super::world::{Broken, Step, World};
use super::{COLLECT_ROUNDS, LATER_MS, SETTLE_ROUNDS};
use flotilla_group::leader::Work;
use flotilla_group::messages::exec::Outcome;
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;
use tokio::sync::oneshot;

const KEY: &str = KEYS[0];

/// The entry IDs in a reply.
fn ids(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(id) if id.contains(&b'-') => vec![String::from_utf8_lossy(id).into_owned()],
        Reply::Array(items) => items.iter().flat_map(ids).collect(),
        Reply::Keyed(streams) => streams.iter().flat_map(|(_, entries)| ids(entries)).collect(),
        Reply::Map(fields) => fields.iter().flat_map(|(_, value)| ids(value)).collect(),
        _ => Vec::new(),
    }
}

/// Runs a command and commits it. The reply is null if the group has refused it.
fn call(world: &mut World, cluster: usize, line: &str) -> Reply {
    let at = (cluster, world.group_of(cluster, Slot::of(KEY.as_bytes())));
    let (answer, mut outcomes) = oneshot::channel();
    world.clusters[at.0][at.1].commit_all(&mut world.rng);
    world.submit(at, Work::Exec { commands: vec![commands::parse(line)], answer });
    world.clusters[at.0][at.1].commit_all(&mut world.rng);
    world.witness(at);
    let reply = match outcomes.try_recv().unwrap_or_default().pop() {
        Some(Outcome::Done(reply)) => reply,
        _ => Reply::Null,
    };
    world.log(|| format!("{at:?}: {line}: {reply:?}"));
    reply
}

/// How a client removes the entries below an ID in a cluster.
type TrimBelow = fn(&mut World, usize, &str);

fn trim_by_id(world: &mut World, cluster: usize, id: &str) {
    call(world, cluster, &format!("XTRIM {KEY} MINID {id}"));
}

/// Trims what the group has consumed, if the cluster has the group.
fn trim(world: &mut World, rng: &mut SimRng, trim_below: TrimBelow) {
    let cluster = rng.roll(world.clusters.len());
    let Some(last) = ids(&call(world, cluster, &format!("XINFO GROUPS {KEY}"))).pop() else {
        return;
    };
    if rng.chance(70) {
        trim_below(world, cluster, &last);
    } else {
        call(world, cluster, &format!("XTRIM {KEY} MAXLEN 0 ACKED"));
    }
}

/// What the clients were told.
#[derive(Default)]
struct Clients {
    trims: bool,
    added: BTreeSet<String>,
    delivered: Vec<String>,
    acknowledged: BTreeSet<String>,
}

impl Clients {
    /// Runs a random command. The first `consuming` clusters have consumers.
    fn act(&mut self, world: &mut World, rng: &mut SimRng, consuming: usize) {
        let (producer, consumer) = (rng.roll(world.clusters.len()), rng.roll(consuming));
        match rng.roll(8) {
            0..3 => self.added.extend(ids(&call(world, producer, &format!("XADD {KEY} * f v")))),
            3..5 => self.read(world, consumer, 1 + rng.roll(3)),
            5 => drop(call(world, consumer, &format!("XAUTOCLAIM {KEY} g d{consumer} 0 0"))),
            _ => {
                let Some(id) = self.delivered.iter().rev().nth(rng.roll(4)) else { return };
                if call(world, consumer, &format!("XACK {KEY} g {id}")) == Reply::Int(1) {
                    self.acknowledged.insert(id.clone());
                }
            }
        }
    }

    fn read(&mut self, world: &mut World, cluster: usize, count: usize) {
        let line = format!("XREADGROUP GROUP g c{cluster} COUNT {count} STREAMS {KEY} >");
        self.delivered.extend(ids(&call(world, cluster, &line)));
    }

    fn check(&self, world: &mut World, consuming: usize) -> Step {
        let Clients { added, delivered, acknowledged, .. } = self;
        let distinct: BTreeSet<String> = delivered.iter().cloned().collect();
        if distinct != *added || (consuming == 1 && delivered.len() != added.len()) {
            let what = format!("added {added:?}, delivered {delivered:?}");
            return Err(Broken { invariant: "delivered", what });
        }
        let pending = ids(&call(world, 0, &format!("XPENDING {KEY} g - + 9999")));
        let left = ids(&call(world, 0, &format!("XRANGE {KEY} - +")));
        // A fenced cluster's delivery can outlive an acknowledgement that was collected meanwhile.
        let is_right = |id: &String| match acknowledged.contains(id) {
            true => !pending.contains(id) || world.mesh.fences > 0,
            false => pending.contains(id) || (self.trims && !left.contains(id)),
        };
        if added.iter().all(is_right) {
            return Ok(());
        }
        let what = format!("added {added:?}, acknowledged {acknowledged:?}, pending {pending:?}");
        Err(Broken { invariant: "pending", what })
    }
}

/// Runs a history in a new world.
pub fn history(world: &mut World, seed: u64) -> Step {
    history_with(world, seed, trim_by_id)
}

fn history_with(world: &mut World, seed: u64, trim_below: TrimBelow) -> Step {
    (world.profile.dead, world.has_consumers) = (None, true);
    let (mut rng, mut clients) = (SimRng::new(!seed), Clients::default());
    let consuming = rng.pick(&[1, world.clusters.len()]);
    clients.trims = rng.chance(50);
    call(world, 0, &format!("XGROUP CREATE {KEY} g $ MKSTREAM"));
    let (steps, writes) = world.length();
    for step in 0..steps {
        world.step(false)?;
        if step < writes && rng.chance(10) {
            clients.act(world, &mut rng, consuming);
            if clients.trims && rng.chance(20) {
                trim(world, &mut rng, trim_below);
            }
        }
    }
    world.end_faults();
    if world.settle_apart()? {
        world.settle(SETTLE_ROUNDS)?;
    }
    world.settle_mesh()?;
    world.settle(SETTLE_ROUNDS)?;
    world.check_arrived()?;
    clients.read(world, rng.roll(consuming), 0);
    world.now_ms += LATER_MS;
    world.settle(COLLECT_ROUNDS)?;
    world.check_converged()?;
    world.check_collected()?;
    clients.check(world, consuming)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::streams;

    #[test]
    fn a_trim_that_removes_late_entries_is_found() {
        let spare_nothing: TrimBelow = |world, cluster, id| {
            let below = ids(&call(world, cluster, &format!("XRANGE {KEY} - ({id}")));
            if !below.is_empty() {
                call(world, cluster, &format!("XDEL {KEY} {}", below.join(" ")));
            }
        };
        let loses_a_job = |seed| {
            let end = history_with(&mut World::new(seed, false), seed, spare_nothing);
            end.is_err_and(|broken| broken.invariant == "delivered")
        };
        assert!((1..2000).filter(|seed| streams::is_used_by(*seed)).any(loses_a_job));
    }
}
