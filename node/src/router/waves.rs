//! Clients' writes leave a node in waves: group commit over all groups, begun where the writes come in.
//!
//! Most of what a small write costs is the same for one and for fifty: an entry, messages to other nodes and their
//! answers, a sync on each disk, and the threads that wake for these. Writes that leave as they come share little of
//! that, and a node that is half loaded is all busy. So what comes while a wave is under way waits for its end, and
//! leaves together: it shares each of those steps at every node.
//!
//! Nobody waits at an idle node, none for longer than `wave_wait_ms`, and none once so much waits that more would gain
//! nothing. Waves decide when a run of commands begins, and nothing about order or outcome.

use crate::threads::Workers;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Turns of the runtime for which a wave gathers writes, at most: those who were just answered come again.
const TURNS_MAX: usize = 3;
/// So many bytes of commands are a wave, whatever is under way.
const FULL_BYTES: usize = 64 << 10;

/// See the module.
pub struct Waves {
    shared: Arc<Shared>,
    workers: Workers,
    wait_max: Duration,
}

#[derive(Default)]
struct Shared {
    next: Mutex<Next>,
    /// A wave has ended, or the next one is full.
    changed: Notify,
}

#[derive(Default)]
struct Next {
    /// One for each connection at most.
    waiting: Vec<oneshot::Sender<Arc<Wave>>>,
    bytes: usize,
    /// Whether a task is there to start it.
    driven: bool,
}

/// Under way for as long as somebody holds it.
pub struct Wave(Arc<Shared>);

impl Drop for Wave {
    fn drop(&mut self) {
        self.0.changed.notify_one();
    }
}

impl Waves {
    /// A wave holds up the next one for `wait_max` at most, since its groups may have no leader. With zero there are none.
    pub fn new(workers: Workers, wait_max: Duration) -> Waves {
        Waves { shared: Arc::default(), workers, wait_max }
    }

    /// Waits until commands of so many bytes may leave. Their wave, if there is one, is to be held until they are answered.
    pub async fn join(&self, bytes: usize) -> Option<Arc<Wave>> {
        if self.wait_max.is_zero() {
            return None;
        }
        let (tell, told) = oneshot::channel();
        let (driven, full) = {
            let mut next = self.shared.next.lock();
            next.waiting.push(tell);
            next.bytes += bytes;
            (std::mem::replace(&mut next.driven, true), next.bytes >= FULL_BYTES)
        };
        if !driven {
            self.workers.spawn(drive(self.shared.clone(), self.wait_max));
        } else if full {
            self.shared.changed.notify_one();
        }
        told.await.ok()
    }
}

/// Starts one wave after the other, while somebody waits.
async fn drive(shared: Arc<Shared>, wait_max: Duration) {
    loop {
        gather(&shared).await;
        let waiting = {
            let mut next = shared.next.lock();
            (next.bytes, next.driven) = (0, !next.waiting.is_empty());
            std::mem::take(&mut next.waiting)
        };
        if waiting.is_empty() {
            return;
        }
        let wave = Arc::new(Wave(shared.clone()));
        let under_way = Arc::downgrade(&wave);
        for tell in waiting {
            let _ = tell.send(wave.clone()); // its client is gone
        }
        drop(wave);
        let due = async {
            while under_way.strong_count() > 0 && shared.next.lock().bytes < FULL_BYTES {
                shared.changed.notified().await;
            }
        };
        let _ = tokio::time::timeout(wait_max, due).await;
    }
}

/// Lets connections read their sockets, for as long as that brings more writes.
async fn gather(shared: &Shared) {
    let mut before = shared.next.lock().bytes;
    for _ in 0..TURNS_MAX {
        tokio::task::yield_now().await;
        let bytes = shared.next.lock().bytes;
        if bytes == before || bytes >= FULL_BYTES {
            return;
        }
        before = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join;
    use tokio::time::timeout;

    const NEVER: Duration = Duration::from_secs(3600);
    const PATIENCE: Duration = Duration::from_secs(30);
    const A_WHILE: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn who_comes_during_a_wave_leaves_with_the_next_one() {
        let waves = Waves::new(Workers::current(), NEVER);
        let first = timeout(PATIENCE, waves.join(1)).await.expect("the node is idle");
        assert!(
            timeout(A_WHILE, waves.join(1)).await.is_err(),
            "this one goes, and holds up nobody"
        );
        let mut later = std::pin::pin!(join(waves.join(1), waves.join(1)));
        assert!(timeout(A_WHILE, &mut later).await.is_err());
        drop(first);
        let (one, other) = timeout(PATIENCE, later).await.unwrap();
        assert!(Arc::ptr_eq(&one.unwrap(), &other.unwrap()));
        timeout(PATIENCE, waves.join(1)).await.expect("it is idle again");
    }

    #[tokio::test]
    async fn a_wave_that_never_ends_holds_up_little_and_not_for_long() {
        for (wait_max, bytes) in [(NEVER, FULL_BYTES), (A_WHILE, 1), (Duration::ZERO, 1)] {
            let waves = Waves::new(Workers::current(), wait_max);
            let _endless = waves.join(1).await;
            let next = timeout(PATIENCE, waves.join(bytes)).await.unwrap();
            assert_eq!(next.is_none(), wait_max.is_zero());
        }
    }
}
