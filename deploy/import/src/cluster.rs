//! The nodes and slots of a Redis Cluster, as CLUSTER NODES lists them. No I/O.

use flotilla_client::blocking::{Error, Result};
use flotilla_topology::slot::SLOT_COUNT;

/// Ranges of slots in ascending order, each with its first and last slot.
pub(crate) type Slots = Vec<(u16, u16)>;

#[cfg(any(test, feature = "lab"))]
pub(crate) const SAMPLE_NODES: &str = "b ::1:7001@17001,two master - 0 1 2 connected 100-16382\n\
    a 127.0.0.1:7000@17000 master - 0 0 1 connected 0-99 16383\n\
    c 127.0.0.1:7002@17002,,shard-id=x myself,slave a 0 1 1 connected\n";

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: String,
    pub(crate) ip: String,
    pub(crate) port: u16,
    pub(crate) hostname: Option<String>,
    /// The ID of a replica's master.
    pub(crate) master: String,
    pub(crate) is_myself: bool,
    pub(crate) slots: Slots,
    pub(crate) has_failed: bool,
    /// A slot that is migrating or importing. A node lists only its own.
    moving: Option<u16>,
}

fn parse_node(line: &str) -> Option<Node> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [id, address, flags, master, _, _, _, _, ranges @ ..] = &words[..] else { return None };
    let (ip, port) = address.split(['@', ',']).next()?.rsplit_once(':')?;
    let has = |flag| flags.split(',').any(|one| one == flag);
    let (mut slots, mut moving) = (Slots::new(), None);
    for range in ranges {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match first.strip_prefix('[') {
            Some(slot) => moving = Some(slot.parse().ok()?),
            None => slots.push((first.parse().ok()?, last.parse().ok()?)),
        }
    }
    slots.sort_unstable();
    slots.iter().all(|(first, last)| first <= last && *last < SLOT_COUNT).then_some(Node {
        id: (*id).to_owned(),
        ip: ip.to_owned(),
        port: port.parse().ok()?,
        hostname: address.split(',').nth(1).filter(|name| !name.is_empty()).map(str::to_owned),
        master: (*master).to_owned(),
        is_myself: has("myself"),
        slots,
        has_failed: has("fail"),
        moving,
    })
}

/// All nodes, in the order of their slots.
pub(crate) fn parse(text: &str) -> Option<Vec<Node>> {
    let mut nodes = text.lines().map(parse_node).collect::<Option<Vec<_>>>()?;
    nodes.sort_by(|one, other| one.slots.cmp(&other.slots));
    Some(nodes)
}

/// Fails unless each slot has one working master, and stays there.
pub(crate) fn check_whole(nodes: &[Node]) -> Result<()> {
    if let Some(slot) = nodes.iter().find_map(|node| node.moving) {
        return Err(Error::Failed(format!(
            "slot {slot} of the Redis Cluster is migrating: let the resharding end, or close the \
             slot with `redis-cli --cluster fix`, and run the command again"
        )));
    }
    let mut owners = vec![0_usize; SLOT_COUNT.into()];
    for (first, last) in nodes.iter().filter(|node| !node.has_failed).flat_map(|node| &node.slots) {
        (*first..=*last).for_each(|slot| owners[usize::from(slot)] += 1);
    }
    match owners.iter().position(|count| *count != 1) {
        None => Ok(()),
        Some(slot) => Err(Error::Unavailable(format!(
            "slot {slot} of the Redis Cluster has no working master, so keys may be missing: \
             repair what `redis-cli --cluster check` reports, and run the command again"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_a_cluster_with_all_slots_in_place_is_whole() {
        let nodes = parse(SAMPLE_NODES).unwrap();
        assert_eq!(check_whole(&nodes), Ok(()));
        assert!(nodes[0].is_myself && nodes[0].master == "a" && nodes[0].hostname.is_none());
        assert_eq!(nodes[1].slots, [(0, 99), (16383, 16383)]);
        assert_eq!((&*nodes[2].ip, nodes[2].hostname.as_deref()), ("::1", Some("two")));
        for (old, new, text) in
            [("0-99", "0-99 [7->-b]", "slot 7 "), ("two master", "two master,fail", "slot 100 ")]
        {
            let error = check_whole(&parse(&SAMPLE_NODES.replace(old, new)).unwrap()).unwrap_err();
            assert!(error.to_string().starts_with(text), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_gap_or_an_overlap_is_never_whole(first in 98..103_u32, last in 16_380..16_386_u32) {
            let nodes = parse(&SAMPLE_NODES.replace("100-16382", &format!("{first}-{last}")));
            let is_whole = nodes.is_some_and(|nodes| check_whole(&nodes).is_ok());
            prop_assert_eq!(is_whole, (first, last) == (100, 16_382));
        }
    }
}
