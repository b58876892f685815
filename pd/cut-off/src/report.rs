//! Prints the result of `cut-off apply`. Skipped keys are printed at once, as there may be millions.

use super::journal::Kind;
use super::plan::{Reason, SavedKey};
use super::record::{Op, amount_json, text};
use flotilla_base::text::printable;
use flotilla_model::{Amount, Type};
use serde_json::json;

#[derive(Default)]
pub(super) struct Report {
    json: bool,
    pub(super) dry_run: bool,
    applied: u64,
    /// Those of `applied` that are deleted, that lose some elements, and that are merged.
    deleted: u64,
    reduced: u64,
    merged: u64,
    /// The keys, also partly merged ones, that get a value which the home may have deleted.
    pub(super) unchecked: u64,
    pub(super) already_applied: u64,
    /// Those of `already_applied` that have changed afterwards.
    pub(super) superseded: u64,
    pub(super) skipped: u64,
    /// The records that are known not to have been acknowledged.
    pub(super) unacknowledged: u64,
    /// Whether every standby has the writes.
    pub(super) replicated: bool,
}

/// The reason's name and its explanation.
fn describe(reason: &Reason) -> (&'static str, String) {
    let (name, detail): (_, &str) = match reason {
        Reason::Changed => ("changed", "it was written or deleted since"),
        Reason::Gone => {
            ("changed", "it was emptied or deleted since: --merge --recreate creates it again")
        }
        Reason::Expired => ("expired", "its expiry has passed"),
        Reason::Outlived { is_changed: false } => (
            "expired",
            "its expiry has passed, but the key still exists: --delete-expired deletes what has expired",
        ),
        Reason::Outlived { is_changed: true } => (
            "expired",
            "its expiry has passed, but the key still exists, and may have changed since",
        ),
        Reason::Ambiguous => {
            ("ambiguous", "one region lacks a value, which was removed, has expired or was lost")
        }
        Reason::Unverifiable => ("unverifiable", "it exists, and its records have no `base`"),
        Reason::OtherHistory => (
            "unverifiable",
            "it was saved against a region that was cut off itself, so this home may have had the \
             write, and a client may have deleted it",
        ),
        Reason::Uncertain => ("uncertain", "an interrupted run may have applied it"),
        Reason::Partial => {
            ("partial", "some writes were applied, and the key or its records differ now")
        }
        Reason::Refused(error) => ("refused", error.as_str()),
        Reason::Locked => {
            ("locked", "a restore wrote only a part of it: repeat `flotilla restore`")
        }
        Reason::Unfinished(cause) => {
            return ("partial", format!("only some writes were applied: {cause}"));
        }
        Reason::Unmerged(left) => {
            return ("unmerged", format!("the merge leaves out {left} of its records"));
        }
        Reason::Linked(key) => {
            let key = printable(key);
            return ("linked", format!("one write may have changed it and the skipped \"{key}\""));
        }
    };
    (name, detail.to_owned())
}

impl Report {
    pub(super) fn start(json: bool, dry_run: bool) -> Report {
        if json {
            print!("{{\n  \"skipped\": [");
        }
        Report { json, dry_run, ..Report::default() }
    }

    pub(super) fn keys(&self) -> u64 {
        self.applied + self.already_applied + self.skipped
    }

    pub(super) fn apply(&mut self, kind: Kind) {
        self.applied += 1;
        self.deleted += u64::from(kind == Kind::Delete);
        self.reduced += u64::from(kind == Kind::Remove);
        self.merged += u64::from(kind == Kind::Merge);
    }

    pub(super) fn skip(&mut self, namespace: &str, saved: &SavedKey, reason: &Reason) {
        let exists = matches!(reason, Reason::Outlived { .. });
        let ((reason, detail), key) = (describe(reason), &saved.key);
        let mut entry =
            json!({ "namespace": namespace, "key": text(key), "reason": reason, "detail": detail });
        if exists {
            entry["exists"] = true.into();
        }
        let mut line =
            format!("skipped \"{}\" in `{namespace}`: {reason} ({detail})", printable(key));
        let mut counters: Vec<_> = saved.effective().filter(|it| it.op == Op::Increment).collect();
        counters.sort_by_key(|it| &it.name);
        let mut fields = Vec::new();
        // A counter has a record for each of its totals, and a restart begins a new total.
        for totals in counters.chunk_by(|a, b| a.name == b.name) {
            let amount = totals
                .iter()
                .try_fold(Amount::Integer(0), |sum, it| Some(sum.plus(it.lost_amount()?)));
            line += &amount
                .map_or("; lost amount unknown".to_owned(), |it| format!("; lost amount {it}"));
            let amount = amount.map(amount_json);
            if let Some(noun) = totals[0].ty.and_then(Type::element_label) {
                line += &format!(" in {noun} \"{}\"", printable(&totals[0].name));
                fields.push(json!({ noun: text(&totals[0].name), "amount": amount }));
            } else {
                entry["amount"] = amount.into();
            }
        }
        if !fields.is_empty() {
            entry["amounts"] = fields.into();
        }
        match self.json {
            true => print!("{}\n    {entry}", if self.skipped == 0 { "" } else { "," }),
            false => println!("{line}"),
        }
        self.skipped += 1;
    }

    pub(super) fn finish(&self, complete: bool) {
        let Report { json, dry_run, applied, already_applied, superseded, skipped, .. } = *self;
        let Report { deleted, reduced, merged, replicated, unacknowledged, unchecked, .. } = *self;
        if json {
            println!(
                "\n  ],\n  \"applied\": {applied},\n  \"already_applied\": {already_applied},\n  \
                 \"deleted\": {deleted},\n  \"reduced\": {reduced},\n  \"merged\": {merged},\n  \
                 \"replicated\": {replicated},\n  \"unacknowledged\": {unacknowledged},\n  \
                 \"unchecked\": {unchecked},\n  \
                 \"superseded\": {superseded},\n  \"complete\": {complete},\n  \"dry_run\": \
                 {dry_run}\n}}"
            );
            return;
        }
        let verb = if dry_run { "would be applied" } else { "applied" };
        println!("keys: {applied} {verb}, {already_applied} already applied, {skipped} skipped");
        let written = applied - deleted - reduced - merged;
        if written < applied {
            println!(
                "of the {applied}: {written} written, {deleted} DELETED, {reduced} with elements \
                 removed, {merged} merged"
            );
        }
        if unchecked > 0 {
            println!(
                "keys that get a value which a client may have deleted since: {unchecked}; the home \
                 may no longer show such a delete"
            );
        }
        if superseded > 0 {
            println!(
                "{superseded} that the journal lists as applied were written or deleted later"
            );
        }
        if skipped > 0 {
            println!(
                "keep the file: only it has the skipped writes (--merge adds elements to `changed` \
                 keys, and --independent applies `linked` ones)"
            );
        }
        if dry_run {
            println!("dry run: nothing was done");
        }
    }
}
