//! Copies a retired parent again, to those of its children that have lost rows before they opened.
//!
//! The parent stays frozen, so all its snapshots have the same rows and no log is replayed.

use super::parent::{Parent, Setback, Shared, step};
use bytes::Bytes;
use flotilla_backup::Error;
use flotilla_backup::cluster::LEADER_TIMEOUT;
use flotilla_group::messages::backup::Position;
use flotilla_group::messages::split::{SplitState, SplitStep};
use flotilla_topology::api::GroupInfo;
use flotilla_topology::ids::{Epoch, GroupId};
use std::collections::BTreeSet;

/// Fills and seals the `unfilled` ones of a parent's children, which are in the order of their
/// slots. `attempt` is the pause that ended with the swap.
pub(super) async fn refill(
    shared: &Shared<'_>,
    (info, attempt): (&GroupInfo, Epoch),
    children: Vec<&GroupInfo>,
    unfilled: &BTreeSet<GroupId>,
) -> Result<(), Setback> {
    let (own, serving): (Vec<&GroupInfo>, Vec<&GroupInfo>) =
        children.into_iter().partition(|it| unfilled.contains(&it.id));
    if own.is_empty() {
        return Ok(());
    }
    // This comes first, because the children delete their rows when they are taken over.
    let (at, _) = inheritance(shared, info.id, attempt).await?;
    let mut parent = Parent::take_over(shared, info, &own, at).await?;
    parent.copy_retired(serving.iter().map(|it| it.slots).collect()).await?;
    // Asking again shows that the parent has lost no rows during the copy.
    let (_, inherited) = inheritance(shared, info.id, attempt).await?;
    parent.seal_children(attempt, &inherited, LEADER_TIMEOUT).await
}

/// The position and the inheritance of a retired parent that still has all its rows.
async fn inheritance(
    shared: &Shared<'_>,
    parent: GroupId,
    attempt: Epoch,
) -> Result<(Position, Bytes), Setback> {
    let freeze = SplitStep::Freeze { attempt };
    let why = match step(shared.cluster, parent, freeze, LEADER_TIMEOUT).await {
        Ok(SplitState { at, inheritance: Some(inherited), .. }) => return Ok((at, inherited)),
        Ok(_) | Err(Setback::Superseded) => "it has lost its last writes".to_owned(),
        Err(Setback::Failed(Error::Refused(why))) => why,
        Err(setback) => return Err(setback),
    };
    Err(Error::Refused(format!("the old group {parent} cannot be copied again: {why}")).into())
}
