//! The questions that each subcommand which stops a member or removes data asks about the state
//! after it. A declaration that its command does not use is dead code, which fails the lint.

use flotilla_topology::regions::Question::{self, Survive, Write};

pub const OK_TO_STOP: &[Question] = &[Write];
pub const STOP_LINK: &[Question] = &[Write];
pub const DROP: &[Question] = &[Survive, Write];
pub const FORCE_RECOVER: &[Question] = &[Survive];
pub const REPAIR: &[Question] = &[Survive];
pub const CLEAN: &[Question] = &[Survive];
pub const RESTORE: &[Question] = &[Survive];
pub const APPLY_CUT_OFF: Question = Write;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::siblings::runnable;
    use clap::CommandFactory;
    use flotilla_procedures::questions::{FAILOVER, REWIND, SWITCHOVER};

    const ASKING: &[(&str, &[Question])] = &[
        ("member ok-to-stop", OK_TO_STOP),
        ("link pause, link fence, link remove", STOP_LINK),
        ("namespace drop", DROP),
        ("member force-recover", FORCE_RECOVER),
        ("node repair", REPAIR),
        ("clean", CLEAN),
        ("restore", RESTORE),
        ("cut-off apply", &[APPLY_CUT_OFF]),
        ("failover", &[FAILOVER]),
        ("switchover, namespace home", &[SWITCHOVER]),
        ("failback", &[REWIND, SWITCHOVER]),
        ("link rejoin, recover", &[REWIND]),
    ];

    /// The subcommands that ask nothing, and why they need not.
    const HARMLESS: &[(&str, &str)] = &[
        ("node, pd, syncer, witness", "starts a member"),
        ("status, lag, verify, census, operations, definitions diff", "only reads"),
        ("link list, member list, namespace list, user list", "only reads"),
        ("top, events, report", "only reads"),
        ("cert operator", "reaches no cluster"),
        ("backup, export", "changes no copy in a cluster"),
        ("cert authority, cert issue, cert show, config check, host check", "reaches no cluster"),
        ("topology check, topology render, completions, man", "reaches no cluster"),
        ("link add, link resume, link rewind, link merge, namespace sync", "only replicates"),
        ("link return", "lifts a fence, but orders no rewind"),
        ("member drain, member replace, namespace alter", "each group keeps its log and a quorum"),
        ("member remove", "PD refuses a member that is alive or has replicas"),
        ("namespace create, namespace colocate, namespace publish", "changes no key"),
        ("namespace apply", "creates no empty home beside a copy, and moves no home"),
        ("namespace split", "PD deletes the old groups only once the new ones serve"),
        ("namespace end-loading", "changes no key, and says what clients may miss"),
        ("namespace snapshot, namespace purge-log", "keeps all rows, and the log that peers lack"),
        ("operations pause, operations resume, operations cancel", "each group keeps a quorum"),
        ("operations transfer-leader", "changes no replica"),
        ("user set, user delete, user reset, definitions copy", "changes no key"),
        ("import", "a Redis client without PD; --flush says that its deletions replicate"),
        ("demo, demo-ctl, chaos, simulate, fuzz, bench", "a test tool"),
    ];

    #[test]
    fn every_subcommand_asks_a_question_or_is_harmless_for_a_reason() {
        let asking = ASKING.iter().filter(|row| !row.1.is_empty()).map(|row| row.0);
        let harmless = HARMLESS.iter().filter(|row| !row.1.is_empty()).map(|row| row.0);
        let mut listed = Vec::from_iter(asking.chain(harmless).flat_map(|names| names.split(", ")));
        for (name, _) in runnable(&crate::cli::Cli::command()) {
            let at = listed.iter().position(|it| *it == name);
            listed.remove(at.unwrap_or_else(|| panic!("add `{name}` to ASKING or HARMLESS")));
        }
        assert!(listed.is_empty(), "listed twice, or no subcommands: {listed:?}");
    }
}
