//! What a cluster that rejoins after a fence keeps of a key's expiry.
//!
//! The survivor has received the expiry, and no longer stores it. Either the expiry has passed there
//! and was collected, or it was *revoked* by a `PERSIST`, a delete or a later expiry, which has been
//! collected in turn. The survivor's GC horizon tells them apart, because collecting a passed expiry
//! raises the horizon to its time, and no value of the survivor is older than its horizon:
//!
//! | the expiry's time | the survivor's values | the rejoining cluster |
//! |---|---|---|
//! | is at most the horizon | are all later, so the expiry hides none | keeps it, to hide its own unseen writes |
//! | is after the horizon | would be lost | voids it |
//!
//! For example, `account` expires at 900 in both clusters. West is fenced, and east runs `PERSIST`
//! and collects that register. Its horizon stays below 900, so west voids its expiry when it returns.

use super::{Expiry, Head};
use flotilla_topology::stamp::Stamp;

impl Head {
    /// Voids an expiry that a survivor has revoked. `self` has been joined with `theirs`, the
    /// survivor's row. `horizon_ms` is the GC horizon of the survivor's group, and `had` says whether
    /// it received the write with a timestamp.
    #[doc(hidden)]
    pub fn void_revoked_expiry(
        &mut self,
        theirs: Option<&Head>,
        horizon_ms: u64,
        had: impl Fn(Stamp) -> bool,
    ) {
        let Some(expiry) = self.expiry else { return };
        let same_type = theirs.filter(|it| it.ty() == Some(expiry.ty));
        let horizon_ms = same_type.map_or(horizon_ms, |it| it.forgotten);
        // A kept expiry applies only because of the key tombstone, and ends with that.
        let register = self.expiry_register();
        let lacks_floor = had(self.floor.stamp) && theirs.is_none_or(|it| it.floor < self.floor);
        // An unseen delete puts the survivor's kept expiry in the place of its register.
        let is_kept_there = |it: &Head| {
            it.kept_expiry().is_some_and(|kept| kept.stamp == expiry.stamp)
                && it.expiry.is_some_and(|theirs| theirs.at == expiry.at)
        };
        let is_collected = theirs.is_none_or(|it| it.expiry != self.expiry && !is_kept_there(it))
            && (had(expiry.stamp) || (register.is_none() && lacks_floor));
        // A write that survives the delete of an expiring key must still expire.
        let outlives_delete =
            theirs.is_none() && self.kept_expiry().is_some_and(|it| !had(it.stamp));
        if is_collected && !outlives_delete && expiry.at.max(expiry.low) > horizon_ms {
            // A register is left, so that an older expiry of another fenced cluster loses too.
            let stamp = register.map_or(self.floor.stamp, |it| it.stamp);
            let low = expiry.low.min(horizon_ms);
            self.replace_expiry(Some(Expiry { stamp, at: 0, low, ..expiry }));
        }
    }
}
