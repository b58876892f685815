//! Follows all shards of the source in turn, watches their state, and cuts over once for all.
//!
//! `DEL`, `UNLINK` and `HDEL` are copied but do not count as writes that prevent the cut-over,
//! because Redis also sends them for expired data. A replica's link may be up but stalled, so the
//! cut-over from a replica waits for the master's next ping, up to 10 s by default.
//!
//! If a master crashes, the others are still followed, and a replica has `--timeout` to take over.
//! A master that freezes or drops off the network holds them up until the cluster marks it as
//! failed, after `cluster-node-timeout`.

use crate::client::Patience;
use crate::compare;
use crate::follow::Follower;
use crate::options::Event;
use crate::progress::state::Phase;
use crate::refresh::offset_in;
use crate::target::destination::{Import, home};
use crate::target::{checkpoint, spot_check};
use flotilla_client::blocking::{Error, Result};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The shortest round, so that a key that changes all the time is not read all the time.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long the source must be without writes before the cut-over.
const QUIET_TIME: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// The same while no other region confirms them, and each holds up the import in vain.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(10);

/// Advances the checkpoint, and returns when to do so again.
fn advance_checkpoint(import: &mut Import<'_>) -> Result<Instant> {
    let confirmed = match checkpoint::advance(import) {
        // Only an import that has something to write gives up on its target.
        Err(Error::Unavailable(_)) => false,
        confirmed => confirmed?,
    };
    if import.state.checkpoint.as_ref().is_none_or(|it| it.phase == Phase::Copied) {
        import.dir.remove_snapshots()?;
    }
    Ok(Instant::now() + if confirmed { CHECKPOINT_INTERVAL } else { UNCONFIRMED_INTERVAL })
}

/// A shard whose keys cannot be read.
#[derive(Clone, Copy)]
struct Outage {
    since: Instant,
    tried_at: Instant,
}

pub(crate) struct Followers<'r> {
    /// One for each shard.
    all: Vec<Follower<'r>>,
    outages: Vec<Option<Outage>>,
    watched_at: Instant,
    unavailable_since: Option<Instant>,
}

impl<'r> Followers<'r> {
    pub(crate) fn new(all: Vec<Follower<'r>>) -> Followers<'r> {
        let outages = vec![None; all.len()];
        Followers { all, outages, watched_at: Instant::now(), unavailable_since: None }
    }

    /// Checks the shards, because the stream of a stale or replaced one is merely silent.
    fn watch(&mut self, import: &mut Import<'_>) -> Result<()> {
        let mut unavailable = None;
        for (follower, client) in self.all.iter().zip(&mut import.workers[0].sources) {
            match client.attempt("0", |source| import.layout.check(source)) {
                Err(error @ Error::Unavailable(_)) => unavailable = Some(error),
                info => {
                    let stops = info?.field("shutdown_in_milliseconds").is_some();
                    follower.receiver.source_stops.store(stops, Ordering::Relaxed);
                }
            }
        }
        self.watched_at = Instant::now();
        match (unavailable, self.unavailable_since) {
            (None, _) => self.unavailable_since = None,
            (Some(error), None) => {
                import.note(&format!("waiting for the source: {error}"));
                self.unavailable_since = Some(Instant::now());
            }
            (Some(error), Some(since)) if since.elapsed() > import.options.timeout => {
                return Err(error);
            }
            (Some(_), Some(_)) => {}
        }
        Ok(())
    }

    /// A round of one shard among several. If that shard is unavailable, the round is repeated
    /// later, so that the others go on.
    fn round_or_skip(&mut self, import: &mut Import<'_>, shard: usize) -> Result<()> {
        let (follower, outage) = (&mut self.all[shard], &mut self.outages[shard]);
        if outage.is_some_and(|outage| outage.tried_at.elapsed() < WATCH_INTERVAL) {
            return Ok(());
        }
        let (position, writes) = (follower.position.clone(), import.state.report.writes_followed);
        import.workers.iter_mut().for_each(|one| one.sources[shard].patience = Patience::GivesUp);
        let (outcome, mut gave_up) = (follower.round(import), false);
        for worker in &mut import.workers {
            let patience = std::mem::replace(&mut worker.sources[shard].patience, Patience::Waits);
            gave_up |= patience == Patience::GaveUp;
        }
        let since = outage.take().map_or_else(Instant::now, |outage| outage.since);
        match outcome {
            Err(Error::Unavailable(_)) if gave_up && since.elapsed() <= import.options.timeout => {
                follower.rewind(position);
                import.state.report.writes_followed = writes;
                *outage = Some(Outage { since, tried_at: Instant::now() });
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn round(&mut self, import: &mut Import<'_>) -> Result<()> {
        match &mut self.all[..] {
            [only] => only.round(import)?,
            _ => import.shards().try_for_each(|shard| self.round_or_skip(import, shard))?,
        }
        let positions: Vec<_> = self.all.iter().map(|one| one.position.clone()).collect();
        if import.is_save_due() && import.state.streams() != positions {
            import.state.set_streams(positions);
            import.save()?;
            let kept = import.state.checkpoint.as_ref().map(|it| it.streams.clone());
            for (one, from) in self.all.iter().zip(kept.unwrap_or_else(|| import.state.streams())) {
                one.receiver.journal.trim(from.offset)?;
            }
        }
        if self.watched_at.elapsed() >= WATCH_INTERVAL { self.watch(import) } else { Ok(()) }
    }

    /// One round, and a pause if it was short.
    fn paced_round(&mut self, import: &mut Import<'_>) -> Result<()> {
        let started = Instant::now();
        self.round(import)?;
        let behind = self.all.iter().map(|one| one.receiver.journal.end() - one.position.offset);
        let detail = &match self.unavailable_since {
            None => format!("{} bytes behind", behind.sum::<u64>()),
            Some(_) => "waiting for the source".to_owned(),
        };
        let (phase, unit, done) = ("following", "writes", import.state.report.writes_followed);
        (import.observer)(Event::Progress { phase, unit, done, total: None, detail });
        std::thread::sleep(ROUND_INTERVAL.saturating_sub(started.elapsed()));
        Ok(())
    }

    /// Applies everything that the shards have executed until now, and returns those offsets.
    fn catch_up(&mut self, import: &mut Import<'_>) -> Result<Vec<u64>> {
        let mut offsets = Vec::new();
        for shard in import.shards() {
            offsets.push(import.at_source((shard, 0), |source| {
                let info = source.call(&[b"INFO", b"replication"])?;
                offset_in(source, &info)
            })?);
        }
        while self.all.iter().zip(&offsets).any(|(one, offset)| one.position.offset < *offset) {
            self.paced_round(import)?;
        }
        Ok(offsets)
    }

    /// A replica calls a stalled link up for a minute. Only the master's next ping shows that no
    /// write is held up in it.
    fn wait_for_masters(&mut self, import: &mut Import<'_>, offsets: &[u64]) -> Result<()> {
        let (started, infos) = (Instant::now(), import.check_source()?);
        for shard in import.shards().filter(|shard| infos[*shard].is("role", "slave")) {
            while self.all[shard].position.offset <= offsets[shard] {
                if started.elapsed() > import.options.timeout {
                    return Err(Error::Unavailable(format!(
                        "the source {} is a replica that hears nothing from its master, so it may \
                         be stale: repair its link, and run the command again",
                        import.layout.shards[shard].endpoint
                    )));
                }
                self.paced_round(import)?;
            }
        }
        Ok(())
    }

    fn check_quiet(&self, since: &[u64]) -> Result<()> {
        match self.all.iter().zip(since).any(|(one, offset)| one.last_write > *offset) {
            true => Err(Error::StillWritten("the source is still being written to".to_owned())),
            false => Ok(()),
        }
    }

    /// Ends the following if clients have stopped writing to the source, and stay so until the
    /// comparison is done.
    fn cut_over(&mut self, import: &mut Import<'_>) -> Result<()> {
        let stopped_at = self.catch_up(import)?;
        std::thread::sleep(QUIET_TIME);
        self.wait_for_masters(import, &stopped_at)?;
        self.catch_up(import)?;
        self.check_quiet(&stopped_at)?;
        let comparison = import.options.compare.then(|| {
            compare::with_server(import, |import| {
                self.round(import).and_then(|()| self.check_quiet(&stopped_at))
            })
        });
        let comparison = comparison.transpose()?;
        let lacking = spot_check::renew(import)?;
        import.mark_source()?;
        self.catch_up(import)?;
        self.check_quiet(&stopped_at)?;
        import.workers[0].sources.iter_mut().try_for_each(|source| source.check_history())?;
        home::check(import)?;
        if let Some(lacking) = lacking.filter(|_| comparison.is_none()) {
            return Err(lacking);
        }
        import.state.report.comparison = comparison;
        Ok(())
    }

    /// Follows until a cut-over succeeds.
    pub(crate) fn run(&mut self, import: &mut Import<'_>) -> Result<()> {
        let mut checkpoint_at = advance_checkpoint(import)?;
        import.note(&format!(
            "following the source; stop its writers, then run: flotilla import --cutover --dir {:?}",
            import.dir.0
        ));
        loop {
            self.paced_round(import)?;
            if Instant::now() >= checkpoint_at {
                checkpoint_at = advance_checkpoint(import)?;
            }
            if !import.dir.is_cutover_requested() {
                continue;
            }
            match self.cut_over(import) {
                Err(Error::StillWritten(why)) => import.note(&format!("no cut-over: {why}")),
                outcome => return outcome,
            }
            import.dir.withdraw_cutover()?;
        }
    }
}
