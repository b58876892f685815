//! Tests of the storage of users, in a directory and with a scripted PD.

use super::*;
use bytes::Bytes;
use flotilla_net::pd_client::testing::{map, play, tls};
use flotilla_net::tls::issue::Authority;
use flotilla_topology::api::{ClusterMap, PdRequest, PdResponse};
use flotilla_topology::ids::Role;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

fn set(name: &'static str, rules: &'static str) -> Edit {
    Edit::Set { name: name.into(), rules: rules.split(' ').map(Bytes::from).collect() }
}

fn names(users: &Users) -> Vec<String> {
    users.accounts().iter().map(|account| account.name.to_string()).collect()
}

#[tokio::test]
async fn a_standalone_node_stores_hashes_privately_and_refuses_a_damaged_file() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, path) = (dir.path(), dir.path().join("users.json"));
    let users = Users::standalone(dir, None).unwrap();
    assert_eq!(users.edit(&set("app", "on >s3cret +get")).await, Ok(1));
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.contains("s3cret"), "{text}");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(names(&Users::standalone(dir, None).unwrap()), ["app", "default"]);
    std::fs::write(&path, text.replace("+get", "+set")).unwrap();
    assert!(Users::standalone(dir, None).err().unwrap().to_string().contains("damaged"));
}

#[tokio::test]
async fn a_member_knows_the_users_only_from_a_cache_as_new_as_its_map() {
    let dir = tempfile::tempdir().unwrap();
    let is_known = |wanted| Users::member(dir.path(), None, wanted).accounts().is_known();
    assert_eq!([None, Some(0), Some(1)].map(is_known), [false, true, false]);
    edit_directory(dir.path(), &set("app", "on")).unwrap();
    assert_eq!([None, Some(1), Some(2)].map(is_known), [false, true, false]);
    std::fs::write(dir.path().join("users.json"), "{").unwrap();
    assert!(!is_known(Some(0)));
}

#[tokio::test]
async fn a_user_with_unreadable_rules_is_disabled_until_it_is_reset() {
    let (mut table, _) = set("default", "on").apply(&UserTable::default(), None).unwrap();
    table.users.get_mut("default").unwrap().rules.0.push("-future".to_owned());
    let users = Users::new(None, table, true);
    assert!(!users.accounts().default_account().user.is_enabled());
    assert!(users.edit(&set("default", "on")).await.is_err());
    assert_eq!(users.edit(&set("default", "reset on")).await, Ok(1));
}

#[tokio::test]
async fn a_member_gives_its_users_back_to_a_pd_that_lost_them() {
    let dir = tempfile::tempdir().unwrap();
    edit_directory(dir.path(), &set("app", "on")).unwrap();
    let authority = Authority::create("test", 1).unwrap();
    let (offers, mut offered) = tokio::sync::mpsc::unbounded_channel();
    let server = play(&authority, move |call| match call.request {
        PdRequest::WatchMap { revision: 0 } => {
            PdResponse::Map { map: Box::new(ClusterMap { users_version: 1, ..map(5, 5, 2) }) }
        }
        PdRequest::GetUsers => PdResponse::Users { table: Arc::default(), applied: true },
        PdRequest::RestoreUsers { table } => {
            let _ = offers.send(table.clone());
            PdResponse::Users { table: table.into(), applied: true }
        }
        _ => PdResponse::NotLeader { leader: None },
    })
    .await;
    let address = server.local_addr().to_string();
    let pd = PdClient::new(vec![address], tls(&authority, Role::Node, "n1"));
    let users = Users::member(dir.path(), None, Some(1));
    users.catch_up(&pd).await;
    let table = tokio::select! {
        () = users.follow(pd) => panic!("following ended"),
        table = tokio::time::timeout(Duration::from_secs(60), offered.recv()) => table.unwrap(),
    };
    assert_eq!(table.unwrap(), read_directory(dir.path()).unwrap());
    assert_eq!(names(&users), ["app", "default"]);
}
