//! The leader's background work for secondary indexes: builds, and updates that were deferred.

use super::{Leader, LeaderClock};
use flotilla_eval::Txn;
use flotilla_model::view::{Rows, View};
use std::io;

impl Leader {
    /// Does one step of that work, in an entry of its own.
    pub(super) fn maintain_indexes(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        self.maintenance.indexing = false;
        let has_none = !View::new(rows, &mut self.run.overlay).may_have_indexes();
        if has_none || self.restore_lock || self.run.is_stopped() {
            return Ok(());
        }
        let at = self.next_context(rows, clock, false)?;
        let mut txn =
            Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        self.maintenance.indexing = flotilla_eval::maintain_indexes(&mut txn)?;
        self.close();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::messages::backup::{Definitions, Progress, Step};
    use crate::messages::transaction::Ask;
    use crate::testing::{Solo, command, show};
    use flotilla_eval::search::gather::{Incomplete, Results};
    use flotilla_eval::search::{Call, Request};
    use flotilla_model::index::Catalog;
    use flotilla_protocol::resp::Protocol;

    fn create(solo: &mut Solo) {
        let request = Request::parse(&command("FT.CREATE i SCHEMA t TAG"));
        let Ok(Request::Create(definition)) = request else { panic!("{request:?}") };
        assert_eq!(show(&solo.exec(vec![Call::Create(&definition).command()])[0]), "+OK");
    }

    fn count(solo: &mut Solo) -> Result<String, Incomplete> {
        let command = command("FT.SEARCH i @t:{x} LIMIT 0 0");
        let Ok(Request::Search(search)) = Request::parse(&command) else { panic!("a search") };
        let mut results = Results::new(&search);
        results.add(solo.exec(vec![Call::Search(&command, "".into()).command()]).remove(0))?;
        results.finish(Protocol::Resp2).map(|reply| show(&reply))
    }

    fn housekeep(solo: &mut Solo) -> bool {
        solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
        solo.land();
        solo.leader.maintenance.indexing
    }

    #[test]
    fn a_new_leader_continues_a_build_and_then_goes_idle() {
        let mut solo = Solo::new(false);
        solo.exec((0..3500).map(|key| command(&format!("HSET {key} t x"))).collect());
        create(&mut solo);
        assert!(housekeep(&mut solo));
        solo.restart();
        assert_eq!(count(&mut solo), Err(Incomplete::Building));
        solo.transact(Vec::new(), &["DEL 1", "HSET 2 t y", "HSET new t x"]);
        while housekeep(&mut solo) {}
        assert_eq!(count(&mut solo).unwrap(), "*1 :3499");
        let entries = solo.log.len();
        assert!(!housekeep(&mut solo) && solo.log.len() == entries);
    }

    #[test]
    fn a_restore_defines_the_indexes_of_its_backup() {
        let (mut source, mut target) = (Solo::new(false), Solo::new(false));
        create(&mut source);
        let indexes = Catalog::decode(&source.rows[&Catalog::ROW]).unwrap();
        let definitions = Definitions { indexes, ..Definitions::default() };
        let commit = Step::Commit { attempt: 0, batches: 0, definitions };
        for step in [Step::Begin(Progress::default()), commit] {
            target.ask(Ask::Backup(Box::new(step)));
        }
        target.line("HSET k t x");
        while housekeep(&mut target) {}
        assert_eq!(count(&mut target).unwrap(), "*1 :1");
    }
}
