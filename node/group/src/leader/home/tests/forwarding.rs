//! What a forwarding port needs from groups that are not open.

use super::*;
use crate::messages::recorded::{Recording, ReplyAddress, unrecordable};
use crate::messages::script::{require_open_home, unwrap_script_error};
use crate::messages::transaction::Transaction;
use crate::sync::{cursor, reconcile};
use bytes::Bytes;
use flotilla_protocol::command::Command;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;

fn forwarded(name: &str, body: &str) -> Command {
    let mut call = seal_unrestricted(command(&format!("{name} {body} 1 k")));
    require_open_home(&mut call);
    call
}

fn transaction(then: Vec<Command>) -> Ask {
    Ask::Transact(Transaction { then, ..Transaction::default() })
}

/// An open home in cluster 2, and its standby in cluster 1.
fn home_and_standby() -> (Solo, Solo) {
    let [mut standby, mut home] = Solo::pair();
    home.leader.policy.shipped_level = FormatLevel::THREE;
    home.set_peers(1, &[], &[]);
    standby.set_peers(1, &[2], &[]);
    home.assign(1, 2);
    standby.assign(1, 2);
    (home, standby)
}

impl Solo {
    fn wait_anywhere(&mut self, keys: &[Bytes], ty: Type) -> oneshot::Receiver<WaitResult> {
        let wait = Wait { keys: keys.to_vec(), ty, waited: Duration::ZERO, max: WAIT_MAX };
        let ((answer, result), clock) = (oneshot::channel(), self.clock());
        self.leader.wait_anywhere(&self.rows, clock, wait, answer).unwrap();
        result
    }

    fn has_earlier_writes(&mut self, epoch: u64, cluster: u8) -> bool {
        let view = View::new(&self.rows, &mut self.leader.run.overlay);
        let assignment = statement(epoch, cluster).home;
        crate::sync::home::has_earlier_writes(&view, &self.leader.context, assignment).unwrap()
    }

    /// A group whose peers 2 and 3 have stated that `home` is the first home.
    fn of_three(home: u8) -> Solo {
        let mut solo = Solo::linked(&[2, 3]);
        solo.hear(2, &statement(1, home));
        solo.hear(3, &statement(1, home));
        solo
    }
}

#[test]
fn a_closed_group_treats_a_forwarded_script_like_a_write() {
    let (_, mut solo) = home_and_standby();
    let script = || forwarded("EVAL", "redis.pcall('set',KEYS[1],1);return(1)");
    assert!(show(&solo.exec(vec![script()])[0]).starts_with(READONLY));
    assert!(show(&solo.exec(vec![forwarded("FCALL", "f")])[0]).starts_with(READONLY));
    assert!(show(&solo.ask(transaction(vec![command("GET k"), script()]))).starts_with(READONLY));
    assert_eq!(solo.exec(vec![forwarded("EVAL_RO", "return(1)")]), [Reply::Int(1)]);
    assert_eq!(solo.read_by_script("EVAL"), ":0", "other scripts still run");

    solo.assign(2, 1);
    let (answer, mut outcomes) = oneshot::channel();
    solo.submit(Work::Exec { commands: vec![script()], answer });
    solo.land();
    assert_eq!(outcomes.try_recv().unwrap(), [Outcome::NotApplied { leader: None }]);
    solo.hear(2, &statement(2, 1));
    assert_eq!(solo.exec(vec![script()]), [Reply::Int(1)]);
    solo.lose_lease();
    assert_eq!(solo.exec(vec![script()]), [no_lease()]);
}

#[test]
fn the_error_of_a_forwarded_script_cannot_pass_for_a_refusal() {
    let (mut solo, _) = home_and_standby();
    for end in ["return{err='READONLY\\32no'}", "error({err='READONLY\\32no'})"] {
        let script = || vec![forwarded("EVAL", &format!("redis.call('incr',KEYS[1]);{end}"))];
        let reply = solo.exec(script()).remove(0);
        assert!(!reply.is_error());
        assert!(show(&unwrap_script_error(reply)).starts_with("-READONLY no"));
        assert!(show(&solo.ask(transaction(script()))).starts_with("*1 -READONLY no"));
    }
    assert_eq!(solo.line("GET k"), "$1 4");
    let nested = solo.exec(vec![forwarded("EVAL", "return{{err='no'}}")]).remove(0);
    assert!(matches!(unwrap_script_error(nested), Reply::Array(_)));
}

#[test]
fn merged_writes_wake_clients_that_wait_in_a_standby() {
    let in_group = vec!["s".into(), StreamWait::Undelivered("g".into()).encode()];
    for (keys, ty, push, pop) in [
        (words("q"), Type::List, "RPUSH q a", "LPOP q"),
        (words("z"), Type::SortedSet, "ZADD z 1 a", "ZPOPMIN z"),
        (in_group, Type::Stream, "XADD s * f a", "XREADGROUP GROUP g c STREAMS s >"),
    ] {
        let (mut home, mut standby) = home_and_standby();
        assert_eq!(home.line("XGROUP CREATE s g 0 MKSTREAM"), "+OK");
        // The second round waits only if the home's pop was replicated too.
        for _ in 0..2 {
            standby.pull(&home);
            let mut waiting = standby.wait_anywhere(&keys, ty);
            assert!(waiting.try_recv().is_err(), "{push}");
            home.line(push);
            standby.pull(&home);
            assert_eq!(waiting.try_recv(), Ok(WaitResult::Ready(keys[0].clone())), "{push}");
            home.line(pop);
        }
    }
}

#[test]
fn a_merged_write_breaks_a_watch_from_before_the_home_opened() {
    let (mut former, mut next) = home_and_standby();
    former.line("SET k old");
    next.assign(9, 1);
    assert!(next.is_held("SET k new"));
    let (changed, unchanged) = (next.watches("k"), next.watches("other"));
    next.pull(&former);
    next.hear(2, &statement(9, 1));
    assert_eq!(next.transact(changed, &["SET k new"]), "*-1");
    assert_eq!(next.transact(unchanged, &["SET other new"]), "*1 +OK");
}

#[test]
fn a_standby_has_earlier_writes_once_the_former_home_has_stated_the_assignment() {
    let mut solo = Solo::of_three(2);
    assert!(solo.has_earlier_writes(1, 2) && !solo.has_earlier_writes(2, 3));
    solo.hear(3, &statement(2, 3));
    assert!(!solo.has_earlier_writes(2, 3));
    solo.hear(2, &statement(2, 3));
    assert!(solo.has_earlier_writes(2, 3));
}

#[test]
fn earlier_writes_of_a_fenced_home_are_awaited_until_it_is_reconciled_or_removed() {
    let [mut reconciled, mut removed] = [2, 2].map(Solo::of_three);
    for solo in [&mut reconciled, &mut removed] {
        solo.set_peers(2, &[3], &[2]);
        solo.hear(3, &statement(2, 3));
        assert!(!solo.has_earlier_writes(2, 3));
    }
    let row = reconcile::Reconciliation(
        [((ClusterId(2), ClusterId(3)), (HOME.incarnation, vec![SlotRange::ALL]))].into(),
    );
    reconciled.rows.insert(keys::single(keys::LEVELS), row.encode());
    reconciled.restart();
    removed.set_peers(3, &[3], &[]);
    assert!(reconciled.has_earlier_writes(2, 3) && removed.has_earlier_writes(2, 3));
}

#[test]
fn a_former_home_awaits_earlier_writes_only_of_its_successors() {
    let mut solo = Solo::of_three(1);
    solo.assign(2, 2);
    assert!(solo.has_earlier_writes(2, 2), "cluster 3 may be down");
    solo.assign(3, 3);
    assert!(!solo.has_earlier_writes(3, 3));
}

#[test]
fn earlier_writes_of_a_silent_cluster_are_awaited_only_if_the_home_may_have_some() {
    let mut solo = Solo::linked(&[2, 3]);
    solo.assign(2, 2);
    assert!(!solo.has_earlier_writes(2, 2));
    solo.hear(2, &statement(2, 2));
    assert!(solo.has_earlier_writes(2, 2));

    let ((origin, group), mut of_home) = cursor::read_all(&solo.rows).unwrap().pop_first().unwrap();
    of_home.vector.push((ClusterId(3), Stamp { hlc: Hlc(1), cluster: ClusterId(3) }));
    solo.rows.insert(keys::cursor(origin, group), of_home.encode());
    solo.restart();
    assert!(!solo.has_earlier_writes(2, 2));
}

#[test]
fn from_level_5_a_standby_keeps_its_earlier_writes_while_the_former_home_returns() {
    for (level, is_kept) in [(FormatLevel::FOUR, false), (FormatLevel::FIVE, true)] {
        let mut solo = Solo::of_three(2);
        solo.set_peers(2, &[3], &[2]);
        let row = reconcile::Reconciliation(
            [((ClusterId(2), ClusterId(3)), (HOME.incarnation, vec![SlotRange::ALL]))].into(),
        );
        solo.rows.insert(keys::single(keys::LEVELS), row.encode());
        solo.restart();
        solo.leader.policy.level = level;
        solo.leader.set_policy(solo.leader.policy);
        solo.hear(3, &statement(2, 3));
        solo.set_peers(3, &[2, 3], &[]);
        assert_eq!(solo.has_earlier_writes(2, 3), is_kept);
        solo.hear(3, &statement(3, 3));
        assert!(!solo.has_earlier_writes(3, 3), "each assignment is checked again");
    }
}

#[test]
fn a_write_is_recorded_only_under_the_assignment_that_it_was_sent_for() {
    let sent_for = |epoch| Recording {
        address: ReplyAddress { cluster: ClusterId(2), slot: Slot(3), id: 4 },
        home: statement(epoch, 1).home,
        is_command: true,
    };
    let mut solo = Solo::strict();
    assert_eq!(solo.leader.refuse_recording(&sent_for(1)), None);
    // The home has been elsewhere, where the write may have been sent again.
    solo.assign(3, 1);
    solo.hear(2, &statement(3, 1));
    assert!(show(&solo.leader.refuse_recording(&sent_for(1)).unwrap()).starts_with("-TRYAGAIN"));
    assert_eq!(solo.leader.refuse_recording(&sent_for(3)), None);
    solo.leader.policy.shipped_level = FormatLevel::FOUR;
    assert_eq!(solo.leader.refuse_recording(&sent_for(3)), Some(unrecordable()));
}
