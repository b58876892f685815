use crate::ledger::TOMBSTONES_MAX;
use crate::merge::{self, Action};
use crate::messages::{Body, Kind, Listed, Scope, Subject, decode, encode};
use crate::receipt::Receipt;
use crate::report::Comparison;
use crate::{Contents, Ledger, Update, fingerprint};
use proptest::prelude::*;

/// When the replication starts, unless a test says otherwise.
const SINCE: u64 = 100;

#[derive(Debug, Clone, Default, PartialEq)]
struct Cluster {
    contents: Contents,
    ledger: Ledger,
}

impl Cluster {
    fn set(&mut self, name: &str, value: Option<u64>, now_ms: u64) {
        let before = self.contents.clone();
        self.store(name, value);
        self.ledger.record(&before, &self.contents, now_ms);
    }

    /// Changes a definition behind the ledger, as a restore does.
    fn store(&mut self, name: &str, value: Option<u64>) {
        self.contents.remove(name);
        self.contents.extend(value.map(|value| (name.to_owned(), value)));
    }

    fn listed(&self) -> Ledger {
        self.ledger.of(&self.contents)
    }

    fn apply(&mut self, changes: Vec<crate::Change>) -> bool {
        let update = Update { changes, ..Update::default() };
        let is_applied = self.ledger.apply(&self.contents, &update);
        for change in update.changes.iter().filter(|_| is_applied) {
            self.store(&change.name, change.to.value);
        }
        is_applied
    }

    fn pull(&mut self, peer: &Cluster, since_ms: u64) {
        assert!(self.apply(merge::changes(&self.listed(), &peer.listed(), since_ms)));
    }

    fn get(&self, name: &str) -> Option<u64> {
        self.contents.get(name).copied()
    }
}

/// Merges both ways, and returns the conflicts.
fn exchange(east: &mut Cluster, west: &mut Cluster, since_ms: u64) -> Vec<String> {
    for _ in 0..2 {
        east.pull(west, since_ms);
        west.pull(east, since_ms);
    }
    let (east, west) = (east.listed(), west.listed());
    assert_eq!(merge::changes(&east, &west, since_ms), [], "the merge comes to rest");
    let conflicts = |own, peer| {
        let is_one = |name: &&String| merge::decide(name, own, peer, since_ms) == Action::Conflict;
        Vec::from_iter(merge::names(own, peer).into_iter().filter(is_one).cloned())
    };
    assert_eq!(conflicts(&east, &west), conflicts(&west, &east));
    conflicts(&east, &west)
}

/// Two clusters that have replicated `app` = 1.
fn pair() -> (Cluster, Cluster) {
    let (mut east, mut west) = (Cluster::default(), Cluster::default());
    east.set("app", Some(1), 110);
    assert!(exchange(&mut east, &mut west, SINCE).is_empty());
    assert_eq!(west.get("app"), Some(1));
    (east, west)
}

#[test]
fn the_later_change_wins_and_a_deletion_wins_a_tie() {
    for (deleted_ms, left) in [(119, Some(2)), (120, None), (121, None)] {
        let (mut east, mut west) = pair();
        east.set("app", Some(2), 120);
        west.set("app", None, deleted_ms);
        assert!(exchange(&mut east, &mut west, SINCE).is_empty());
        assert_eq!((east.get("app"), west.get("app")), (left, left));
    }
}

#[test]
fn a_change_wins_against_what_it_replaced_whatever_the_clock_says() {
    let (mut east, mut west) = pair();
    west.set("app", None, 5);
    assert!(exchange(&mut east, &mut west, SINCE).is_empty());
    assert_eq!(east.get("app"), None);
}

#[test]
fn turning_the_option_on_adds_what_is_missing_and_replaces_nothing() {
    let (mut east, mut west) = (Cluster::default(), Cluster::default());
    east.store("only-east", Some(1));
    for (name, in_east, in_west) in [("same", 2, 2), ("differs", 3, 4), ("deleted", 5, 5)] {
        east.set(name, Some(in_east), 10);
        west.set(name, Some(in_west), 20);
    }
    west.set("deleted", None, 30);
    assert_eq!(exchange(&mut east, &mut west, SINCE), ["deleted", "differs"]);
    assert_eq!(west.get("only-east"), Some(1));

    // A later change of one side does not decide a conflict, but does follow where there is none.
    for name in ["only-east", "same", "differs", "deleted"] {
        east.set(name, Some(9), 200);
    }
    assert_eq!(exchange(&mut east, &mut west, SINCE), ["deleted", "differs"]);
    let values = ["only-east", "same", "differs", "deleted"].map(|name| west.get(name));
    assert_eq!(values, [Some(9), Some(9), Some(4), None]);

    let resolve = |name| merge::resolve(name, &east.listed(), &west.listed(), 150, SINCE);
    let changes = vec![resolve("deleted"), resolve("differs")];
    assert!(east.apply(changes));
    assert!(exchange(&mut east, &mut west, SINCE).is_empty());
    assert_eq!((east.get("differs"), east.get("deleted")), (Some(4), None));
}

#[test]
fn a_wiped_cluster_gets_everything_and_overwrites_nothing() {
    let (mut east, _) = pair();
    east.set("other", Some(1), 120);
    let mut wiped = Cluster::default();
    wiped.set("other", Some(7), 290);
    assert_eq!(exchange(&mut east, &mut wiped, 300), ["other"]);
    assert_eq!((wiped.get("app"), east.get("other")), (Some(1), Some(1)));
}

#[test]
fn an_old_disk_or_a_restore_brings_no_deleted_definition_back() {
    let (mut east, mut west) = pair();
    let mut old_disk = west.clone();
    east.set("app", None, 120);
    assert!(exchange(&mut east, &mut old_disk, SINCE).is_empty());
    assert_eq!((east.get("app"), old_disk.get("app")), (None, None));

    exchange(&mut east, &mut west, SINCE);
    west.store("app", Some(1));
    assert_eq!(exchange(&mut east, &mut west, SINCE), ["app"]);
    assert_eq!((east.get("app"), west.get("app")), (None, Some(1)));
}

#[test]
fn a_definition_that_a_restore_removes_comes_back_and_a_reset_stays_local() {
    let (mut east, mut west) = pair();
    west.store("app", None);
    assert!(exchange(&mut east, &mut west, SINCE).is_empty());
    assert_eq!(west.get("app"), Some(1));

    west.ledger.record_reset(&std::mem::take(&mut west.contents));
    assert_eq!(exchange(&mut east, &mut west, SINCE), ["app"]);
    assert_eq!((east.get("app"), west.get("app")), (Some(1), None));
}

#[test]
fn a_dropped_tombstone_turns_its_definition_into_a_conflict() {
    let (mut east, mut west) = pair();
    east.set("app", None, 120);
    let many: Contents = (0..TOMBSTONES_MAX).map(|number| (number.to_string(), 1)).collect();
    east.ledger.record(&many, &Contents::new(), 130);
    assert_eq!((east.ledger.versions.len(), east.ledger.forgotten_ms), (TOMBSTONES_MAX, 120));
    west.set("new", Some(2), 140);
    assert_eq!(exchange(&mut east, &mut west, SINCE), ["app"]);
    assert_eq!((east.get("app"), east.get("new")), (None, Some(2)));
}

#[test]
fn a_ledger_of_many_long_names_fits_beside_the_users_in_etcd() {
    let many: Contents = (0..9000).map(|number| (format!("\"{number:060}"), u64::MAX)).collect();
    let mut ledger = Ledger::default();
    ledger.record(&Contents::new(), &many, 1_800_000_000_000);
    assert!(encode(&ledger).len() < 400 << 10);
    assert_eq!(ledger.of(&many).versions.len(), many.len());
}

#[test]
fn an_update_yields_to_a_change_made_meanwhile() {
    let (mut east, mut west) = pair();
    east.set("app", Some(2), 120);
    let changes = merge::changes(&west.listed(), &east.listed(), SINCE);
    west.set("app", Some(3), 130);
    let before = west.clone();
    assert!(!west.apply(changes));
    assert_eq!(west, before);
}

#[test]
fn only_the_latest_update_clears_the_unfinished_mark() {
    let mut ledger = Ledger::default();
    for (begins, finishes, left) in
        [(Some(1), None, Some(1)), (Some(2), None, Some(2)), (None, Some(1), Some(2))]
    {
        ledger.apply(&Contents::new(), &Update { changes: Vec::new(), begins, finishes });
        assert_eq!(ledger.unfinished, left);
    }
    ledger.apply(&Contents::new(), &Update { finishes: Some(2), ..Update::default() });
    assert_eq!(ledger.unfinished, None);
}

#[test]
fn the_stored_forms_keep_their_bytes() {
    let mut ledger = Ledger { forgotten_ms: 3, ..Ledger::default() };
    ledger
        .versions
        .extend([("a".into(), (5, 4, Some(9)).into()), ("b".into(), (6, 0, None).into())]);
    let row = b"\x01\x03\x00\x02\x01a\x05\x04\x01\0\0\0\0\0\0\0\x09\x01b\x06\x00\x00";
    assert_eq!(ledger.encode(), &row[..]);
    assert_eq!(Ledger::decode(row).unwrap(), ledger);
    let json = r#"{"versions":{"a":[5,4,9],"b":[6,0,null]},"forgotten_ms":3,"unfinished":null}"#;
    assert_eq!(encode(&ledger), json);
    assert_eq!(fingerprint(b"a"), 0xaf63_dc4c_8601_ec8c);
}

#[test]
fn a_body_carries_any_bytes_and_is_never_shown() {
    let bytes = Vec::from_iter(0..=255);
    assert_eq!(decode::<Body>(&encode(&Body::new(&bytes))).unwrap().bytes(), bytes);
    assert!(!format!("{:?}", Body::new(b"secret")).contains("secret"));
    assert!(!decode::<u64>(b"\"secret\"").unwrap_err().contains("secret"));
}

fn libraries(cluster: &Cluster) -> Listed {
    let (scope, ledger) = (Scope::Namespace("jobs".into(), Kind::Library), Some(cluster.listed()));
    Listed { scope, ledger, since_ms: Some(SINCE), fenced: false, events: None }
}

#[test]
fn different_keyspace_events_are_named_unless_the_peer_lists_none() {
    let listed = |events: Option<&str>| {
        [Listed { events: events.map(String::from), ..libraries(&Cluster::default()) }]
    };
    let line = |theirs| {
        let mut comparison = Comparison::default();
        comparison.compare_events(&listed(Some("xE")), &listed(theirs));
        comparison.events_line()
    };
    assert!(line(Some("")).unwrap().contains(r#"notify-keyspace-events of `jobs` ("xE" and "")"#));
    assert_eq!((line(Some("xE")), line(None)), (None, None));
}

/// The receipt for one library, or for all.
fn receipt(standby: &Cluster, home: &Cluster, name: Option<&str>) -> Receipt {
    let (standby, home) = ([libraries(standby)], [libraries(home)]);
    let subject = name.map(|it| Subject { scope: home[0].scope.clone(), names: vec![it.into()] });
    Receipt::of((&standby[..], &home[..]), subject.as_ref(), |_, name| {
        (name == "clash").then(|| "it clashes".to_owned())
    })
}

#[test]
fn a_standby_confirms_only_what_all_its_groups_have() {
    for value in [Some(2), None] {
        let (mut east, mut west) = pair();
        east.set("app", value, 120);
        assert!(matches!(receipt(&west, &east, Some("app")), Receipt::Pending(_)));
        west.pull(&east, SINCE);
        west.ledger.unfinished = Some(1);
        assert!(matches!(receipt(&west, &east, None), Receipt::Pending(_)));
        west.ledger.unfinished = None;
        assert_eq!(receipt(&west, &east, Some("app")), Receipt::Kept);
        west.set("app", Some(3), 130);
        assert_eq!(receipt(&west, &east, Some("app")), Receipt::Kept);
    }
}

#[test]
fn a_definition_that_needs_an_operator_fails_only_its_own_command() {
    let (mut east, mut west) = pair();
    west.store("conflict", Some(1));
    for name in ["conflict", "clash"] {
        east.set(name, Some(2), 120);
        assert!(matches!(receipt(&west, &east, Some(name)), Receipt::Rejected(_)));
    }
    assert_eq!(receipt(&west, &east, Some("app")), Receipt::Kept);
    assert_eq!(receipt(&west, &east, None), Receipt::Kept);
}

proptest! {
    /// Each step is a cluster, a name, a value, a time on a clock that may be off, and a peer.
    #[test]
    fn three_clusters_converge_on_the_latest_changes_in_any_order(
        steps in prop::collection::vec(
            (0..3usize, 0..3u8, prop::option::of(1..4u64), SINCE..SINCE + 20, 0..5usize),
            0..60,
        ),
    ) {
        let mut all: [Cluster; 3] = Default::default();
        for (at, name, value, now_ms, from) in steps {
            all[at].set(&name.to_string(), value, now_ms);
            if let Some(peer) = all.get(from).cloned() {
                all[at].pull(&peer, SINCE);
            }
        }
        let latest = |all: &[Cluster], name: &str| {
            all.iter().map(|it| merge::version(&it.ledger, name).changed_ms).max()
        };
        let before = all.clone();
        let [a, b, c] = &mut all;
        prop_assert!(exchange(a, b, SINCE).is_empty() && exchange(b, c, SINCE).is_empty());
        prop_assert!(exchange(a, c, SINCE).is_empty());
        prop_assert!(a.contents == b.contents && b.contents == c.contents);
        for (name, version) in &a.ledger.versions {
            prop_assert_eq!(Some(version.changed_ms), latest(&before, name));
        }
        prop_assert_eq!(&Ledger::decode(&a.ledger.encode()).unwrap(), &a.ledger);
    }
}
