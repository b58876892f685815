//! The status line for a checkpoint that the nodes have taken before a rewind.

use flotilla_base::time::format_time;
use flotilla_topology::api::RewindCheckpoint;
use flotilla_topology::database::join_names;

/// It is a notice, since a rewind is normally right and its checkpoint is never needed.
pub(crate) fn notice(cluster: &str, checkpoint: &RewindCheckpoint) -> String {
    let RewindCheckpoint { incarnation, namespaces, nodes, .. } = checkpoint;
    let (begun, expires) = (format_time(checkpoint.begun_ms), format_time(checkpoint.expires_ms));
    let kept = format!("from before the rewind at {begun} is kept until {expires}");
    if namespaces.is_empty() {
        let nodes = nodes.join(", ");
        return format!("a checkpoint {kept} on {nodes}, but lists no namespace that exists");
    }
    let names = join_names(namespaces.iter().map(|it| it.name.as_str()));
    let gaps = match namespaces.iter().map(|it| it.missing_groups.len()).sum::<usize>() {
        0 => String::new(),
        missing => format!(", but no live node has {missing} of its groups"),
    };
    format!(
        "a checkpoint of `{names}` {kept}{gaps}; if data is missing, save it with `flotilla backup \
         --cluster {cluster} --before-rewind {incarnation} --out DIR`"
    )
}
