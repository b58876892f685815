//! Pipelined transactions and shared connections under `--wait-regions 1`, where replies are held
//! while later commands run. They must keep `connection_order`, and `acked_survives` as other
//! writes do.

use super::Drill;
use super::check::{History, Write};
use super::clients::TAGS;
use super::names::Name;
use crate::checkers::Violation;
use crate::checkers::connection_order::{Effect, Log};
use crate::workload::{Round, entries};
use anyhow::Result;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// In a longer round that has a failed write, the region may have been rewound.
const ROUND_TIME_MAX: Duration = Duration::from_secs(1);
const VIOLATIONS_MAX: usize = 5;

/// The commands on one key.
#[derive(Clone)]
pub(super) struct Sent {
    region: Name,
    namespace: Name,
    tag: Name,
    log: Log,
}

impl Sent {
    /// Each acknowledged write with its number, under a name of its own.
    fn acknowledged(&self, began: Instant) -> impl Iterator<Item = (usize, Write)> {
        let Sent { region, namespace, tag, .. } = *self;
        self.log.commands.iter().enumerate().filter_map(move |(number, command)| {
            let Effect::Appended(before) = command.effect else { return None };
            let (key, counter) = (format!("{} #{number}", self.log.key), before as i64 + 1);
            let (sent, at) = (command.sent - began, command.replied? - began);
            Some((
                number,
                Write { region, namespace, tag, key, counter, sent, at, confirmed: false },
            ))
        })
    }
}

/// Checks logs against their final entries in each region.
fn check(finals: &[(Sent, Vec<Vec<usize>>)], history: &History, began: Instant) -> Vec<Violation> {
    let (mut violations, mut writes, mut kept) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (sent, copies) in finals {
        violations.extend(copies.iter().find_map(|entries| sent.log.check_final(entries)));
        for (number, write) in sent.acknowledged(began) {
            if copies.iter().all(|entries| entries.contains(&number)) {
                kept.insert(write.key.clone());
            }
            writes.push(write);
        }
    }
    violations.extend(History { writes, ..history.clone() }.lost_despite_waiting(&kept));
    violations.truncate(VIOLATIONS_MAX);
    violations
}

impl Drill<'_> {
    /// Runs rounds until the future is dropped.
    pub(super) async fn keep_pipelining(&self, region: Name, namespace: Name) {
        let rng = &mut SmallRng::seed_from_u64(self.plan.seed);
        for number in 0..u64::MAX {
            self.await_quiet(false).await;
            let connect = || self.connect(region, namespace);
            if let Ok(clients) = tokio::try_join!(connect(), connect()) {
                let keys = TAGS.map(|tag| format!("{{{tag}}}:log:{namespace}:{region}:{number}"));
                let began = Instant::now();
                let round = Round::run(keys, clients.into(), rng).await;
                let is_whole = began.elapsed() < ROUND_TIME_MAX
                    || round.writes(|effect| !matches!(effect, Effect::Appended(_))) == 0;
                for (log, tag) in round.logs.into_iter().zip(TAGS) {
                    if let Some(found) = if is_whole { log.check() } else { log.check_reads() } {
                        self.violated(found.invariant, found.what);
                    }
                    self.pipelined.borrow_mut().push(Sent { region, namespace, tag, log });
                }
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Reads every log in every region, once they are healthy.
    pub(super) async fn check_pipelines(&self) -> Result<()> {
        let mut finals = Vec::from_iter(self.pipelined.take().into_iter().map(|it| (it, vec![])));
        for (region, namespace) in self.copies() {
            let here = Vec::from_iter(finals.iter_mut().filter(|it| it.0.namespace == namespace));
            let reads = Vec::from_iter(here.iter().map(|it| ["GET", &*it.0.log.key]));
            let replies = self.send(region, namespace, &reads).await?;
            for ((_, copies), reply) in here.into_iter().zip(replies) {
                copies.push(entries(reply.text().as_deref()));
            }
        }
        let count: usize = finals.iter().map(|it| it.0.acknowledged(self.began).count()).sum();
        self.log(format!("connection_order: {count} writes acknowledged"));
        let violations = check(&finals, &self.history.borrow(), self.began);
        self.violations.borrow_mut().extend(violations);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::names::EAST;
    use super::*;
    use crate::checkers::connection_order::Command;

    #[test]
    fn every_region_has_each_acknowledged_write_and_no_refused_one() {
        let sent = Instant::now();
        let write = |request, effect| Command {
            connection: 0,
            request,
            is_write: true,
            sent,
            replied: Some(sent),
            effect,
        };
        let commands = vec![write(0, Effect::Appended(0)), write(1, Effect::Refused)];
        let log = Log { key: "k".into(), commands };
        let log = Sent { region: EAST, namespace: "default", tag: "a", log };
        let broken = |west: &[usize]| {
            let finals = [(log.clone(), vec![vec![0], west.to_vec()])];
            Vec::from_iter(check(&finals, &History::default(), sent).iter().map(|it| it.invariant))
        };
        assert!(broken(&[0]).is_empty());
        assert_eq!(broken(&[]), ["acked_survives"]);
        assert_eq!(broken(&[0, 1]), ["connection_order"]);
    }
}
