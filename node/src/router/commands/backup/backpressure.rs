//! Holds back the copy of a split while the store is behind. All groups of a node share one write
//! throttle, so a copy that drove its rate down would leave none of it to clients. For the same
//! reason a copy stops while a disk is close to its reserve, and not only below it.

use crate::router::RoutingTable;
use flotilla_engine::rocks::Engine;
use flotilla_engine::throttle::Writes;
use flotilla_group::messages::backup::{Call, Step};
use flotilla_group::messages::split::SplitStep;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// At this pressure the throttle still passes three write buffers a second.
const PRESSURE_MAX: f64 = 0.2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long one request waits, before the command has to send it again.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Whether a request loads a child that still lacks rows. Later batches only repeat the writes of
/// clients, and a pause may depend on them.
pub(super) fn may_wait(call: &Call) -> bool {
    matches!(
        call,
        Call::Step { step: Step::Split(SplitStep::Load { checkpoint, .. }), .. }
            if checkpoint.next_row.is_some()
    )
}

impl RoutingTable {
    /// Refuses such a request if a node of the child is short of space. A refill goes on, because
    /// its slots serve nothing without it.
    pub(super) fn copy_lacks_space(&self, call: &Call) -> Option<String> {
        let Call::Step { group, .. } = call else { return None };
        let (map, disks) = (self.map()?, self.disks());
        let child = map.group(*group)?;
        map.namespace(child.namespace).filter(|it| it.is_staging())?;
        let is_scarce = |node: &&String| match **node == self.node {
            true => disks.own.is_scarce,
            false => disks.others.get(*node).is_some_and(|it| it.is_scarce && !it.is_silent),
        };
        let node = child.replicas.iter().map(|it| &it.node).find(is_scarce)?;
        Some(format!(
            "the disk of node `{node}` is close to its reserve, and the rest is left to clients: \
             free space there first"
        ))
    }
}

/// Waits until the pressure is low. Returns false if it stays high.
pub(super) async fn await_low_pressure(engine: Arc<Engine>) -> io::Result<bool> {
    let began = Instant::now();
    while began.elapsed() < WAIT_MAX {
        let engine = Arc::clone(&engine);
        if engine.throttle().wait(Writes::Led, Instant::now()).is_none()
            || super::blocking(move || Ok(engine.pressure())).await? < PRESSURE_MAX
        {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_engine::tuning::EngineConfig;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_copy_waits_while_the_store_throttles_writes_and_goes_on_once_it_has_caught_up() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
        assert!(await_low_pressure(engine.clone()).await.unwrap());
        let pause = |it: bool| engine.set_options(&[("disable_auto_compactions", it.to_string())]);
        pause(true).unwrap();
        engine.set_disk_scarce(true).unwrap();
        while engine.pressure() < PRESSURE_MAX {
            engine.write(|batch| batch.put_cf(engine.data(), b"row", b"value")).unwrap();
            engine.flush().unwrap();
        }
        engine.throttle().set(engine.pressure(), Instant::now());
        let mut waiting = std::pin::pin!(await_low_pressure(engine.clone()));
        assert!(tokio::time::timeout(4 * POLL_INTERVAL, &mut waiting).await.is_err());
        pause(false).unwrap();
        assert!(waiting.await.unwrap());
    }
}
