//! Pauses the clients of one cluster, for scenarios in which it must get no requests for a while.

use std::sync::Arc;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// Clients pass it for each exchange. Clones are the same gate.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    lock: Arc<RwLock<()>>,
}

/// Held by a client while its operation is in flight.
pub type Pass = OwnedRwLockReadGuard<()>;

/// While this is held, no operation is in flight and none can start.
pub type Shut = OwnedRwLockWriteGuard<()>;

impl Gate {
    /// Waits while it is shut.
    pub async fn pass(&self) -> Pass {
        Arc::clone(&self.lock).read_owned().await
    }

    /// Blocks new operations, and waits for those in flight.
    pub async fn shut(&self) -> Shut {
        Arc::clone(&self.lock).write_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn nobody_is_inside_while_it_is_shut() {
        let gate = Gate::default();
        let (one, other) = (gate.pass().await, gate.pass().await);
        let shutting = tokio::spawn({
            let gate = gate.clone();
            async move { gate.shut().await }
        });
        drop(one);
        tokio::task::yield_now().await;
        assert!(!shutting.is_finished(), "one is still inside");
        drop(other);
        let shut = shutting.await.unwrap();
        let early = tokio::time::timeout(Duration::from_millis(20), gate.pass()).await;
        assert!(early.is_err(), "it is shut");
        drop(shut);
        gate.pass().await;
    }
}
