//! Nodes that `add-node` has added to a demo. They hold replicas, so a directory that is used again
//! starts them again.

use super::layout::Layout;
use anyhow::Context;
use std::path::Path;

/// The datacenter of each added node, in order.
const FILE: &str = "added-nodes.json";

fn read(dir: &Path) -> anyhow::Result<Vec<String>> {
    let path = dir.join(FILE);
    let text = match std::fs::read(&path) {
        Err(_) if !path.exists() => return Ok(Vec::new()),
        text => text.with_context(|| format!("cannot read {}", path.display()))?,
    };
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))
}

/// The layout with the nodes that were added to the demo in `dir`.
pub fn restore(dir: &Path, layout: &Layout) -> anyhow::Result<Layout> {
    let mut grown = layout.clone();
    // A directory with other datacenters is refused later, with a better message.
    for datacenter in read(dir)?.iter().filter(|name| layout.datacenters.contains(name)) {
        grown.add_node(datacenter)?;
    }
    Ok(grown)
}

/// Records one more node.
pub fn record(dir: &Path, datacenter: &str) -> anyhow::Result<()> {
    let mut all = read(dir)?;
    all.push(datacenter.to_owned());
    Ok(flotilla_base::files::replace(&dir.join(FILE), &serde_json::to_vec(&all)?)?)
}

#[cfg(test)]
mod tests {
    use super::super::layout::DemoSpec;
    use super::*;

    #[test]
    fn added_nodes_return_with_their_names_and_ports() {
        let (dir, layout) =
            (tempfile::tempdir().unwrap(), Layout::new(&DemoSpec::default()).unwrap());
        assert_eq!(restore(dir.path(), &layout).unwrap(), layout);
        record(dir.path(), "west").unwrap();
        record(dir.path(), "west").unwrap();
        let grown = restore(dir.path(), &layout).unwrap();
        let last = grown.clusters[1].nodes.last().unwrap();
        assert_eq!((last.name.as_str(), last.at.resp.as_str()), ("west-n5", "127.0.0.1:7104"));
    }
}
