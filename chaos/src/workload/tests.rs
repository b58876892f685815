//! Against a fake Redis: an honest one passes all checkers, however often connections end; one
//! that lies is caught.

use super::client::{Outcome, understand};
use super::*;
use crate::checkers::{acked_survives, linearizable};
use crate::fake::FakeRedis;
use crate::history::{Answer, Op, Record};
use crate::resp::Value;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn load(redis: &FakeRedis, writes: u64) -> (Ran, Vec<String>) {
    let addresses = vec![redis.listen().await, redis.listen().await];
    let load = Load::start(Config::new(7, addresses.clone(), "east"));
    assert!(load.more_writes(writes, TIMEOUT).await, "{:?}", load.counts());
    assert!(load.take_latency().operations >= writes);
    assert!(load.silence() < TIMEOUT);
    (load.stop().await, addresses)
}

#[tokio::test]
async fn an_honest_server_passes_and_unknown_outcomes_stay_open() {
    let redis = FakeRedis::default();
    redis.drop_every.store(101, Relaxed);
    redis.refuse_every.store(37, Relaxed);
    let (ran, addresses) = load(&redis, 5000).await;
    redis.drop_every.store(0, Relaxed);
    let finals = ran.read_finals(&addresses, TIMEOUT).await.unwrap();
    let history = ran.history();
    let report = linearizable::check(&history);
    println!("{:?}, {} keys, {} open", ran.counts, report.keys, report.open);
    assert_eq!((report.violations, report.undecided), (vec![], vec![]));
    assert_eq!(acked_survives::check(&history, &finals), vec![]);
    assert_eq!(ran.unexpected, Vec::<String>::new());
    assert!(ran.counts.unknown > 20 && report.open as u64 == ran.counts.unknown);
    assert!(ran.counts.refused > 50 && ran.counts.reads > 500);
    assert_eq!(ran.read_elsewhere(&addresses, TIMEOUT).await.unwrap(), finals);
}

#[tokio::test]
async fn a_server_that_forgets_is_caught() {
    let redis = FakeRedis::default();
    redis.forget_every.store(211, Relaxed);
    let (ran, addresses) = load(&redis, 3000).await;
    let finals = ran.read_finals(&addresses, TIMEOUT).await.unwrap();
    let history = ran.history();
    assert!(!linearizable::check(&history).violations.is_empty());
    assert!(!acked_survives::check(&history, &finals).is_empty());
}

#[tokio::test]
async fn a_server_that_is_away_leaves_no_history() {
    let address = {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        listener.local_addr().unwrap().to_string()
    };
    let load = Load::start(Config::new(1, vec![address.clone()], "east"));
    while load.counts().refused == 0 {
        tokio::task::yield_now().await;
    }
    let ran = load.stop().await;
    assert_eq!(ran.history().records, vec![]);
    assert_eq!(ran.read_finals(&[address], Duration::ZERO).await, Ok(Finals::new()));
}

/// Two clusters in front of one server: what is written in one is in the other at once.
async fn two_clusters(redis: &FakeRedis) -> BTreeMap<String, Doorway> {
    let mut clusters = BTreeMap::new();
    for cluster in ["east", "west"] {
        let addresses = vec![redis.listen().await, redis.listen().await];
        clusters.insert(cluster.to_owned(), Doorway { addresses, gate: Gate::default() });
    }
    clusters
}

async fn reaches(mut so_far: impl FnMut() -> u64, least: u64) {
    let wait = async {
        while so_far() < least {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the probes get on");
}

#[tokio::test]
async fn clusters_meet_on_shared_keys_also_after_one_was_alone_for_long() {
    let redis = FakeRedis::default();
    let config =
        |clients| Config { first_client: clients, clients: 2, ..Config::new(7, vec![], "shared") };
    let mut east = config(0);
    east.addresses = vec![redis.listen().await];
    let west = Config { begun: east.begun.clone(), addresses: east.addresses.clone(), ..config(2) };
    let east = Load::start(east);
    assert!(east.more_writes(3000, TIMEOUT).await);
    let west = Load::start(west);
    assert!(west.more_writes(300, TIMEOUT).await && east.more_writes(300, TIMEOUT).await);
    let (east, west) = (east.stop().await.history(), west.stop().await.history());
    let both: Vec<&str> = west.keys().intersection(&east.keys()).copied().collect();
    assert!(both.len() > 5, "{both:?}");
    assert!(!west.keys().contains("shared:r0"), "those were in use long ago");
    let texts = |history: &History| -> BTreeSet<String> {
        let set = |record: &Record| match &record.op {
            Op::Set(text) => Some(text.clone()),
            _ => None,
        };
        history.records.iter().filter_map(set).collect()
    };
    assert!(texts(&east).is_disjoint(&texts(&west)), "a text names its writer");
}

#[tokio::test]
async fn probes_tell_errors_that_no_server_should_give() {
    let redis = FakeRedis::default();
    redis.err_every.store(23, Relaxed);
    let clusters = two_clusters(&redis).await;
    let (pairs, graves) = (Pairs::start(&clusters, "p", 3), Graves::start(&clusters, "g", 3));
    reaches(|| pairs.looks().min(graves.buried()), 10).await;
    for unexpected in [pairs.stop().await.unexpected, graves.stop().await.unexpected] {
        assert!(!unexpected.is_empty() && unexpected.len() <= UNEXPECTED_MAX, "{unexpected:?}");
        assert!(
            unexpected.iter().all(|line| line.ends_with(": ERR out of cheese")),
            "{unexpected:?}"
        );
    }
}

#[tokio::test]
async fn pairs_stay_in_order_on_an_honest_server_however_often_connections_end() {
    let redis = FakeRedis::default();
    redis.drop_every.store(53, Relaxed);
    redis.refuse_every.store(37, Relaxed);
    let clusters = two_clusters(&redis).await;
    let pairs = Pairs::start(&clusters, "pair", 3);
    reaches(|| pairs.looks(), 500).await;
    let ran = pairs.stop().await;
    redis.drop_every.store(0, Relaxed);
    redis.refuse_every.store(0, Relaxed);
    assert_eq!(ran.violations, vec![]);
    assert!(ran.writes > 50 && ran.looks >= 500, "{} writes, {} looks", ran.writes, ran.looks);
    for (cluster, door) in &clusters {
        assert_eq!(ran.check_finals(cluster, &door.addresses, TIMEOUT).await, Ok(vec![]));
    }
}

#[tokio::test]
async fn pairs_show_what_a_server_forgets() {
    let redis = FakeRedis::default();
    redis.forget_every.store(11, Relaxed);
    let clusters = two_clusters(&redis).await;
    let pairs = Pairs::start(&clusters, "pair", 3);
    reaches(|| u64::from(pairs.is_broken()), 1).await;
    let ran = pairs.stop().await;
    // A y that is there without its x is in the wrong order, as far as a reader can tell.
    let report = &ran.violations[0].what;
    assert!(report.ends_with("although x was written first"), "{report}");
    assert!(ran.violations.iter().all(|one| one.invariant == "origin_order"));
}

#[tokio::test]
async fn graves_stay_closed_on_an_honest_server_and_what_comes_back_is_caught() {
    let redis = FakeRedis::default();
    redis.drop_every.store(97, Relaxed);
    redis.refuse_every.store(31, Relaxed);
    let clusters = two_clusters(&redis).await;
    let graves = Graves::start(&clusters, "grave", 3);
    reaches(|| graves.buried(), 30).await;
    let ran = graves.stop().await;
    redis.drop_every.store(0, Relaxed);
    redis.refuse_every.store(0, Relaxed);
    assert_eq!(ran.violations, vec![]);
    assert_eq!(ran.check_finals("east", &clusters["east"].addresses, TIMEOUT).await, Ok(vec![]));

    let graves = Graves::start(&clusters, "other", 4);
    reaches(|| graves.buried(), 10).await;
    redis.revive();
    let before = graves.buried();
    reaches(|| graves.buried(), before + 10).await;
    let again = graves.stop().await;
    assert!(!again.violations.is_empty(), "it is seen while they run");
    for ran in [ran, again] {
        let found = ran.check_finals("west", &clusters["west"].addresses, TIMEOUT).await.unwrap();
        assert!(!found.is_empty() && found[0].what.starts_with("in the end, "), "{found:?}");
        assert!(found.iter().all(|one| one.invariant == "no_resurrection"));
    }
}

#[test]
fn replies_mean_what_they_say_and_nothing_else() {
    let error = |text: &'static str| Value::Error(Bytes::from_static(text.as_bytes()));
    assert_eq!(understand(&Op::Incr, error("UNKNOWN outcome: no quorum")), Outcome::Unknown);
    assert_eq!(understand(&Op::Incr, error("TRYAGAIN no leader")), Outcome::Refused);
    assert!(matches!(understand(&Op::Incr, error("ERR not a number")), Outcome::Unexpected(_)));
    assert!(matches!(understand(&Op::Incr, Value::Nil), Outcome::Unexpected(_)));
    assert_eq!(understand(&Op::SetNx("a".into()), Value::Nil), Outcome::Answered(Answer::Unmet));
    assert_eq!(understand(&Op::Get, Value::Nil), Outcome::Answered(Answer::Value(None)));
    assert!(matches!(understand(&Op::Set("a".into()), Value::Nil), Outcome::Unexpected(_)));
}
