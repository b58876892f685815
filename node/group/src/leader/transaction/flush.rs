//! FLUSHDB inside a transaction or script: all its steps go into the draft, so it is atomic.

use super::Draft;
use crate::leader::{Leader, LeaderClock};
use flotilla_eval::colocation::check_all_keys;
use flotilla_eval::{FLUSH_STEP_KEYS, FlushStep};
use flotilla_model::view::Rows;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::io;

/// The most steps of one flush. Each reads about a mebibyte at most. An unsynced group needs one.
const STEPS_MAX: usize = 64;

impl Leader {
    /// Evaluates a client's FLUSHDB into the draft, and returns its reply.
    pub(super) fn draft_flush(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        draft: &mut Draft,
    ) -> io::Result<Reply> {
        let is_synced = self.run.synced(&self.context, rows)?.is_on();
        let allowed = check_all_keys(&self.policy, is_synced, self.context.slots, command);
        let mut step = match allowed.and_then(|()| FlushStep::first(command)) {
            Ok(step) => step,
            Err(refusal) => return Ok(refusal),
        };
        for _ in 0..STEPS_MAX {
            match FlushStep::after(self.draft_step(rows, clock, &step.command(), draft)?) {
                Ok(None) => return Ok(Reply::Ok),
                Ok(Some(next)) => step = next,
                Err(error) => return Ok(draft.failed_flush.insert(error).clone()),
            }
            if let Some(error) = draft.too_large() {
                return Ok(error);
            }
        }
        let error = Reply::error(format!(
            "ERR not executed: a transaction or script can flush at most {} keys and tombstones, \
             or {STEPS_MAX} MiB, of a synced namespace: call FLUSHDB outside",
            STEPS_MAX * FLUSH_STEP_KEYS
        ));
        Ok(draft.failed_flush.insert(error).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Solo;

    fn filled(synced: bool, steps: usize) -> Solo {
        let mut solo = Solo::new(synced);
        solo.leader.policy.options.colocated = true;
        for step in 0..steps {
            let pairs: String =
                (0..FLUSH_STEP_KEYS).map(|key| format!(" {step}:{key} v")).collect();
            assert_eq!(solo.line(&format!("MSET{pairs}")), "+OK");
        }
        solo
    }

    #[test]
    fn a_flush_is_one_entry_with_the_writes_around_it() {
        for (synced, steps) in [(false, 1), (false, 3), (true, 3)] {
            let mut solo = filled(synced, steps);
            let (watches, entries) = (solo.watches("0:0"), solo.log.len());
            let lines = ["HSET h old 1", "FLUSHDB ASYNC", "DBSIZE", "HSET h new 1", "KEYS *"];
            assert_eq!(solo.transact(vec![], &lines), "*5 :1 +OK :0 :1 *1 $1 h");
            assert_eq!(solo.log.len(), entries + 1);
            assert_eq!(solo.line("DBSIZE"), ":1");
            assert_eq!(solo.line("HKEYS h"), "*1 $3 new");
            assert_eq!(solo.transact(watches, &["SET a 1"]), "*-1");
        }
    }

    #[test]
    fn a_large_command_leaves_nothing_behind_a_flush() {
        for (synced, is_committed) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut solo = filled(synced, 0);
            solo.line(&format!("RPUSH a{}", " x".repeat(20)));
            assert_eq!(solo.attempt("COPY a b"), None);
            solo.step();
            if is_committed {
                (0..40).for_each(|_| solo.step());
                assert_eq!(solo.attempt("COPY a b").as_deref(), Some(":1"));
            }
            assert_eq!(solo.transact(vec![], &["FLUSHDB", "DBSIZE"]), "*2 +OK :0");
            solo.finish_steps();
            assert_eq!(solo.line("RPUSH b new"), ":1");
            assert_eq!(solo.line("DBSIZE"), ":1");
        }
    }

    #[test]
    fn a_refused_flush_deletes_nothing() {
        let mut solo = filled(true, STEPS_MAX);
        let entries = solo.log.len();
        let reply = solo.transact(vec![], &["SET one more", "FLUSHDB"]);
        assert!(reply.starts_with("-ERR not executed") && reply.contains("65536 keys"), "{reply}");
        assert_eq!(solo.transact(vec![], &["FLUSHDB FROM x"]), "*1 -ERR syntax error");
        solo.leader.policy.options.colocated = false;
        assert!(solo.transact(vec![], &["FLUSHDB"]).contains("not colocated"));
        assert_eq!(solo.log.len(), entries);
        assert_eq!(solo.line("DBSIZE"), ":65536");
    }
}
