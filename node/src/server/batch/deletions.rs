//! Tells the backend which client is about to flush, clean or delete many keys.

use super::Batch;
use flotilla_eval::{BulkClean, CleanCursor};
use flotilla_protocol::command::{Command, Id};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};

/// A `DEL` or `UNLINK` of this many keys is a bulk delete, and worth a round trip to every group.
const BULK_KEYS_MIN: usize = 1_000;
/// A connection's further ones get no note for this long. Archives list notes that are up to 5 s
/// apart as one series anyway.
const NOTE_INTERVAL: Duration = Duration::from_secs(2);

#[inline]
pub(super) fn deletes_many_keys(command: &Command) -> bool {
    command.args.len() > BULK_KEYS_MIN && matches!(command.spec.id, Id::Del | Id::Unlink)
}

pub(crate) fn deletes_in_bulk(command: &Command) -> bool {
    matches!(command.spec.id, Id::FlushDb | Id::FlushAll)
        || command.is_clean()
        || deletes_many_keys(command)
}

/// The command as text, unless it is a dry run, a later step of a clean, or an invalid clean.
pub(crate) fn describe_deletion(command: &Command) -> Option<String> {
    if !command.is_clean() {
        return Some(command.spec.name.to_ascii_uppercase());
    }
    let clean = BulkClean::parse(&command.args[2..]).ok()?;
    let is_first = clean.cursor.clone().unwrap_or_default() == CleanCursor::default();
    (is_first && !clean.dry_run).then(|| format!("FLOTILLA CLEAN {clean}"))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    pub(super) async fn note_deletion(&mut self, command: &Command) {
        let Ok(view) = self.session.view() else { return };
        if deletes_many_keys(command) {
            let noted = self.session.noted_delete;
            if noted.is_some_and(|(id, at)| id == view.namespace && at.elapsed() < NOTE_INTERVAL) {
                return;
            }
            self.session.noted_delete = Some((view.namespace, Instant::now()));
        }
        let (peer, state) = (&self.session.record.peer, self.session.record.state());
        let client =
            format!("addr={peer} user={} name={}", state.user(), state.name.escape_ascii());
        if self.session.is_forwarding() {
            let datacenter = self.session.shared.backend.datacenter();
            self.deleter = Some(format!("{client} forwarded-from={datacenter}"));
        }
        self.session.shared.backend.clone().note_deletion(view, command.clone(), client).await;
    }
}
