//! Tells the backend which client is about to flush, clean or delete many keys.

use super::Batch;
use flotilla_protocol::command::{Command, Id};
use tokio::io::{AsyncRead, AsyncWrite};

/// A `DEL` or `UNLINK` of this many keys is a bulk delete, and worth a round trip to every group.
const BULK_KEYS_MIN: usize = 1_000;

#[inline]
pub(super) fn deletes_many_keys(command: &Command) -> bool {
    command.args.len() > BULK_KEYS_MIN && matches!(command.spec.id, Id::Del | Id::Unlink)
}

pub(super) fn deletes_in_bulk(command: &Command) -> bool {
    matches!(command.spec.id, Id::FlushDb | Id::FlushAll)
        || command.is_clean()
        || deletes_many_keys(command)
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    pub(super) async fn note_deletion(&mut self, command: &Command) {
        let Ok(view) = self.session.view() else { return };
        let (peer, state) = (&self.session.record.peer, self.session.record.state());
        let client =
            format!("addr={peer} user={} name={}", state.user(), state.name.escape_ascii());
        self.session.shared.backend.clone().note_deletion(view, command.clone(), client).await;
    }
}
