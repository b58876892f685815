//! Passes an `FT.*` command to the backend, together with the rights that limit its results.

use super::Batch;
use flotilla_protocol::command::{Command, Id};
use tokio::io::{AsyncRead, AsyncWrite};

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Executes an `FT.*` command. All earlier commands have been executed.
    pub(super) async fn search(&mut self, command: Command) {
        let writes = command.spec.is_write();
        if writes {
            self.note_write();
        }
        let reads_keys = command.spec.id == Id::FtSearch;
        let reply = match self.session.view() {
            Err(reply) => reply,
            Ok(view) if reads_keys && let Some(reply) = self.refusal_of_local_read(view).await => {
                reply
            }
            Ok(view) => {
                let rights = self.session.login.account().user.rights().to_wire();
                let backend = self.session.shared.backend.clone();
                let reply = backend.search(view, command.clone(), rights).await;
                self.admit(reply, writes)
            }
        };
        let took = self.started.elapsed();
        self.session.shared.stats.answered(command.spec, &reply, took);
        self.audit(&command, &reply);
        self.timed_until(&[command], took);
        self.answer(reply);
    }
}
