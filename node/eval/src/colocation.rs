//! Decides which keys one command, transaction or script may use together.
//!
//! They must be in one group, because they share one log entry. In a synced namespace they must
//! also be in one group of every other cluster, which may be partitioned differently. Only a shared
//! slot guarantees that, unless the namespace is colocated: then every cluster has one group.

use crate::commands::keys::sort;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::Policy;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::{Slot, SlotRange};

/// Whether keys in these slots may be used together in the group that owns the slots `group`.
pub fn may_use_together(
    policy: &Policy,
    synced: bool,
    group: SlotRange,
    slots: impl IntoIterator<Item = Slot>,
) -> bool {
    let mut slots = slots.into_iter();
    let Some(first) = slots.next() else { return true };
    let needs_one_slot = synced && !policy.options.colocated;
    group.contains(first)
        && slots.all(|slot| slot == first || (!needs_one_slot && group.contains(slot)))
}

/// Whether a command works on all keys of one namespace, and on nothing else.
#[inline]
pub fn uses_all_keys(command: &Command) -> bool {
    matches!(command.spec.id, Id::DbSize | Id::Keys | Id::Scan | Id::RandomKey | Id::FlushDb)
}

/// Whether one group can execute a command only if it owns all slots.
pub fn needs_all_slots(routing: Routing, command: &Command) -> bool {
    match command.spec.id {
        Id::Sort | Id::SortRo => sort::may_read_other_slots(routing, &command.args),
        _ => uses_all_keys(command),
    }
}

/// Checks that the group with the slots `group` can execute a command that [`uses_all_keys`] inside
/// a transaction or script. The error is the reply.
pub fn check_all_keys(
    policy: &Policy,
    synced: bool,
    group: SlotRange,
    command: &Command,
) -> Result<(), Reply> {
    let ends = [group.first, group.last];
    let place = if group != SlotRange::ALL {
        "a namespace with several partitions"
    } else if command.spec.is_write() && !may_use_together(policy, synced, group, ends) {
        "a synced namespace that is not colocated"
    } else {
        return Ok(());
    };
    Err(Reply::error(format!(
        "ERR '{}' cannot be part of a transaction or script in {place}: call it outside",
        command.spec.name
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::policy::NamespaceOptions;

    #[test]
    fn keys_share_a_group_and_if_synced_a_slot_unless_colocated() {
        let plain = Policy::UNRESTRICTED;
        let mut colocated = plain;
        colocated.options = NamespaceOptions::COLOCATED;
        let low = SlotRange::partition(0, 2);
        let [a, b, high] = [1, 2, 16_000].map(Slot);
        assert!(may_use_together(&plain, true, low, []));
        assert!(may_use_together(&plain, true, low, [a, a]));
        assert!(may_use_together(&plain, false, low, [a, b]));
        assert!(!may_use_together(&plain, false, low, [a, high]));
        assert!(!may_use_together(&plain, false, low, [high]));
        assert!(!may_use_together(&plain, true, SlotRange::ALL, [a, b]));
        assert!(may_use_together(&colocated, true, SlotRange::ALL, [a, b, high]));
    }
}
