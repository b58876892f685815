//! The wait for a peer whose format level is too low for a batch or a full sync.

use flotilla_topology::policy::FormatLevel;

/// The last known format level of a peer, and what waits for it to change.
#[derive(Debug, Default)]
pub(super) struct UpgradeWait {
    level: Option<FormatLevel>,
    /// Why the next batch cannot be sent at that level. No stream is opened meanwhile, so the peer
    /// is detached like an unreachable one.
    pub(super) blocked_by: Option<String>,
}

impl UpgradeWait {
    /// Takes the level that a link reports, and returns whether that ends the wait. A link that has
    /// just reconnected knows no level yet, which is no news.
    pub(super) fn follow(&mut self, level: Option<FormatLevel>) -> bool {
        let has_changed = level.is_some() && level != self.level;
        if has_changed {
            *self = UpgradeWait { level, blocked_by: None };
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_level_ends_the_wait() {
        let (mut wait, old) = (UpgradeWait::default(), Some(FormatLevel::FOUR));
        wait.follow(old);
        wait.blocked_by = Some("it needs level 5".to_owned());
        assert!(!wait.follow(None) && !wait.follow(old) && wait.blocked_by.is_some());
        assert!(wait.follow(Some(FormatLevel::FIVE)) && wait.blocked_by.is_none());
    }
}
