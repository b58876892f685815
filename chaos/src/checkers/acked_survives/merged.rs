//! `acked_survives` for keys that several clusters write concurrently. The converged value must
//! follow the merge rules: increments add up, and other writes are last-writer-wins. Clients cannot
//! compare HLC timestamps across clusters, but within a cluster they follow the write order. So the
//! winning write must not have been overwritten in its own cluster.
//!
//! This relies on each value being written only once across all histories.
//!
//! The check is skipped after a fence.

use super::{Cells, INVARIANT, broken_counter, broken_value, missing, named, written};
use crate::checkers::{Finals, Violation};
use crate::history::{History, Op, Record};

/// What one cluster did to a cell: writes of it, and deletes of the whole key.
struct Part<'a> {
    writes: &'a [&'a Record],
    deletes: &'a [&'a Record],
}

/// Checks what was read in the end against the histories of all clusters that wrote.
pub fn check_merged(histories: &[History], finals: &Finals) -> Vec<Violation> {
    let cells: Vec<Cells<'_>> = histories.iter().map(Cells::of).collect();
    let mut violations = Vec::new();
    for ((key, field), found) in finals {
        let parts = cells.iter().map(|cells| {
            let (writes, deletes) = cells.of_cell(key, field.as_deref());
            Part { writes, deletes }
        });
        if let Some(what) = broken(&parts.collect::<Vec<_>>(), found) {
            let what = format!("{}, written by several clusters: {what}", named(key, field));
            violations.push(Violation { invariant: INVARIANT, what });
        }
    }
    violations
}

fn broken(parts: &[Part<'_>], found: &Option<String>) -> Option<String> {
    let writes: Vec<&Record> = parts.iter().flat_map(|part| part.writes).copied().collect();
    if writes.iter().any(|record| record.op == Op::Incr) {
        let deletes: Vec<&Record> = parts.iter().flat_map(|part| part.deletes).copied().collect();
        return broken_counter(&writes, &deletes, found);
    }
    match found {
        Some(value) => {
            let wrote = |part: &&Part<'_>| {
                part.writes.iter().any(|record| written(&record.op) == Some(value))
            };
            let writer = parts.iter().find(wrote).unwrap_or(&Part { writes: &[], deletes: &[] });
            broken_value(writer.writes, writer.deletes, value)
        }
        // One delete is enough, of any cluster, unless that cluster itself has written later.
        None => {
            let deleted = |part: &Part<'_>| {
                part.deletes.iter().any(|delete| delete.took_effect() != Some(false))
                    && missing(part.writes, part.deletes).is_none()
            };
            if parts.iter().any(deleted) {
                return None;
            }
            parts.iter().find_map(|part| missing(part.writes, part.deletes))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Answer;

    fn record(op: Op, invoked: u64, returned: Option<Answer>) -> Record {
        let returned = returned.map(|answer| (invoked + 1, answer));
        Record { client: 1, key: "k".into(), op, invoked, returned }
    }

    fn set(value: &str, at: u64) -> Record {
        record(Op::Set(value.into()), at, Some(Answer::Done))
    }

    fn verdict(clusters: &[&[Record]], found: Option<&str>) -> Option<String> {
        let histories = clusters.iter().map(|records| History { records: records.to_vec() });
        let finals = [(("k".to_owned(), None), found.map(str::to_owned))].into();
        let found = check_merged(&histories.collect::<Vec<_>>(), &finals);
        found.into_iter().next().map(|violation| violation.what)
    }

    #[test]
    fn increments_of_all_clusters_add_up() {
        let count = |acked: i64, open: usize| -> Vec<Record> {
            let known = (1..=acked).map(|n| record(Op::Incr, n as u64, Some(Answer::Int(n))));
            known.chain((0..open).map(|_| record(Op::Incr, 99, None))).collect()
        };
        let (east, west) = (count(20, 0), count(15, 2));
        for (found, right) in [("34", false), ("35", true), ("37", true), ("38", false)] {
            assert_eq!(verdict(&[&east, &west], Some(found)).is_none(), right, "{found}");
        }
        let one_side = verdict(&[&east, &west], Some("20")).unwrap();
        assert!(
            one_side.ends_with("reads 20 after 35 acknowledged and 2 indeterminate INCR"),
            "{one_side}"
        );
        assert!(verdict(&[&east, &west], None).is_some());
        // Clients cannot know which increments a delete removed.
        let deletes = [record(Op::Del, 5, Some(Answer::Int(1)))];
        assert_eq!(verdict(&[&east, &west, &deletes], Some("3")), None);
    }

    #[test]
    fn what_stands_is_the_last_write_of_one_cluster() {
        let (east, west) = ([set("a", 0), set("b", 5)], [set("c", 0), set("d", 5)]);
        for (found, right) in [("a", false), ("b", true), ("c", false), ("d", true), ("e", false)] {
            assert_eq!(verdict(&[&east, &west], Some(found)).is_none(), right, "{found}");
        }
        assert!(verdict(&[&east, &west], None).unwrap().contains("reads nothing"));
    }

    #[test]
    fn nothing_stands_only_after_a_delete_that_its_cluster_did_not_write_over() {
        let del = |at: u64| record(Op::Del, at, Some(Answer::Int(1)));
        let east = [set("a", 0), set("b", 5)];
        assert_eq!(verdict(&[&east, &[del(0)]], None), None, "the other clock may be ahead");
        assert_eq!(verdict(&[&east, &[set("c", 0), del(5)]], None), None);
        assert!(verdict(&[&east, &[del(0), set("c", 5)]], None).is_some());
        assert!(verdict(&[&[set("a", 0), del(3)], &[]], Some("a")).is_some());
        let nothing_there = record(Op::Del, 9, Some(Answer::Int(0)));
        assert!(verdict(&[&east, &[nothing_there]], None).is_some());
    }
}
