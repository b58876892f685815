mod forwarding;

use super::*;
use crate::leader::Work;
use crate::leader::blocking::{Wait, WaitResult};
use crate::messages::exec::Outcome;
use crate::messages::script::seal_unrestricted;
use crate::messages::sync::{AckedPosition, RemoteBatch, RemoteEffect};
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::live_set::LiveSet;
use crate::testing::{GROUP, HOME, Solo, command, show, words};
use flotilla_eval::StreamWait;
use flotilla_failover::policy::Guard;
use flotilla_model::Type;
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::{ClusterId, LogId, NamespaceId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;

const READONLY: &str = "-READONLY the home of this namespace is cluster `c2`";

fn statement(epoch: u64, cluster: u8) -> Statement {
    Statement { home: Home { epoch, cluster: ClusterId(cluster) }, name: format!("c{cluster}") }
}

impl Solo {
    /// Closes the gate as the loss of a lease does, also without automatic failover.
    pub(crate) fn lose_lease(&mut self) {
        self.leader.gate.lease = LeaseState::Lost;
    }

    /// A group of cluster 1 with these live peers.
    pub(crate) fn linked(peers: &[u8]) -> Solo {
        let mut solo = Solo::new(true);
        solo.set_peers(1, peers, &[]);
        solo
    }

    pub(crate) fn set_peers(&mut self, version: u64, live: &[u8], fenced: &[u8]) {
        let ids = |ids: &[u8]| ids.iter().map(|id| ClusterId(*id)).collect();
        let set = LiveSet { version, live: ids(live), fenced: ids(fenced), ..LiveSet::default() };
        self.submit(Work::Live { set, answer: oneshot::channel().0 });
        self.land();
    }

    pub(crate) fn assign(&mut self, epoch: u64, cluster: u8) {
        let Statement { home, name } = statement(epoch, cluster);
        let (namespace, failed_over_from) = (NamespaceId(1), None);
        let order = NamespaceHome { namespace, home, name, failed_over_from, discard: None };
        self.submit(Work::Home { order });
        self.land();
    }

    /// A peer's statement arrives. Its log index is the epoch.
    pub(crate) fn hear(&mut self, peer: u8, statement: &Statement) {
        let index = statement.home.epoch;
        let batch = RemoteBatch {
            target: GROUP,
            origin: Origin { cluster: ClusterId(peer), ..HOME },
            source_group: GROUP,
            source_slots: SlotRange::ALL,
            from: LogId::default(),
            to: LogId { term: 1, index },
            closed: Stamp::ZERO,
            fence: SequenceGuard::default(),
            vector: Vec::new(),
            effects: vec![RemoteEffect { index, slot: None, body: statement.encode() }],
        };
        self.submit(Work::Remote { batch, answer: oneshot::channel().0 });
        self.land();
    }

    /// An open strict home with one peer.
    pub(crate) fn strict() -> Solo {
        let mut solo = Solo::linked(&[2]);
        let guard =
            Guard { version: 1, automatic: true, waits: true, strict: true, ..Guard::default() };
        let request = NoticeRequest {
            group: GROUP,
            incarnation: HOME.incarnation,
            notice: Notice::Guard(guard),
        };
        solo.assign(1, 1);
        solo.submit(Work::Notice { request, answer: oneshot::channel().0 });
        solo.land();
        solo.hear(2, &statement(1, 1));
        solo
    }

    /// Runs a script that only reads `k`.
    fn read_by_script(&mut self, name: &str) -> String {
        let script = command(&format!("{name} return(redis.call('exists',KEYS[1])) 1 k"));
        show(&self.exec(vec![seal_unrestricted(script)])[0])
    }

    pub(crate) fn is_held(&mut self, line: &str) -> bool {
        let (answer, mut outcomes) = oneshot::channel();
        self.submit(Work::Exec { commands: vec![command(line)], answer });
        self.land();
        outcomes.try_recv().unwrap() == [Outcome::NotApplied { leader: None }]
    }

    fn cut_off(&mut self) -> Vec<ClusterId> {
        let row = HomeRow::read(&View::new(&self.rows, &mut self.leader.run.overlay));
        row.unwrap().unwrap().cut_off.into_keys().collect()
    }
}

#[test]
fn another_cluster_serves_reads_and_refuses_writes_with_the_name_of_the_home() {
    let mut solo = Solo::linked(&[2]);
    solo.line("SET k v");
    solo.hear(2, &statement(1, 2));
    for line in ["SET k w", "DEL k", "GETEX k", "BLPOP q 1", "XREADGROUP GROUP g c STREAMS s >"] {
        assert!(solo.line(line).starts_with(READONLY), "{line}");
    }
    assert!(solo.transact(Vec::new(), &["GET k", "INCR n"]).starts_with(READONLY));
    assert_eq!(solo.transact(Vec::new(), &["GET k"]), "*1 $1 v");
    assert!(!solo.line("PUBLISH news hi").starts_with('-'));
    solo.restart();
    solo.leader.load_home(&solo.rows).unwrap();
    assert!(solo.line("SET k w").starts_with(READONLY), "a new leader knows");
}

#[test]
fn a_home_opens_only_when_every_peer_has_stated_the_same_assignment() {
    let mut solo = Solo::linked(&[2, 3]);
    solo.assign(2, 1);
    solo.hear(2, &statement(2, 1));
    solo.hear(3, &statement(1, 1));
    assert!(solo.is_held("SET k v") && !solo.is_held("GET k"));
    solo.hear(3, &statement(2, 1));
    assert_eq!(solo.line("SET k v"), "+OK");
    solo.assign(1, 3);
    assert_eq!(solo.line("SET k v"), "+OK", "an older map changes nothing");
    solo.assign(2, 2);
    assert!(solo.line("SET k v").starts_with(READONLY), "the higher cluster id wins a tie");
}

#[test]
fn only_a_cluster_that_is_fenced_without_having_confirmed_the_home_is_cut_off() {
    let mut solo = Solo::linked(&[2]);
    solo.hear(2, &statement(1, 2));
    solo.set_peers(2, &[], &[2]);
    assert!(solo.cut_off().is_empty(), "a fence alone moves no home");
    solo.assign(2, 1);
    assert_eq!((solo.line("SET k v").as_str(), solo.cut_off()), ("+OK", vec![ClusterId(2)]));

    let mut solo = Solo::linked(&[2]);
    solo.hear(2, &statement(1, 1));
    solo.set_peers(2, &[], &[2]);
    assert!(solo.cut_off().is_empty());
}

#[test]
fn blocked_writers_are_woken_when_the_home_moves_and_readers_keep_waiting() {
    let mut solo = Solo::linked(&[2]);
    let wait = |keys, ty| Wait { keys, ty, waited: Default::default(), max: WAIT_MAX };
    let mut popping = solo.wait(wait(words("q"), Type::List));
    solo.assign(1, 2);
    assert_eq!(popping.try_recv(), Ok(WaitResult::Nothing));
    assert_eq!(
        solo.wait(wait(words("q"), Type::List)).try_recv(),
        Ok(WaitResult::Ready("q".into()))
    );
    let stream = |condition: StreamWait| wait(vec!["s".into(), condition.encode()], Type::Stream);
    let mut in_group = solo.wait(stream(StreamWait::Undelivered("g".into())));
    assert_eq!(in_group.try_recv(), Ok(WaitResult::Ready("s".into())));
    assert!(solo.wait(stream(StreamWait::After([0; 16]))).try_recv().is_err());
    solo.assign(2, 1);
    let opening = solo.wait(wait(words("q"), Type::List)).try_recv();
    assert_eq!(opening, Ok(WaitResult::NotLeader { leader: None }));
}

#[test]
fn consumer_groups_work_with_a_home_and_their_state_is_shipped() {
    let (mut first, mut second) = (Solo::linked(&[]), Solo::linked(&[]));
    first.leader.policy.shipped_level = flotilla_topology::policy::FormatLevel::THREE;
    assert!(first.line("XGROUP CREATE s g 0 MKSTREAM").contains("namespace home"));
    first.assign(1, 1);
    let before = first.log.len();
    for line in [
        "XGROUP CREATE s g 0 MKSTREAM",
        "XADD s 1-1 f a",
        "XADD s 2-1 f b",
        "XADD s 3-1 f c",
        "XREADGROUP GROUP g alice COUNT 2 STREAMS s >",
        "XACK s g 1-1",
    ] {
        assert!(!first.line(line).starts_with('-'), "{line}");
    }
    for (index, entry) in first.log[before..].iter().enumerate() {
        second.merge(index as u64, &first.shipped(entry));
    }
    second.assign(2, 1);
    for line in ["XPENDING s g", "XINFO GROUPS s", "XLEN s"] {
        assert_eq!(second.line(line), first.line(line), "{line}");
    }
    assert_eq!(second.line("XCLAIM s g bob 0 2-1 JUSTID"), "*1 $3 2-1");
    let next = second.line("XREADGROUP GROUP g bob STREAMS s >");
    assert!(next.contains("3-1") && !next.contains("2-1"), "{next}");
    assert_eq!(second.line("XACK s g 1-1 2-1 3-1"), ":2");
}

#[test]
fn a_cut_off_mark_from_a_full_sync_outlives_the_cluster_that_sent_it() {
    // This group takes the fenced cluster 2 for the home, and so would not cut it off by itself.
    let mut solo = Solo::linked(&[2, 3]);
    solo.assign(4, 2);
    solo.set_peers(2, &[3], &[2]);
    assert!(solo.cut_off().is_empty());
    let refusal = |solo: &mut Solo, cluster: u8, row: HomeRow| {
        let origin = Origin { cluster: ClusterId(cluster), ..HOME };
        let cut =
            SyncSnapshotMeta { origin, home: Some(Box::new(row)), ..crate::fuzz::sample::cut() };
        let moment = Moment::new(&solo.leader.run, Hlc::from_ms(100));
        let mut view = View::new(&solo.rows, &mut solo.leader.run.overlay);
        crate::sync::home::open_full_sync(&mut view, &solo.leader.context, moment, &cut).unwrap()
    };
    let mut successor = HomeRow::new(statement(3, 3), HOME.incarnation);
    successor.cut_off.insert(ClusterId(2), 50);
    assert_eq!(refusal(&mut solo, 3, successor), None);
    assert_eq!(solo.cut_off(), [ClusterId(2)]);

    let former = HomeRow::new(statement(4, 2), HOME.incarnation);
    assert!(refusal(&mut solo, 2, former.clone()).unwrap().contains("were cut off"));
    assert_eq!(refusal(&mut solo, 2, HomeRow { discarded_ms: 50, ..former }), None);
}

#[test]
fn a_home_that_refuses_writes_runs_scripts_only_while_all_its_writes_are_confirmed() {
    for (state, error) in
        [(LeaseState::Unconfirmed, "-NOREPLICAS"), (LeaseState::Lost, "-TRYAGAIN")]
    {
        let mut solo = Solo::strict();
        solo.leader.set_lease(state);
        assert_eq!(solo.read_by_script("EVAL"), ":0");
        solo.leader.set_lease(LeaseState::Held);
        solo.line("SET k v");
        let written = solo.leader.run.clock_at(0);
        solo.leader.set_lease(state);
        assert!(solo.read_by_script("EVAL").starts_with(error));
        assert_eq!(solo.read_by_script("EVAL_RO"), ":1");
        solo.leader.set_delivered(written);
        assert_eq!(solo.read_by_script("EVAL"), ":1");
    }
}

#[test]
fn a_former_home_refuses_scripts_until_a_peer_has_its_last_writes() {
    let mut solo = Solo::strict();
    solo.line("SET k v");
    solo.assign(2, 2);
    let closed = Stamp { hlc: solo.leader.run.clock_at(0), cluster: HOME.cluster };
    assert!(solo.read_by_script("EVAL").starts_with(READONLY));
    solo.restart();
    solo.leader.load_home(&solo.rows).unwrap();
    assert!(solo.read_by_script("EVAL").starts_with(READONLY), "a new leader knows");
    let floor = AckedPosition {
        group: GROUP,
        peer: ClusterId(2),
        position: LogId { term: 1, index: 9 },
        fence: SequenceGuard::default(),
        closed,
        vector: Vec::new(),
        merged: None,
    };
    solo.submit(Work::LinkFloor { floor, answer: oneshot::channel().0 });
    solo.land();
    assert_eq!(solo.read_by_script("EVAL"), ":1");
}
