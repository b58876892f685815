//! Checks what a backup, archive or export states against the clients' history. No I/O.
//!
//! An output must have every surviving write from before the time that it states, and no abandoned
//! one. An export's `complete_until` must hold even with a warning.
//!
//! A backup or export of east may have abandoned writes if it began less than 3 s after the
//! takeover, because a home with a lease cannot know their fate. A restore from an archive has no
//! such exemption. An output may lack the other region's writes of the last 3 s, or 13 s for a
//! standby.

use super::DEFAULT;
use crate::scenario::drill::check::{History, Write};
use crate::scenario::drill::names::{EAST, Name};
use anyhow::{Result, bail};
use std::collections::BTreeSet;
use std::time::Duration;

/// How far a group's clock may be ahead of the drill's.
const SKEW_MAX: Duration = Duration::from_millis(100);
/// The age of the status from which a tool learns the condition of its source.
const STATUS_AGE_MAX: Duration = Duration::from_secs(3);
/// The lag from which a standby counts as stale.
const LAG_MAX: Duration = Duration::from_secs(10);

/// What a tool has stated about its output.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    pub region: Name,
    /// When the tool was started.
    pub began: Duration,
    pub complete_until: Duration,
    pub warned: bool,
}

/// From when every tool can know that east has lost the home.
pub(super) fn known_from(history: &History) -> Duration {
    history.first_after_loss(DEFAULT).map_or(Duration::MAX, |it| it.at + STATUS_AGE_MAX)
}

/// What has become of the clients' writes.
#[derive(Debug)]
pub(super) struct Aftermath {
    pub history: History,
    /// The keys of the acknowledged writes that the failover has undone.
    pub abandoned: BTreeSet<String>,
    /// When east was started or reconnected. It is no standby before that.
    pub returned: Duration,
}

impl Aftermath {
    /// Checks the keys of an output.
    pub fn check(&self, claim: Claim, keys: &BTreeSet<String>) -> Result<()> {
        let is_due = |write: &Write| {
            let delay = if write.region == claim.region {
                SKEW_MAX
            } else if claim.region == EAST && claim.complete_until < self.returned {
                STATUS_AGE_MAX
            } else {
                STATUS_AGE_MAX + LAG_MAX
            };
            write.at + delay < claim.complete_until
        };
        // A home that holds its lease cannot know which of its writes will be abandoned.
        let is_excused =
            claim.warned || (claim.region == EAST && claim.began < known_from(&self.history));
        for write in &self.history.writes {
            match (self.abandoned.contains(&write.key), keys.contains(&write.key)) {
                (true, true) if !is_excused => bail!("it has the abandoned {write:?}"),
                (false, false) if is_due(write) => bail!("it lacks {write:?}"),
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::drill::check::Loss;
    use crate::scenario::drill::names::WEST;

    #[test]
    fn an_output_has_the_surviving_writes_before_its_time_and_no_abandoned_one() {
        let time = Duration::from_secs;
        let keys = |names: &str| BTreeSet::from_iter(names.split(' ').map(str::to_owned));
        let writes = [(EAST, "old", 5), (EAST, "cut", 11), (WEST, "new", 15)];
        let writes = writes.map(|(region, key, second)| {
            let (key, at) = (key.to_owned(), time(second));
            Write {
                region,
                namespace: DEFAULT,
                tag: "a",
                key,
                counter: 0,
                sent: at,
                at,
                confirmed: false,
            }
        });
        let losses = vec![Loss { from: time(10), until: time(26) }];
        let history = History { writes: writes.to_vec(), losses, ..History::default() };
        let aftermath = Aftermath { history, abandoned: keys("cut"), returned: time(22) };
        for (region, began, until, warned, has, passes) in [
            (EAST, 12, 12, false, "old cut", true),
            (EAST, 12, 12, false, "cut", false),
            (EAST, 20, 13, true, "old cut", true),
            (EAST, 20, 20, true, "old cut", false),
            (EAST, 40, 12, false, "old cut", false),
            (EAST, 27, 27, false, "old", true),
            (EAST, 40, 40, false, "old", false),
            (WEST, 16, 16, false, "old", false),
            (WEST, 16, 16, false, "old new", true),
            (WEST, 16, 16, false, "old cut new", false),
        ] {
            let claim = Claim { region, began: time(began), complete_until: time(until), warned };
            assert_eq!(aftermath.check(claim, &keys(has)).is_ok(), passes, "{claim:?} {has}");
        }
    }
}
