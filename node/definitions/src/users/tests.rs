use super::{follow, record, user_contents};
use crate::messages::{decode, encode};
use crate::report::merged_users_line;
use crate::{Ledger, Update, merge};
use bytes::Bytes;
use flotilla_protocol::acl::{PasswordHash, User};
use flotilla_protocol::command::Command;
use flotilla_topology::api::{UserChange, UserRules, UserTable};
use flotilla_topology::ids::ClusterId;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeSet;

const DELETE: &str = "delete";
const FIRST: &str = "on >old ~* &* +@all";

/// A cluster with one user.
#[derive(Debug, Clone)]
struct Cluster {
    id: ClusterId,
    name: &'static str,
    table: UserTable,
    ledger: Ledger,
}

impl Cluster {
    fn rules(&self) -> Option<UserRules> {
        self.table.rules(self.name).cloned()
    }

    fn user(&self) -> Option<User> {
        self.rules().map(|rules| User::from_rules(&rules.0).unwrap())
    }

    fn edit(&mut self, line: &str, now_ms: u64) {
        let user = self.user().unwrap_or_else(|| User::initial(self.name));
        let rules = Vec::from_iter(line.split(' '));
        let to =
            (line != DELETE).then(|| UserRules(user.with_rules(&rules, None).unwrap().rules()));
        let change = UserChange { name: self.name.into(), from: self.rules(), to };
        let after = self.table.changed(&[change], 1).unwrap();
        record(&mut self.ledger, (&self.table, &after), self.id, now_ms);
        self.table = after;
    }

    /// Returns whether there was something to take.
    fn pull(&mut self, peer: &Cluster) -> bool {
        let listed = |it: &Cluster| it.ledger.of(&user_contents(&it.table));
        let theirs: Ledger = decode(&encode(&listed(peer))).unwrap();
        let changes = merge::changes(&listed(self), &theirs, 1);
        let takes = !changes.is_empty();
        let update = Update { changes, ..Update::default() };
        let taken = follow(&mut self.ledger, &self.table, update, Vec::from_iter(peer.rules()));
        self.table = self.table.changed(&taken.unwrap(), 1).unwrap();
        takes
    }

    /// Whether the user has a password (`>word`), is `on`, or may run a command.
    fn allows(&self, probe: &str) -> bool {
        let Some(user) = self.user() else { return false };
        if let Some(password) = probe.strip_prefix('>') {
            let hash = PasswordHash::of(password.as_bytes());
            return user.is_nopass() || user.passwords().contains(&hash);
        } else if probe == "on" {
            return user.is_enabled();
        }
        let words = Vec::from_iter(probe.split(' ').map(|it| Bytes::from(it.to_owned())));
        user.rights().check(&Command::parse(words).unwrap()).is_ok()
    }
}

const PAIRS: [(usize, usize); 6] = [(0, 1), (1, 0), (1, 2), (2, 1), (0, 2), (2, 0)];

fn settle(all: &mut [Cluster; 3], order: &[(usize, usize)]) {
    for _ in 0..10 {
        let mut moved = false;
        for (at, from) in order {
            let peer = all[*from].clone();
            moved |= all[*at].pull(&peer);
        }
        if !moved {
            assert!(all.iter().all(|it| it.rules() == all[0].rules()), "{all:?}");
            return;
        }
    }
    panic!("the merge does not come to rest: {all:?}");
}

fn clusters(name: &'static str) -> [Cluster; 3] {
    let mut all = [1, 2, 3].map(|id| Cluster {
        id: ClusterId(id),
        name,
        table: UserTable::default(),
        ledger: Ledger::default(),
    });
    all[0].edit(FIRST, 10);
    settle(&mut all, &PAIRS);
    all
}

fn merged(name: &'static str, earlier: &str, later: &str) -> [Cluster; 3] {
    let mut all = clusters(name);
    all[0].edit(earlier, 20);
    all[1].edit(later, 30);
    settle(&mut all, &PAIRS);
    all
}

#[test]
fn a_revocation_survives_a_concurrent_edit() {
    for (one, other, allowed, denied) in [
        ("resetpass >new", "-flushall", ">new,on,GET k", ">old,FLUSHALL"),
        ("resetpass >new", ">extra", ">new,>extra", ">old"),
        ("resetpass >new", "nopass", ">new", ">old"),
        ("off", ">extra", ">old,>extra", "on"),
        ("-@write", "-get", "TTL k", "GET k,SET k v"),
        ("-config +config|get", "-del", "CONFIG GET a", "CONFIG SET a b,DEL k"),
        ("-select +select|1", "-get", "SELECT 1", "SELECT 2,GET k"),
        ("resetkeys %R~a*", "resetkeys ~ab* ~c", "GET abc", "GET a,GET c,SET abc v"),
        ("resetchannels &a", "-get", "PUBLISH a m", "PUBLISH b m"),
        ("-get", "(~* +get)", "TTL k", "GET k"),
    ] {
        for [it, ..] in [merged("app", one, other), merged("app", other, one)] {
            assert!(allowed.split(',').all(|probe| it.allows(probe)), "{one} and {other}");
            assert!(!denied.split(',').any(|probe| it.allows(probe)), "{one} and {other}");
        }
    }
    let [it, ..] = merged("app", "namespaces=a,b", "namespaces=b,c");
    assert_eq!(it.user().unwrap().rights().namespaces().unwrap(), ["b"]);
}

#[test]
fn the_later_of_two_replacements_sets_the_password() {
    let [it, ..] = merged("app", "resetpass >a", "resetpass >b");
    assert_eq!([">old", ">a", ">b"].map(|probe| it.allows(probe)), [false, false, true]);
}

#[test]
fn removing_one_of_two_passwords_keeps_the_others() {
    for (earlier, kept) in [("nopass", ">b"), ("<old >new", ">new")] {
        let mut all = clusters("app");
        all[0].edit(">b", 15);
        settle(&mut all, &PAIRS);
        all[0].edit(earlier, 20);
        all[1].edit("<old", 30);
        settle(&mut all, &PAIRS);
        assert!(all[0].allows(kept) && !all[0].allows(">old"), "{earlier}");
    }
}

#[test]
fn a_deletion_wins_and_is_reported_until_the_user_is_created_again() {
    let mut all = merged("app", DELETE, "-flushall");
    for it in &all {
        assert_eq!(it.rules(), None);
        assert!(merged_users_line(&it.ledger, 40).unwrap().contains("user `app`"));
        assert_eq!(merged_users_line(&it.ledger, u64::MAX), None);
    }
    all[1].edit("on >again +@all", 5);
    settle(&mut all, &PAIRS);
    assert!(all[0].allows(">again") && all[0].allows("FLUSHALL") && !all[0].allows(">old"));
    assert_eq!(merged_users_line(&all[0].ledger, 40), None);
}

#[test]
fn resetting_the_default_user_does_not_undo_a_new_password() {
    let [it, ..] = merged("default", "resetpass >new", DELETE);
    assert!(it.allows(">new") && !it.allows(">old"));
}

#[test]
fn an_old_revocation_holds_after_many_more() {
    let mut all = clusters("app");
    for number in 0..30 {
        all[0].edit(&format!("resetpass >p{number}"), 20);
    }
    all[1].edit(">extra", 90);
    settle(&mut all, &PAIRS);
    assert!(all[1].allows(">p29") && !all[1].allows(">old"));
    assert!(encode(&all[1].ledger).len() < 500);
}

#[test]
fn a_later_change_of_a_release_without_histories_is_taken() {
    let mut all = clusters("app");
    all[2].edit("resetpass >new", 20);
    all[2].ledger.histories.clear();
    settle(&mut all, &PAIRS);
    assert!(all[0].allows(">new") && !all[0].allows(">old"));
}

#[test]
fn a_history_keeps_its_stored_form() {
    let [mut it, ..] = clusters("app");
    it.edit(DELETE, 20);
    let json = concat!(
        r#"{"app":{"base_ms":0,"merged_ms":0,"deleted":{"1":20},"enabled":{"1":20},"#,
        r#""passwords":{"1":20},"rights":{"1":20},"revoked":{"0":{"1":20}}}}"#,
    );
    assert_eq!(encode(&it.ledger.histories), json);
}

/// Each edit, and the probe that it grants.
const EDITS: [(&str, &str); 12] = [
    (DELETE, ""),
    ("off", ""),
    ("on", "on"),
    ("resetpass >a", ">a"),
    ("resetpass >b", ">b"),
    (">old", ">old"),
    ("-get", ""),
    ("+get", "GET k"),
    ("-@write", ""),
    ("+set", "SET k v"),
    ("resetkeys ~k*", ""),
    ("allkeys", "TTL x"),
];
const PROBES: [&str; 7] = ["on", ">a", ">b", ">old", "GET k", "SET k v", "TTL x"];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each step is a cluster, an edit, a time on a clock that may be off, and perhaps a peer.
    #[test]
    fn three_clusters_converge_and_only_one_that_saw_a_revocation_undoes_it(
        steps in prop::collection::vec((0..3usize, 0..EDITS.len(), 11..40u64, 0..5usize), 0..20),
        order in Just(PAIRS.to_vec()).prop_shuffle(),
    ) {
        let mut all = clusters("app");
        // The steps that each cluster has seen, and the revocations that must hold.
        let mut seen: [BTreeSet<usize>; 3] = Default::default();
        let mut revoked: Vec<(usize, &str)> = Vec::new();
        let mut deletions = BTreeSet::new();
        let mut is_recreated = false;
        for (step, (at, edit, now_ms, from)) in steps.into_iter().enumerate() {
            let (before, (line, granted)) = (all[at].clone(), EDITS[edit]);
            if before.rules().is_none() {
                all[at].edit(FIRST, now_ms);
                deletions.retain(|it| !seen[at].contains(it));
                is_recreated = true;
            } else {
                all[at].edit(line, now_ms);
                deletions.extend((line == DELETE).then_some(step));
                revoked.retain(|(it, probe)| *probe != granted || !seen[at].contains(it));
                let lost = PROBES.into_iter().filter(|it| before.allows(it) && !all[at].allows(it));
                revoked.extend(lost.map(|probe| (step, probe)));
            }
            seen[at].insert(step);
            if let Some(peer) = all.get(from).cloned() {
                all[at].pull(&peer);
                seen[at] = &seen[at] | &seen[from];
            }
        }
        settle(&mut all, &order);
        prop_assert!(deletions.is_empty() || all[0].rules().is_none());
        // A user that was created again is a new one.
        prop_assert!(is_recreated || !revoked.iter().any(|(_, probe)| all[0].allows(probe)));
        all[2].edit("reset on >last ~* +get", 11);
        let last = all[2].rules();
        settle(&mut all, &order);
        prop_assert_eq!(all[0].rules(), last);
    }
}
