//! The part of a batch that executes WAITDC, FLOTILLA TOKEN and FLOTILLA AFTER.
//!
//! A token names the history of each group as well as a timestamp. One whose writes were lost is
//! therefore never accepted, even after later writes have arrived. One whose writes arrived stays
//! valid when its cluster is lost.
//!
//! A waiting client counts as blocked, and `CLIENT UNBLOCK` or a disconnect ends its wait. The wait
//! continues through changes of leaders and syncers.

use super::super::blocked::{BlockedClient, Ended};
use super::super::local::regions::{Request, Wanted, timed_out};
use super::{Batch, within_deadline};
use flotilla_group::messages::token::Token;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::NamespaceId;
use futures::StreamExt;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// How long TOKEN and WAITDC 0, which wait for no peer, wait for this cluster's own leaders.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(5);

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Answers one of the three commands. `None` if the connection ends instead.
    pub(super) async fn across_clusters(&mut self, command: &Command) -> Option<Reply> {
        match Request::parse(self.session, command) {
            Err(reply) => Some(reply),
            Ok(Request::Token { namespaces }) => Some(self.token(namespaces).await),
            Ok(Request::After { token, timeout }) => self.after(token, timeout).await,
            Ok(Request::Wait { namespaces, wanted, timeout }) => {
                self.wait_for_peers(&namespaces, wanted, timeout).await
            }
        }
    }

    async fn token(&mut self, namespaces: Vec<NamespaceId>) -> Reply {
        let token = self.session.shared.backend.clone().token(namespaces);
        let token = tokio::time::timeout(LEADERS_TIMEOUT, token);
        match within_deadline(self.deadline(), token, false).await {
            Ok(Ok(Ok(token))) => Reply::Bulk(token.to_text()),
            Ok(Ok(Err(reply))) | Err(reply) => reply,
            Ok(Err(_)) => Reply::error("TRYAGAIN a group of the namespace has no leader"),
        }
    }

    async fn after(&mut self, token: Token, timeout: Duration) -> Option<Reply> {
        let backend = self.session.shared.backend.clone();
        let arrived = backend.await_token(token, self.session.readonly);
        match self.block(arrived, timeout).await? {
            Ok(Ok(())) => Some(Reply::Ok),
            Ok(Err(reply)) => Some(reply),
            Err(Ended::TimedOut) => Some(timed_out()),
            Err(ended) => ended.reply(),
        }
    }

    async fn wait_for_peers(
        &mut self,
        namespaces: &[NamespaceId],
        wanted: Wanted,
        mut timeout: Duration,
    ) -> Option<Reply> {
        let backend = self.session.shared.backend.clone();
        let mut confirmations = match backend.peers_with_writes(namespaces) {
            Ok(confirmations) => confirmations,
            Err(reply) => return Some(reply),
        };
        if wanted.enough() == 0 && timeout.is_zero() {
            timeout = LEADERS_TIMEOUT;
        }
        let mut count = 0;
        let enough = async {
            while let Some(peers) = confirmations.next().await {
                count = backend.map().map_or(0, |map| wanted.count(&map, &peers));
                if count >= wanted.enough() {
                    return;
                }
            }
            std::future::pending::<()>().await
        };
        match self.block(enough, timeout).await? {
            Ok(()) | Err(Ended::TimedOut) => Some(Reply::Int(count)),
            Err(ended) => ended.reply(),
        }
    }

    /// Waits for `work` as a blocked client. `None` if the connection ends first.
    async fn block<T>(
        &mut self,
        work: impl Future<Output = T>,
        timeout: Duration,
    ) -> Option<Result<T, Ended>> {
        let (shared, record) = (self.session.shared.clone(), self.session.record.clone());
        let mut blocked = BlockedClient::begin(shared, record);
        let waited = async {
            tokio::select! {
                biased;
                done = work => Ok(done),
                () = tokio::time::sleep(timeout), if !timeout.is_zero() => Err(Ended::TimedOut),
                ended = blocked.ended() => Err(ended),
            }
        };
        self.while_connected(waited).await
    }
}
