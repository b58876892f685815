//! Narrows a full sync to the keys that the logs of both sides name.

use super::{SendError, Sending, call, unexpected};
use crate::wire::CHANGES_VERSION;
use crate::wire::full_sync::FullSyncMessage;
use flotilla_group::sync::full::changes::{
    ChangedKeys, ChangesAnswer, ChangesRequest, Next, Page, Query,
};
use flotilla_net::transport::kinds;
use flotilla_topology::features::Feature;

#[derive(Clone, Copy)]
enum Side {
    Sender,
    Receiver,
}

impl Sending<'_> {
    /// The keys that can differ, or else why all rows are compared.
    pub(super) async fn changed_keys(
        &mut self,
    ) -> Result<Result<ChangedKeys, &'static str>, SendError> {
        let level = self.kept.leaders.map().map(|map| map.level);
        if self.link.version < CHANGES_VERSION
            || level.is_none_or(|it| !it.has(Feature::ChangedKeys))
        {
            return Ok(Err("a cluster is below format level 5"));
        }
        let (group, cut) = (self.route.group, Some(self.kept.cut));
        let ours = match self.ask_replica(ChangesRequest::Basis { group, cut }).await? {
            ChangesAnswer::Basis(Some(basis)) => [basis],
            ChangesAnswer::Basis(None) => return Ok(Err("this copy may lack some writes")),
            other => return Err(unexpected(other)),
        };
        let theirs = match self.ask(FullSyncMessage::AskBases).await? {
            FullSyncMessage::Bases(bases) => bases,
            other => return Err(unexpected(other)),
        };
        let mut queries = vec![(Side::Sender, ours[0].beyond(&theirs))];
        if self.rejoining {
            queries.extend(theirs.iter().map(|basis| (Side::Receiver, basis.beyond(&ours))));
        }
        let mut keys = ChangedKeys::default();
        for (side, query) in queries {
            let Some(query) = query else {
                return Ok(Err("the copies have no known common state"));
            };
            let mut next = Next::Read(query);
            while let Next::Read(query) = next {
                next = keys.add(query, self.page(side, query).await?);
                if !ours[0].prefers_lookups(keys.iter().len()) {
                    return Ok(Err("so many keys have changed that a scan is faster"));
                }
            }
            if next == Next::CompareAll {
                return Ok(Err("a log is too short, or has too many changes"));
            }
        }
        Ok(Ok(keys))
    }

    async fn page(&mut self, side: Side, query: Query) -> Result<Option<Page>, SendError> {
        let cut = Some(self.kept.cut);
        match side {
            Side::Sender => match self.ask_replica(ChangesRequest::Page { query, cut }).await? {
                ChangesAnswer::Page(page) => Ok(page),
                other => Err(unexpected(other)),
            },
            Side::Receiver => match self.ask(FullSyncMessage::AskPage(query)).await? {
                FullSyncMessage::Page(page) => Ok(page),
                other => Err(unexpected(other)),
            },
        }
    }

    /// Sends what differs in these keys.
    pub(super) async fn send_keys(&mut self, mut keys: ChangedKeys) -> Result<(), SendError> {
        let (cut, total) = (self.kept.cut, keys.iter().len());
        let mut ranges = keys.take_step();
        while !ranges.is_empty() {
            self.report_share(1.0 - (keys.iter().len() + ranges.len()) as f64 / total as f64);
            let (mut states, rest) =
                match self.ask_replica(ChangesRequest::Digests { cut, ranges }).await? {
                    ChangesAnswer::Digests { states, rest } => (states, rest),
                    other => return Err(unexpected(other)),
                };
            states.retain(|state| state.rows > 0 || self.rejoining);
            self.send_different(states).await?;
            ranges = if rest.is_empty() { keys.take_step() } else { rest };
        }
        Ok(())
    }

    async fn ask_replica(&self, request: ChangesRequest) -> Result<ChangesAnswer, SendError> {
        let answer = call(&self.kept.leaders, &self.kept.node, kinds::CHANGES, request.encode());
        answer.await.map_err(SendError::Local)
    }
}
