//! The status line for a checkpoint that the nodes have taken before a rewind.

use flotilla_base::time::format_time;
use flotilla_topology::api::RewindCheckpoint;
use flotilla_topology::database::join_names;

/// It is a notice, since a rewind is normally right and its checkpoint is never needed.
pub(crate) fn notice(cluster: &str, checkpoint: &RewindCheckpoint) -> String {
    let RewindCheckpoint { incarnation, namespaces, nodes, .. } = checkpoint;
    let (begun, expires) = (format_time(checkpoint.begun_ms), format_time(checkpoint.expires_ms));
    let kept = format!("from before the rewind at {begun} is kept until {expires}");
    let names = join_names(namespaces.iter().map(|it| it.name.as_str()));
    let cause = checkpoint.failures.first().map_or(String::new(), |it| format!(" (node {it})"));
    if nodes.is_empty() {
        return format!(
            "the rewind of `{names}` at {begun} cannot be undone: no node took a checkpoint{cause}"
        );
    } else if namespaces.is_empty() {
        let nodes = nodes.join(", ");
        return format!("a checkpoint {kept} on {nodes}, but lists no namespace that exists");
    }
    let gaps = match namespaces.iter().map(|it| it.missing_groups.len()).sum::<usize>() {
        0 => String::new(),
        missing => format!(", but no live node has {missing} of its groups{cause}"),
    };
    format!(
        "a checkpoint of `{names}` {kept}{gaps}; if data is missing, save it with `flotilla backup \
         --cluster {cluster} --before-rewind {incarnation} --out DIR`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterMap, NodeCheckpoint};
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn a_rewind_that_no_node_could_keep_is_named_with_its_cause() {
        let mut part = NodeCheckpoint::default();
        part.failure = Some("group 1: the disk is short of space".into());
        let all =
            RewindCheckpoint::combine(&ClusterMap::new(ClusterId(1), "east"), &[("n1", &part)]);
        let line = notice("east", &all[0]);
        let end = "no node took a checkpoint (node `n1`, group 1: the disk is short of space)";
        assert!(line.ends_with(end), "{line}");
    }
}
