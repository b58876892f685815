//! Keeps a leader writable while a member responds to heartbeats, but late.
//!
//! OpenRaft refuses proposals unless a majority has acknowledged something sent within the last
//! lease. An overloaded cluster would thus commit nothing, and the retries would keep it overloaded.
//! So after a late acknowledgement, heartbeats are acknowledged locally, while one real heartbeat at
//! a time checks that the member is still there. The first that is prompt or fails ends this.
//!
//! Commits and reads are not affected: they count only real responses (see `leader_lease`).

use super::{AppendAnswer, Link, garbage, rpc_error};
use crate::config::C;
use crate::wire;
use openraft::raft::AppendEntriesRequest;
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Responses {
    /// OpenRaft gets the real response to the next heartbeat.
    #[default]
    Awaited,
    /// The member has acknowledged the last heartbeat late, at this time.
    Late(Instant),
    /// The heartbeat after a late one is in flight.
    Checking,
}

impl Link {
    pub(super) async fn heartbeat(&self, request: AppendEntriesRequest<C>) -> AppendAnswer {
        let (matching, responses) = (request.prev_log_id, *self.responses.lock());
        match responses {
            Responses::Checking => {}
            Responses::Late(at) if at.elapsed() < self.settings.lease() => {
                *self.responses.lock() = Responses::Checking;
                tokio::spawn(self.real_heartbeat(request));
            }
            Responses::Awaited | Responses::Late(_) => return self.real_heartbeat(request).await,
        }
        Ok(Ok(matching))
    }

    fn real_heartbeat(
        &self,
        request: AppendEntriesRequest<C>,
    ) -> impl Future<Output = AppendAnswer> + Send + use<> {
        let responses = self.responses.clone();
        let due = Instant::now() + Duration::from_millis(self.settings.heartbeat_ms);
        let response = self.append_alone(request);
        async move {
            let bytes = response.await.map_err(rpc_error);
            let answer = bytes.and_then(|it| wire::decode_append_answer(&it).map_err(garbage));
            let now = Instant::now();
            let is_late = matches!(answer, Ok(Ok(_))) && now > due;
            *responses.lock() = if is_late { Responses::Late(now) } else { Responses::Awaited };
            answer
        }
    }
}
