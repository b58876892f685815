//! Keeps a peer's request with the groups that own its slots, which a split can replace.

use super::owners;
use crate::local::leaders::MapWatch;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;

/// Resolves once `known` are no longer the [`owners`] of the slots.
pub async fn owners_changed(
    map: &MapWatch,
    namespace: &str,
    slots: SlotRange,
    known: &[(GroupId, SlotRange)],
) {
    let mut map = map.clone();
    while owners(&map, namespace, slots).is_ok_and(|now| now == known) {
        if map.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Runs `work` on the [`owners`] of the slots, and starts it again whenever they change. Fails if
/// there are none.
pub async fn with_owners<F: Future>(
    map: &MapWatch,
    namespace: &str,
    slots: SlotRange,
    work: impl Fn(Vec<(GroupId, SlotRange)>) -> F,
) -> Result<F::Output, String> {
    loop {
        let known = owners(map, namespace, slots)?;
        tokio::select! {
            biased;
            () = owners_changed(map, namespace, slots, &known) => {}
            output = work(known.clone()) => return Ok(output),
        }
    }
}
