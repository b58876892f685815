//! Slowly reads all rows and log entries, so that damage in data that no client reads is found
//! while the other replicas are still intact. The stores record what the reads find.
//!
//! The rate follows the size of the stores, so that a pass ends within [`PASS_PERIOD`]. A long pass
//! saves its position in `scrub.json`, and resumes there after a restart. That file is only a hint:
//! if it is missing, damaged or of another version, the pass starts over.
//!
//! The disk spends at most half of its time on a scrub. A pass that has read more than its estimate
//! keeps doubling its rate, so that it overtakes the writer of a queue. The next pass follows a
//! resumed one without a pause.

use super::{Integrity, state};
use crate::router::RoutingTable;
use flotilla_base::log_repeated;
use flotilla_base::{checked_json, files};
use flotilla_raft::log::Log;
use flotilla_topology::ids::GroupId;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const PASS_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// The limits of a step: 1 to 256 MiB a second.
const STEP_BYTES_MIN: u64 = 256 << 10;
const STEP_BYTES_MAX: u64 = 64 << 20;
/// Steps count uncompressed bytes. Data that compresses better than this takes longer.
const COMPRESSION_RATIO: u64 = 4;
/// What a step counts for a row besides its bytes.
const ROW_COST_BYTES: u64 = 64;
/// Replicas start and catch up first.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(3);
const PASS_PAUSE: Duration = Duration::from_secs(600);
/// A pass saves its position and measures the stores again after this many full steps, whenever
/// their number has doubled, and at least every [`SAVE_INTERVAL`]. So it also advances on a node
/// that keeps restarting.
const FIRST_SAVE_STEPS: u64 = 8;
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// A pass that has read more than its estimate doubles its rate for each further eighth of that,
/// or for this many bytes if they are more.
const OVERRUN_BYTES_MIN: u64 = 64 << 20;

const FILE: &str = "scrub.json";
const VERSION: u32 = 1;
/// Only this much of a row key is saved. A prefix sorts before its key, so no row is skipped.
const SAVED_KEY_BYTES_MAX: usize = 256;

/// Where a pass continues. It reads the rows first, and then the logs in the order of their groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Position {
    Rows { from: Vec<u8> },
    Log { group: GroupId, from: u64 },
}

#[derive(Serialize, Deserialize)]
struct Saved {
    version: u32,
    position: Position,
}

impl Position {
    const START: Position = Position::Rows { from: Vec::new() };

    fn load(dir: &Path) -> Position {
        let saved = std::fs::read(dir.join(FILE)).ok();
        let saved = saved.and_then(|bytes| state::parse::<Saved>(&bytes).ok());
        saved.filter(|saved| saved.version == VERSION).map_or(Position::START, |it| it.position)
    }

    fn save(mut self, dir: &Path) -> io::Result<()> {
        if let Position::Rows { from } = &mut self {
            from.truncate(SAVED_KEY_BYTES_MAX);
        }
        let json = serde_json::to_vec_pretty(&Saved { version: VERSION, position: self })?;
        files::replace(&dir.join(FILE), &checked_json::add(&json))
    }
}

/// The size of a step that reads `bytes` within [`PASS_PERIOD`].
fn step_bytes(bytes: u64) -> usize {
    let steps = (PASS_PERIOD.as_millis() / STEP_INTERVAL.as_millis()) as u64;
    bytes.div_ceil(steps).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX) as usize
}

/// The size of a step once a pass has read `read` bytes. Beyond its `estimate`, the pass may be
/// following rows that are appended faster than it reads, as in a queue or the expiry index. It
/// then speeds up until it overtakes the writer.
fn step_bytes_after(read: u64, estimate: u64) -> usize {
    let doublings = read.saturating_sub(estimate) / (estimate / 8).max(OVERRUN_BYTES_MIN);
    let doublings = doublings.min(u64::from((STEP_BYTES_MAX / STEP_BYTES_MIN).ilog2()));
    ((step_bytes(estimate) as u64) << doublings).min(STEP_BYTES_MAX) as usize
}

fn set_backlog(bytes: u64) {
    metrics::gauge!("flotilla_scrub_backlog_bytes").set(bytes as f64);
}

/// The pause after a step. A slow disk is left to others for at least half of the time.
fn pause_after(took: Duration) -> Duration {
    STEP_INTERVAL.saturating_sub(took).max(took)
}

impl Integrity {
    /// Scrubs in the background until `stop`.
    pub fn scrub(self: Arc<Self>, routes: Arc<RoutingTable>, stop: CancellationToken) {
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            sleep(FIRST_PASS_AFTER).await;
            // What a resumed pass has skipped may have been damaged while the node was down.
            if !Pass::run(&self, &routes).await {
                Pass::run(&self, &routes).await;
            }
            loop {
                sleep(PASS_PAUSE).await;
                Pass::run(&self, &routes).await;
            }
        }));
    }

    /// An estimate of the bytes that the steps of a whole pass count. Takes RocksDB's lock.
    fn scrub_bytes(&self) -> u64 {
        let property = |name| self.engine.property(name);
        let files = property("rocksdb.live-sst-files-size")
            + property("rocksdb.live-blob-file-size")
            + self.logs.disk_bytes() as u64;
        let rows = property("rocksdb.estimate-num-keys");
        (files * COMPRESSION_RATIO).saturating_add(rows.saturating_mul(ROW_COST_BYTES))
    }
}

/// One pass over the stores.
struct Pass<'a> {
    stores: &'a Arc<Integrity>,
    step_bytes: usize,
    /// The full steps of this pass since the node started, and their bytes.
    steps: u64,
    read_bytes: u64,
    saved_at: Instant,
}

impl Pass<'_> {
    /// Runs from the saved position to the end. Returns whether it started at the beginning.
    async fn run(stores: &Arc<Integrity>, routes: &RoutingTable) -> bool {
        let mut pass = Pass {
            stores,
            step_bytes: step_bytes(0),
            steps: 0,
            read_bytes: 0,
            saved_at: Instant::now(),
        };
        let position = pass.blocking(|stores| Position::load(&stores.dir)).await;
        let position = position.unwrap_or(Position::START);
        let is_whole = position == Position::START;
        pass.measure(position.clone()).await;
        let resumed_log = match position {
            Position::Rows { from } => {
                let engine = stores.engine.clone();
                let step = move |from: Vec<u8>, bytes| engine.scrub(&from, bytes);
                pass.walk(from, step, |from| Position::Rows { from }).await;
                None
            }
            Position::Log { group, from } => Some((group, from)),
        };
        let mut groups: Vec<_> = routes.groups().iter().map(|group| group.context.group).collect();
        groups.sort_unstable();
        let count = groups.len();
        for (done, group) in groups.into_iter().enumerate() {
            let from = match resumed_log {
                Some((resumed, _)) if group < resumed => continue,
                Some((resumed, from)) if group == resumed => from,
                _ => 0,
            };
            let Some(Ok(log)) = routes.group(group).map(|_| stores.logs.group(group)) else {
                continue;
            };
            set_backlog(stores.logs.disk_bytes() as u64 * (count - done) as u64 / count as u64);
            // Not beyond the present end: a busy log grows faster than it is scrubbed.
            let end = log.state().last.index;
            let step = move |from, bytes| log.scrub(from, bytes).filter(|next| *next <= end);
            pass.walk(from, step, |from| Position::Log { group, from }).await;
        }
        pass.store(|dir| match std::fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
        .await;
        set_backlog(0);
        is_whole
    }

    /// Runs `step` from one position to the next, until it returns none.
    async fn walk<P: Clone + Send + 'static>(
        &mut self,
        first: P,
        step: impl Fn(P, usize) -> Option<P> + Clone + Send + 'static,
        position: impl Fn(P) -> Position,
    ) {
        let mut next = Some(first);
        while let Some(from) = next {
            let (step, bytes, began) = (step.clone(), self.step_bytes, Instant::now());
            next = self.blocking(move |_| step(from, bytes)).await.flatten();
            let pause = pause_after(began.elapsed());
            if let Some(reached) = next.clone().map(&position) {
                self.advance(reached).await;
            }
            sleep(pause).await;
        }
    }

    /// Records a full step that has ended at `position`.
    async fn advance(&mut self, position: Position) {
        self.steps += 1;
        self.read_bytes += self.step_bytes as u64;
        let has_doubled = self.steps >= FIRST_SAVE_STEPS && self.steps.is_power_of_two();
        if has_doubled || self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.measure(position.clone()).await;
            self.store(move |dir| position.save(dir)).await;
            self.saved_at = Instant::now();
        }
    }

    /// Sets the rate and, while rows are left, the backlog.
    async fn measure(&mut self, position: Position) {
        let estimate = self.blocking(move |stores| {
            if let Position::Rows { from } = position {
                set_backlog(stores.engine.bytes_from(&from) + stores.logs.disk_bytes() as u64);
            }
            stores.scrub_bytes()
        });
        let estimate = estimate.await.unwrap_or(0);
        self.step_bytes = step_bytes_after(self.read_bytes, estimate);
    }

    /// Changes the file. A failure only makes a restart repeat or postpone some reads.
    async fn store(&self, change: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) {
        if let Some(Err(error)) = self.blocking(|stores| change(&stores.dir)).await {
            log_repeated!(warn, %error, file = FILE, "cannot save the position of the scrub");
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Integrity) -> T + Send + 'static,
    ) -> Option<T> {
        let stores = self.stores.clone();
        spawn_blocking(move || work(&stores)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_ends_within_its_period_up_to_the_highest_rate() {
        for bytes in [1, 1 << 30, 2 << 40, 100 << 40] {
            let steps = u64::div_ceil(bytes, step_bytes(bytes) as u64);
            assert!(STEP_INTERVAL * steps as u32 <= PASS_PERIOD, "{bytes} bytes");
        }
        assert_eq!([0, u64::MAX].map(step_bytes), [256 << 10, 64 << 20]);
        let pause_ms = |ms| pause_after(Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 50, 400].map(pause_ms), [250, 200, 400]);
    }

    #[test]
    fn a_pass_overtakes_a_queue_that_is_written_faster_than_its_first_rate() {
        const STORE: u64 = 1 << 30;
        const QUEUE: u64 = 100 << 20;
        const APPENDED_PER_STEP: u64 = 5 << 20;
        assert_eq!(step_bytes_after(STORE, STORE), step_bytes(STORE));
        let (mut read, mut ahead) = (0, QUEUE);
        while ahead > 0 {
            let step = step_bytes_after(read, STORE) as u64;
            read += step;
            ahead = (ahead + APPENDED_PER_STEP).min(QUEUE).saturating_sub(step);
            assert!(read < 3 * STORE, "the pass still follows the writer");
        }
        assert_eq!(step_bytes_after(u64::MAX, STORE), 64 << 20);
    }

    #[test]
    fn a_saved_position_is_resumed_and_a_long_key_from_its_prefix() {
        let dir = tempfile::tempdir().unwrap();
        let reloaded = |position: Position| {
            position.save(dir.path()).unwrap();
            Position::load(dir.path())
        };
        let (log, rows) =
            (Position::Log { group: GroupId(3), from: 9 }, |from| Position::Rows { from });
        assert_eq!(reloaded(log.clone()), log);
        assert_eq!(reloaded(rows(vec![0, 255])), rows(vec![0, 255]));
        assert_eq!(reloaded(rows(vec![7; 60_000])), rows(vec![7; SAVED_KEY_BYTES_MAX]));
    }

    #[test]
    fn only_an_intact_file_of_this_version_is_used() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Position::load(dir.path()), Position::START);
        let load = |bytes: &[u8]| {
            std::fs::write(dir.path().join(FILE), bytes).unwrap();
            Position::load(dir.path())
        };
        let file = |version: u32, position: &str| {
            let json = format!("{{\n  \"version\": {version},\n  \"position\": {position}\n}}");
            checked_json::add(json.as_bytes())
        };
        let (rows, log) = (r#"{"rows": {"from": [1, 2]}}"#, r#"{"log": {"group": 3, "from": 9}}"#);
        assert_eq!(load(&file(1, rows)), Position::Rows { from: vec![1, 2] });
        assert_eq!(load(&file(1, log)), Position::Log { group: GroupId(3), from: 9 });
        assert_eq!(load(&file(2, log)), Position::START);
        let intact = file(1, log);
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            assert_eq!([load(&flipped), load(&intact[..at])], [Position::START, Position::START]);
        }
    }
}
