//! Executes a write and watches its key with nothing in between, so that the caller can later undo
//! exactly that write. MOVE needs this for the copy in its target database.

use crate::leader::{Leader, LeaderClock};
use crate::messages::transaction::{WatchStart, watch_reply};
use crate::proposer::JobId;
use flotilla_model::view::Rows;
use flotilla_protocol::command::Command;
use std::io;

impl Leader {
    /// Replies with the watch if the command wrote its first key, and else with the command's
    /// reply.
    pub(super) fn write_and_watch(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        job: JobId,
    ) -> io::Result<()> {
        let key = command.first_key().cloned().unwrap_or_default();
        let slot = self.policy.slot(&key);
        let before = self.run.overlay.watches.watch(slot, &key, clock.now);
        self.command(rows, clock, (job, 0), command)?;
        let proposer = &mut self.run;
        if !proposer.overlay.watches.is_unchanged(slot, &key, before) {
            let change = proposer.overlay.watches.watch(slot, &key, clock.now);
            let since = WatchStart { term: proposer.term, run: proposer.number, change, end_ms: 0 };
            proposer.record(job, 0, watch_reply(since, [0]));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::messages::transaction::{Ask, AskRequest, watched};
    use crate::testing::{GROUP, Solo, command, show, words};

    #[test]
    fn only_writes_after_the_command_break_the_watch() {
        let mut solo = Solo::new(false);
        for (interferes, undone) in [(false, "*1 :1"), (true, "*-1")] {
            let reply = solo.ask(Ask::WriteAndWatch(command("SETNX k mine")));
            let watches = watched(GROUP, words("k"), &reply).unwrap();
            if interferes {
                solo.line("SET k mine");
            }
            assert_eq!(solo.transact(watches, &["DEL k"]), undone);
        }
        assert_eq!(show(&solo.ask(Ask::WriteAndWatch(command("SETNX k other")))), ":0");
    }

    #[test]
    fn the_request_has_fixed_bytes() {
        let request = AskRequest { group: GROUP, ask: Ask::WriteAndWatch(command("DEL k")) };
        let bytes = request.encode();
        assert!(bytes.ends_with(b"\x3c\x02\x03DEL\x01k"), "{bytes:?}");
        assert_eq!(AskRequest::decode(&bytes), Ok(request));
    }
}
