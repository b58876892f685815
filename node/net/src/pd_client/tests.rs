//! Tests of the PD client against mock PDs.

use super::testing::{map, play, tls};
use super::*;
use crate::tls::issue::Authority;
use flotilla_topology::api::PdCall;
use flotilla_topology::ids::Incarnation;
use flotilla_topology::policy::FormatLevel;

#[tokio::test]
async fn the_map_of_a_pd_with_an_old_store_is_not_taken_though_its_epoch_has_caught_up() {
    let authority = Authority::create("test", 1).unwrap();
    let client = PdClient::new(vec![], tls(&authority, Role::Node, "n1"));
    let known = map(7, 100, 13);
    client.core.offer(&known).await;
    let old = ClusterMap { incarnation: Incarnation(2), ..map(9, 200, 9) };
    client.core.offer(&old).await;
    assert_eq!(*client.map().unwrap(), known);
    let older_release = map(8, 300, 0);
    client.core.offer(&older_release).await;
    assert_eq!(*client.map().unwrap(), older_release, "it does not say how many there are");
}

#[tokio::test]
async fn an_outdated_pd_gets_the_seen_epoch_and_counts_as_unavailable() {
    let authority = Authority::create("test", 1).unwrap();
    let behind = |call: PdCall| PdResponse::Behind { reason: format!("seen {}", call.seen_epoch) };
    let pd = play(&authority, behind).await;
    let addrs = vec![pd.local_addr().to_string()];
    let client = PdClient::new(addrs, tls(&authority, Role::Node, "n1"));
    client.core.offer(&map(7, 1, 2)).await;
    let began = Instant::now();
    let Err(PdError::Unavailable(why)) = client.call(PdRequest::Status).await else { panic!() };
    assert!(why.contains("seen 7"), "{why}");
    assert!(began.elapsed() < CALL_DEADLINE / 2, "it is not asked again and again");
    pd.shutdown().await;
}

#[tokio::test]
async fn the_leader_is_found_despite_a_dead_redirect() {
    let authority = Authority::create("test", 1).unwrap();
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let lost = move |_| PdResponse::NotLeader { leader: Some(nobody.to_string()) };
    let (follower, leader) =
        (play(&authority, lost).await, play(&authority, |_| PdResponse::Done).await);
    let addrs = [&follower, &leader].map(|pd| pd.local_addr().to_string());
    let client = PdClient::new(addrs.to_vec(), tls(&authority, Role::Node, "n1"));
    assert_eq!(client.call(PdRequest::Status).await, Ok(PdResponse::Done));
    follower.shutdown().await;
    leader.shutdown().await;
}

#[tokio::test]
async fn the_leader_is_found_after_many_stale_redirects() {
    let authority = Authority::create("test", 1).unwrap();
    let leader = play(&authority, |_| PdResponse::Done).await;
    let address = leader.local_addr().to_string();
    let points = move |_| PdResponse::NotLeader { leader: Some(address.clone()) };
    let follower = play(&authority, points).await;
    let addrs = vec![follower.local_addr().to_string()];
    let client = PdClient::new(addrs, tls(&authority, Role::Node, "n1"));
    for port in 1..=30 {
        client.core.prefer(&format!("127.0.0.1:{port}"));
    }
    assert_eq!(client.core.pds.lock().clients.len(), 1 + REDIRECTS_MAX);
    assert_eq!(client.call(PdRequest::Status).await, Ok(PdResponse::Done));
    leader.shutdown().await;
    follower.shutdown().await;
}

#[tokio::test]
async fn a_map_of_a_later_format_level_is_refused() {
    let authority = Authority::create("test", 1).unwrap();
    let later = |call: PdCall| {
        let level = FormatLevel(call.level.0 + 1);
        PdResponse::Map { map: Box::new(ClusterMap { level, ..map(7, 1, 2) }) }
    };
    let pd = play(&authority, later).await;
    let addrs = vec![pd.local_addr().to_string()];
    let client = PdClient::new(addrs, tls(&authority, Role::Node, "n1"));
    let error = client.call(PdRequest::WatchMap { revision: 0 }).await.unwrap_err();
    assert!(error.to_string().contains("use a newer flotilla"), "{error}");
    assert_eq!(client.map(), None);
    pd.shutdown().await;
}

#[tokio::test]
async fn a_watch_that_a_newer_map_overtakes_is_compared_with_the_map_before_it() {
    let authority = Authority::create("test", 1).unwrap();
    let client = PdClient::new(vec![], tls(&authority, Role::Node, "n1"));
    client.core.offer(&map(6, 1, 2)).await;
    let core = client.core.clone();
    let overtaken = move |_: PdCall| {
        core.map.send_replace(Some(Arc::new(map(8, 3, 5))));
        PdResponse::Map { map: Box::new(map(7, 2, 2)) }
    };
    let pd = play(&authority, overtaken).await;
    client.core.prefer(&pd.local_addr().to_string());
    for before in [6, 8] {
        let (_, known) = client.core.next_map(0).await.unwrap();
        assert_eq!((known.unwrap().epoch, client.seen_epoch()), (Epoch(before), Epoch(8)));
    }
    pd.shutdown().await;
}
