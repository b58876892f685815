//! Drills with a member that is present but useless. An automatic home, a manual home and a
//! namespace without a home run side by side.
//!
//! They are `default`, whose home is east with `--wait-regions 1`, `manual` and `homeless`. The
//! additional checks:
//! * `acked_survives`: in `default`, no acknowledged write is lost and no counter goes back, also
//!   after a restore. In `homeless`, a key whose TTL east renewed during the damage survives in
//!   every region.
//! * `status_is_true`: if any PD says that a failover could happen now, another region accepts
//!   writes within 25 s of east's loss.
//! * `serves`: while the damage is the only fault, a wait for a write to `default` takes at most
//!   25 s. While east can commit, `manual` pauses for at most 8 s (18 s after it was down), until
//!   east is restored or a command moves homes.

mod inject;
mod plan;

use super::check::ACKED_SURVIVES;
use super::names::{AUTOMATIC, EAST, HOMELESS, MANUAL};
use super::step::Damage;
use super::{Drill, SERVES, eventually, retry};
use crate::checkers::status_is_true;
use crate::resp::Value;
use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;
use std::time::Duration;
use tokio::time::sleep;

/// How long writes may stop while a majority of the voters is fit.
const OUTAGE_MAX: Duration = Duration::from_secs(25);
/// Long enough for a takeover that status has ruled out to start nevertheless.
const TAKEOVER_TIME: Duration = Duration::from_secs(7);
/// A home that has restarted waits up to 10 s for a peer that does not answer.
const RESTART_TIME: Duration = Duration::from_secs(10);
/// Allows for a round of elections on a busy machine.
const MANUAL_PAUSE_MAX: Duration = Duration::from_secs(8);
const WATCH_PERIOD: Duration = Duration::from_millis(100);
/// A key in `HOMELESS` whose first TTL ends during the damage.
const SESSION: &str = "session";

/// What each PD in `status --json` says about the automatic namespace.
pub(super) fn failover_views(status: &Json) -> impl Iterator<Item = &Json> {
    let clusters = status["failover"].as_object().into_iter().flat_map(|it| it.values());
    let views = clusters.filter_map(|it| it["namespaces"].as_array()).flatten();
    views.filter(|it| it["namespace"] == AUTOMATIC)
}

impl Drill<'_> {
    /// Injects the damage. In a case of `--damage`, east creates a key with a TTL before that, and
    /// renews it afterwards.
    pub(super) async fn damage(&self, damage: Damage) -> Result<()> {
        if !self.plan.has_damage() {
            return self.inject(damage).await;
        }
        self.send(EAST, HOMELESS, &[["SET", SESSION, "alice", "EX", "8"]]).await?;
        eventually(async || self.has_session().await).await?;
        self.inject(damage).await?;
        if !damage.stops(EAST) {
            let replies = self.send(EAST, HOMELESS, &[["EXPIRE", SESSION, "3600"]]).await?;
            ensure!(replies == [Value::Int(1)], "`{SESSION}` expired before it was renewed");
            self.history.borrow_mut().renewed = true;
        }
        Ok(())
    }

    async fn has_session(&self) -> Result<()> {
        for region in self.plan.regions {
            let missing = self.missing(region, HOMELESS, vec![SESSION.to_owned()]).await?;
            ensure!(missing.is_empty(), "`{HOMELESS}` of {region} lacks `{SESSION}`");
        }
        Ok(())
    }

    pub(super) async fn check_renewal(&self) {
        let renewed = self.history.borrow().renewed;
        if renewed {
            self.check(ACKED_SURVIVES, self.has_session().await.context("a renewed key expired"));
        }
    }

    /// Waits until any region acknowledges a new write to the automatic namespace.
    pub(super) async fn await_writes(&self) -> Result<()> {
        let from = self.now();
        let writer = || {
            let history = self.history.borrow();
            let write = history.writes.iter().rfind(|it| it.namespace == AUTOMATIC);
            write.filter(|it| it.sent >= from).map(|it| it.region)
        };
        let none = || format!("no region accepted a write in `{AUTOMATIC}` for {OUTAGE_MAX:?}");
        let found = retry(OUTAGE_MAX, async || writer().ok_or_else(none)).await;
        let (region, pause) = (found.map_err(anyhow::Error::msg)?, self.now() - from);
        self.log(format!("{region} accepts writes in `{AUTOMATIC}` after {pause:.1?}"));
        Ok(())
    }

    /// Takes east away. If any PD has just said that a failover could happen, one must.
    pub(super) async fn test_failover(&self, freeze: bool) -> Result<()> {
        let status = self.status().await?;
        let is_possible =
            failover_views(&status).any(|it| it["home"] == EAST && it["obstacle"].is_null());
        self.log(format!("status: a failover could happen now: {is_possible}"));
        if freeze {
            self.freeze(EAST)?;
        } else {
            self.kill(EAST, None).await?;
        }
        if is_possible {
            let result = self.await_writes().await;
            self.check(status_is_true::INVARIANT, result.context("status promised a failover"));
        } else {
            sleep(TAKEOVER_TIME).await;
        }
        Ok(())
    }

    /// Checks, until the future is dropped, that the manual home writes whenever east runs.
    pub(super) async fn watch_manual_home(&self) {
        let mut fit_since = self.now();
        loop {
            sleep(WATCH_PERIOD).await;
            let history = self.history.borrow();
            let went_back = history.destroyed.iter().any(|it| it.region == EAST);
            if !self.can_commit(EAST) || went_back || history.moved_by_operator {
                fit_since = self.now() + RESTART_TIME;
            }
            let last = history.writes.iter().rfind(|it| it.namespace == MANUAL);
            let since = last.map_or(fit_since, |it| it.at.max(fit_since));
            if self.now() > since + MANUAL_PAUSE_MAX {
                let what = format!("east runs, but `{MANUAL}` accepted no write from {since:.1?}");
                self.violated(SERVES, format!("{what} for {MANUAL_PAUSE_MAX:?}"));
                fit_since = self.now();
            }
        }
    }
}
