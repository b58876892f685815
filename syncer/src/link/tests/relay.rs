//! Forwarded requests, to a peer that echoes them.

use super::*;
use crate::link::relay::{AskedRelay, Load, ask};
use crate::link::{PING_TIMEOUT_MIN, STREAMS_MAX};
use flotilla_group::messages::relay::{RELAYED_BYTES_MAX, Relayed};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Echo {
    load: Load,
    executed: watch::Sender<u32>,
    /// Answers wait while this is set.
    holds: watch::Sender<bool>,
    pub stopping: watch::Sender<bool>,
    pub version: Option<u8>,
}

impl Echo {
    pub async fn serve(self: Arc<Self>, asked: AskedRelay) {
        asked.serve(&self.load, None, |body| self.execute(body)).await;
    }

    async fn execute(&self, body: Bytes) -> Relayed {
        self.executed.send_modify(|count| *count += 1);
        self.holds.subscribe().wait_for(|holds| !holds).await.unwrap();
        Relayed::Answered(body)
    }

    async fn has_executed(&self, count: u32) {
        let mut executed = self.executed.subscribe();
        timeout(DEADLINE, executed.wait_for(|it| *it == count)).await.unwrap().unwrap();
    }
}

async fn start(version: u8) -> (Arc<Echo>, Path, watch::Receiver<LinkStatus>) {
    let (echo, path, tls) = start_peer(version).await;
    let status = dial(&tls, path.address, 10.0);
    (echo, path, status)
}

/// The peer, the path to it, and the identity that may dial it.
async fn start_peer(version: u8) -> (Arc<Echo>, Path, Tls) {
    let (ca, echo) = (authority(), Arc::new(Echo { version: Some(version), ..Echo::default() }));
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let sink = Sink { knows: EAST, echo: Arc::clone(&echo), ..Sink::default() };
    let path = Path::start(listen(&tls(WEST), Arc::new(sink)), Duration::ZERO, 0.0).await;
    (echo, path, tls(EAST))
}

fn request(link: &Arc<Link>) -> JoinHandle<Relayed> {
    let link = Arc::clone(link);
    tokio::spawn(async move { ask(&link, "a".into()).await })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_request_is_answered_or_turned_away_unread() {
    let (echo, _path, mut status) = start(LINK_VERSION).await;
    let (link, body) = (up(&mut status).await, Bytes::from(vec![7; RELAYED_BYTES_MAX]));
    assert!(ask(&link, body.clone()).await == Relayed::Answered(body.clone()));
    echo.load.close();
    assert!(matches!(ask(&link, body).await, Relayed::Unavailable(_)));
    assert_eq!(*echo.executed.borrow(), 1);
}

#[tokio::test]
async fn an_older_peer_is_sent_no_request() {
    let (_echo, _path, mut status) = start(crate::wire::RELAY_VERSION - 1).await;
    assert!(matches!(request(&up(&mut status).await).await, Ok(Relayed::Refused(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_slow_requests_leave_streams_for_the_log() {
    let (echo, _path, mut status) = start(LINK_VERSION).await;
    let link = up(&mut status).await;
    request(&link).await.unwrap();
    echo.holds.send_replace(true);
    let all: Vec<_> = (0..STREAMS_MAX).map(|_| request(&link)).collect();
    echo.has_executed(1 + STREAMS_MAX).await;
    timeout(DEADLINE, link.connection.open_bi()).await.unwrap().unwrap();
    assert!(timeout(2 * PING_TIMEOUT_MIN, link.connection.closed()).await.is_err());
    echo.holds.send_replace(false);
    for one in all {
        assert_eq!(one.await.unwrap(), Relayed::Answered("a".into()));
    }
}

#[tokio::test]
async fn a_request_on_a_cut_path_is_unknown_and_does_not_arrive_after_the_heal() {
    let (echo, path, mut status) = start(LINK_VERSION).await;
    let link = up(&mut status).await;
    path.cut(true);
    let lost = request(&link);
    while !link.is_silent() && !lost.is_finished() {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(matches!(request(&link).await, Ok(Relayed::Unavailable(_))));
    assert!(matches!(timeout(3 * PING_TIMEOUT_MIN, lost).await, Ok(Ok(Relayed::Unknown(_)))));
    refused(&mut status).await;
    path.cut(false);
    assert!(matches!(request(&up(&mut status).await).await, Ok(Relayed::Answered(_))));
    assert_eq!(*echo.executed.borrow(), 1);
}

#[tokio::test]
async fn a_stopping_peer_is_released_once_its_requests_are_answered() {
    let (echo, _path, mut status) = start(LINK_VERSION).await;
    let link = up(&mut status).await;
    echo.holds.send_replace(true);
    let held = request(&link);
    echo.has_executed(1).await;
    echo.stopping.send_replace(true);
    assert!(timeout(PING_TIMEOUT_MIN / 2, echo.stopping.closed()).await.is_err());
    echo.holds.send_replace(false);
    timeout(DEADLINE, echo.stopping.closed()).await.unwrap();
    assert!(matches!(held.await, Ok(Relayed::Answered(_))));
    assert!(matches!(request(&link).await, Ok(Relayed::Unavailable(_))));
}

#[tokio::test]
async fn a_stopped_dialer_keeps_its_link_only_for_the_requests_in_flight() {
    let (echo, path, tls) = start_peer(LINK_VERSION).await;
    let (sender, mut status) = watch::channel(LinkStatus::Down(String::new()));
    let dialing = tokio::spawn(Arc::new(dialer(&tls, &[path.address], 10.0)).run(sender));
    let link = up(&mut status).await;
    echo.holds.send_replace(true);
    let held = request(&link);
    echo.has_executed(1).await;
    dialing.abort();
    assert!(timeout(2 * PING_TIMEOUT_MIN, link.connection.closed()).await.is_err());
    assert!(matches!(request(&link).await, Ok(Relayed::Unavailable(_))));
    echo.holds.send_replace(false);
    assert_eq!(held.await.unwrap(), Relayed::Answered("a".into()));
    timeout(DEADLINE, link.connection.closed()).await.unwrap();
}
