//! Waits for a condition by checking it repeatedly.

use std::time::{Duration, Instant};

/// The result of one check of a condition.
pub enum Polled<T> {
    /// The condition holds.
    Ready(T),
    /// It does not hold yet. The wait fails with this reason if the deadline has passed.
    Pending(anyhow::Error),
}

/// Repeats `check` until it is ready, fails, or is still pending at the deadline, if there is one.
/// It runs at least once, and is never cancelled.
pub async fn poll_until<T>(
    deadline: impl Into<Option<Instant>>,
    interval: Duration,
    mut check: impl AsyncFnMut() -> anyhow::Result<Polled<T>>,
) -> anyhow::Result<T> {
    let deadline = deadline.into();
    loop {
        let reason = match check().await? {
            Polled::Ready(value) => return Ok(value),
            Polled::Pending(reason) => reason,
        };
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(reason);
        }
        tokio::time::sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[tokio::test]
    async fn a_wait_ends_with_the_value_or_the_first_failure() {
        let pending = || Ok(Polled::Pending(anyhow!("not yet")));
        let mut results =
            [pending(), Err(anyhow!("failed")), pending(), Ok(Polled::Ready(7))].into_iter();
        let failed = poll_until(None, Duration::ZERO, async || results.next().unwrap()).await;
        assert_eq!(failed.unwrap_err().to_string(), "failed");
        let ready = poll_until(None, Duration::ZERO, async || results.next().unwrap()).await;
        assert_eq!(ready.unwrap(), 7);
    }

    #[tokio::test]
    async fn the_deadline_returns_the_last_reason() {
        for timeout in [Duration::ZERO, Duration::from_millis(20)] {
            let mut checks = 0;
            let check = async || {
                checks += 1;
                Ok(Polled::<()>::Pending(anyhow!("check {checks}")))
            };
            let waited = poll_until(Instant::now() + timeout, timeout / 4, check).await;
            assert_eq!(waited.unwrap_err().to_string(), format!("check {checks}"));
        }
    }
}
