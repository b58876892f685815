//! Several nodes in one process: membership, failures, and the loss of PD.

use super::{Site, TIMEOUT, eventually, set, shut_down, start_ready, text};
use crate::{
    Compare, Condition, Config, Error, EtcdConfig, Member, MemberState, PdConfig, RaftNode, Reason,
    Scan, StoreConfig, Txn, Write, recover_pd,
};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Waits until the node lists exactly these members as alive, with so many replicas each.
async fn members_become(node: &RaftNode, wanted: &[(&str, usize)]) -> Vec<Member> {
    eventually(async || {
        let members = node.get_members().unwrap();
        let alive = members.iter().filter(|member| member.alive);
        let is_so = alive.map(|it| (it.name.as_str(), it.replicas)).eq(wanted.iter().copied());
        if is_so { Ok(members) } else { Err(members) }
    })
    .await
}

#[tokio::test]
async fn a_cluster_forms_from_its_join_lists_and_every_node_takes_every_call() {
    let site = Site::new();
    let first = site.start(1).await;
    let waiting = first.wait_ready(Duration::ZERO).await.unwrap_err();
    assert!(waiting.to_string().contains("pd.replicas nodes"), "{waiting}");
    let nodes = [first, site.start(2).await, site.start(3).await];
    for node in &nodes {
        node.wait_ready(TIMEOUT).await.unwrap();
    }
    for (at, node) in nodes.iter().enumerate() {
        let (next, key) = (&nodes[(at + 1) % 3], |name| format!("{at}:{name}"));
        node.write(Write::set(key("a"), "1")).await.unwrap();
        assert_eq!(next.read(key("a")).await.unwrap().unwrap(), "1");
        node.batch_write(vec![Write::set(key("b"), "2"), Write::delete(key("a"))]).await.unwrap();
        assert_eq!(node.getset(key("b"), "3").await.unwrap().unwrap(), "2");
        let txn = Txn {
            conditions: vec![Condition::new(key("b"), Compare::Equal("3".into()))],
            if_then: vec![Write::set(key("c"), "4")],
            ..Txn::default()
        };
        assert!(node.txn(txn).await.unwrap().branch);
        let items = next.scan_prefix(Scan::prefix(key(""))).await.unwrap().items;
        assert_eq!(items, [(key("b").into(), "3".into()), (key("c").into(), "4".into())]);
        let members = members_become(node, &[("n1", 1), ("n2", 1), ("n3", 1)]).await;
        assert_eq!(members[at].endpoint, node.addresses().rpc);
    }
    shut_down(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_one_of_three_may_crash_and_another_restarts_while_pd_is_down() {
    let site = Site::new();
    let mut nodes = site.start_three().await;
    for down in [2, 1, 0] {
        nodes[down].abort().await.unwrap();
        let (key, writer, reader) =
            (format!("without n{}", down + 1), (down + 1) % 3, (down + 2) % 3);
        set(&nodes[writer], &key, "written").await;
        assert_eq!(text(&nodes[reader], &key).await.as_deref(), Some("written"));
        if down > 0 {
            nodes[down] = start_ready(site.config(down + 1)).await;
        }
    }
    // PD went down with n1, so n2 starts from the map that it has saved.
    nodes[1].abort().await.unwrap();
    let (restarted, removal) = tokio::join!(site.start(2), nodes[2].remove_node("n1"));
    assert_eq!(removal.unwrap_err().reason(), Some(Reason::Unavailable));
    nodes[1] = restarted;
    set(&nodes[1], "after a restart", "written").await;
    nodes[0] = start_ready(site.config(1)).await;
    for key in ["without n1", "without n2", "without n3", "after a restart"] {
        for node in &nodes {
            assert_eq!(text(node, key).await.as_deref(), Some("written"), "{key}");
        }
    }
    shut_down(&nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_without_a_majority_are_unknown_or_not_applied_and_the_outcomes_are_true() {
    let site = Site::new();
    let nodes = site.start_three().await.map(Arc::new);
    let leads = async || {
        let members = nodes[0].get_members().unwrap();
        members.iter().position(|member| member.leaders == 1).ok_or("no leader is known")
    };
    let leader = eventually(leads).await;
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        let node = nodes[leader].clone();
        // Each goes on until a write is certainly not applied.
        writers.spawn(async move {
            let mut outcomes = Vec::new();
            loop {
                let key = format!("{writer}:{}", outcomes.len());
                let outcome = node.write(Write::set(&key, "v")).await;
                let is_last = matches!(outcome, Err(Error::NotApplied { .. }));
                outcomes.push((key, outcome));
                if is_last {
                    return outcomes;
                }
            }
        });
    }
    eventually(async || text(&nodes[leader], "0:1").await.ok_or("nothing is written yet")).await;
    let [one, two] = [1, 2].map(|step| (leader + step) % 3);
    assert_eq!(tokio::join!(nodes[one].abort(), nodes[two].abort()), (Ok(()), Ok(())));
    let outcomes = writers.join_all().await.concat();
    assert!(outcomes.iter().any(|(_, outcome)| matches!(outcome, Err(Error::Unknown { .. }))));
    let (one, two) = tokio::join!(site.start(one + 1), site.start(two + 1));
    for (key, outcome) in outcomes {
        let exists = text(&one, &key).await.is_some();
        match outcome {
            Ok(()) => assert!(exists, "{key} was acknowledged"),
            Err(Error::Unknown { .. }) => {}
            Err(refused) => assert!(refused.is_retryable() && !exists, "{key}: {refused}"),
        }
    }
    shut_down([&*nodes[leader], &one, &two]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn add_node_and_remove_node_replace_a_member_and_keep_three_replicas() {
    let site = Site::new();
    let [n1, n2, n3] = site.start_three().await;
    set(&n1, "k", "before").await;
    let refused = n3.remove_node("n2").await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::Refused), "no node can take its replica: {refused}");
    let n4 = site.start(4).await;
    let added = n3.add_node("n4").await.unwrap();
    assert!(added.done && added.state == MemberState::Active, "{added:?}");
    let drained = n3.remove_node("n2").await.unwrap();
    assert!(drained.done && drained.state == MemberState::Drained, "{drained:?}");
    members_become(&n1, &[("n1", 1), ("n2", 0), ("n3", 1), ("n4", 1)]).await;
    assert_eq!(text(&n2, "k").await.as_deref(), Some("before"), "a drained node forwards");
    n2.shutdown().await.unwrap();
    members_become(&n3, &[("n1", 1), ("n3", 1), ("n4", 1)]).await;
    assert_eq!(n3.remove_node("n2").await.unwrap().state, MemberState::Removed);
    eventually(async || (n4.get_members().unwrap().len() == 3).then_some(()).ok_or("n2")).await;
    // The new node is now half of a majority.
    n3.abort().await.unwrap();
    assert_eq!(text(&n4, "k").await.as_deref(), Some("before"));
    set(&n4, "k", "after").await;
    shut_down([&n1, &n4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows_when_its_file_asks_for_three_replicas() {
    let site = Site::new();
    let alone = start_ready(site.alone()).await;
    set(&alone, "k", "alone").await;
    alone.shutdown().await.unwrap();
    let n1 = start_ready(site.config(1)).await;
    set(&n1, "other", "still alone").await;
    let (n2, n3) = (site.start(2).await, site.start(3).await);
    members_become(&n1, &[("n1", 1), ("n2", 1), ("n3", 1)]).await;
    assert!(n1.add_node("n3").await.unwrap().done);
    n1.abort().await.unwrap();
    assert_eq!(text(&n2, "k").await.as_deref(), Some("alone"));
    set(&n3, "k", "without n1").await;
    shut_down([&n2, &n3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_pd_founds_no_second_cluster_and_is_recovered_from_the_saved_maps() {
    let site = Site::new();
    let [n1, n2, n3] = site.start_three().await;
    set(&n1, "k", "before").await;
    n1.abort().await.unwrap();
    let config = site.config(1);
    std::fs::remove_dir_all(&config.dir).unwrap();
    let wiped = site.start(1).await;
    set(&n2, "other", "meanwhile").await;
    let refused = wiped.write(Write::set("k", "in a second cluster")).await.unwrap_err();
    assert!(refused.reason().is_some(), "{refused}");
    wiped.shutdown().await.unwrap();
    std::fs::remove_dir_all(&config.dir).unwrap();
    let maps = [2, 3].map(|number| site.config(number).dir.join("node/map.json"));
    recover_pd(&config, &maps).await.unwrap();
    let n1 = start_ready(config).await;
    assert!(n1.add_node("n1").await.unwrap().done);
    n2.abort().await.unwrap();
    assert_eq!(text(&n1, "k").await.as_deref(), Some("before"));
    set(&n1, "k", "after").await;
    shut_down([&n1, &n3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_etcd_a_node_joins_while_the_first_pd_is_down() {
    let site = Site::new();
    let [client, peer] = [17_201, 17_202].map(|port| format!("http://{}:{port}", site.host));
    let mut etcd = tokio::process::Command::new("etcd");
    etcd.args(["--name", "m", "--initial-cluster", &format!("m={peer}")])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .arg("--data-dir")
        .arg(site.dir.path().join("etcd"));
    let etcd = etcd.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn();
    let _etcd = etcd.expect("etcd is needed for this test: `make setup-test` installs it");
    let start = async |number: usize| {
        let with_etcd = |config: &mut Config| {
            let others = (1..=3).filter(|other| *other != number);
            config.raft.as_mut().unwrap().join = others.map(|it| site.pd_address(it)).collect();
            let store = EtcdConfig { endpoints: vec![client.clone()], lease_seconds: 5 };
            let pd = PdConfig::new(&site.pd_address(number));
            config.pd = (number <= 3).then_some(PdConfig { store: StoreConfig::Etcd(store), ..pd });
        };
        RaftNode::start(site.changed(number, with_etcd)).await.unwrap()
    };
    let (n1, n2, n3) = (start(1).await, start(2).await, start(3).await);
    set(&n2, "k", "v").await;
    n1.shutdown().await.unwrap();
    let n4 = start(4).await;
    assert!(eventually(async || n2.add_node("n4").await).await.done);
    assert_eq!(text(&n4, "k").await.as_deref(), Some("v"));
    shut_down([&n2, &n3, &n4]).await;
}
