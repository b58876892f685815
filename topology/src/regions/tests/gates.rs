//! What `writes:` says of closed gates, and of a region that may be writing unseen.

use super::*;

fn writes<const N: usize>(all: [&Status; N]) -> (Severity, String) {
    let Statement { level, text } = Regions::of(all).summary(&[]).writes;
    (level, text)
}

fn add_nodes(at: &mut Status, names: &[&str]) {
    let node = |name: &&str| crate::api::NodeInfo {
        name: name.to_string(),
        datacenter: "east".into(),
        addresses: Default::default(),
        advertise: BTreeMap::new(),
        alive: true,
    };
    at.map.nodes.extend(names.iter().map(node));
}

#[test]
fn a_home_that_cannot_grow_is_named_and_no_failover_is_advised() {
    let [mut east, mut west] = healthy();
    assign(&mut east, EAST, HomeState::Open);
    assign(&mut west, EAST, HomeState::ReadOnly);
    exceed_limit(&mut west);
    assert_eq!(writes([&east, &west]), (Severity::Ok, "Writes to `jobs` go to `east`.".into()));
    exceed_limit(&mut east);
    let refused =
        "Writes to `jobs` that add data are refused in `east`, which is over the size limit.";
    assert_eq!(writes([&east, &west]), (Severity::Bad, refused.into()));
    assert_eq!(Regions::of([&east, &west]).crises(), []);
}

#[test]
fn a_full_disk_is_a_warning_while_another_node_adds_data() {
    let [mut east, west] = healthy();
    add_nodes(&mut east, &["n1", "n2"]);
    close_gate(&mut east, Gate::Disk, &["n2"]);
    east.map.level = crate::policy::FormatLevel::FIVE;
    assert!(writes([&east, &west]).1.ends_with("go to `west`."), "n1 may report no gates");
    east.map.level = crate::policy::FormatLevel::SIX;
    let some = "Writes to `jobs` that add data are refused at `n2` in `east`, which is short of \
                disk space. Writes to `jobs` go to `east` and `west`.";
    assert_eq!(writes([&east, &west]), (Severity::Warn, some.into()));
    east.map.nodes[0].alive = false;
    let all = "Writes to `jobs` that add data are refused in `east`, which is short of disk \
               space. Writes to `jobs` go to `west`.";
    assert_eq!(writes([&east, &west]), (Severity::Bad, all.into()));
}

#[test]
fn an_unreachable_region_without_a_home_may_be_taking_writes() {
    let [mut east, _] = healthy();
    assert_eq!(writes([&east]).0, Severity::Ok, "its PD was only not asked");
    let silent = Regions::of([&east]).summary(&["west".into()]).writes.text;
    assert!(silent.ends_with("`west` does not report, and may be taking writes to `jobs`."));
    east.links[0].state = LinkState::Disconnected;
    let text = "Writes to `jobs` go to `east`. `west` is unreachable, and may be taking writes to \
                `jobs`.";
    assert_eq!(writes([&east]), (Severity::Warn, text.into()));
    let regions = Regions::of([&east]);
    assert_eq!(regions.summary(&["west".into()]).next.text, "Check `west` or the network.");
    assert_eq!(regions.crises()[0].remedy.start.as_deref(), Some("west"));
}
