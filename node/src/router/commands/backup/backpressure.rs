//! Holds back the copy of a split while the store is behind. All groups of a node share one write
//! throttle, so a copy that drove its rate down would leave none of it to clients.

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
