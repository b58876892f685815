//! Serves the leader's side of `WAITDC` and tokens: a group's `WriteMark` (a position that covers its
//! acknowledged writes), and whether the writes of a mark have arrived.

use super::{NodeService, Pending, bad_payload, retry, unreadable};
use crate::router::split_gates::open_mark;
use bytes::Bytes;
use flotilla_group::messages::marks::{Arrival, ArrivalRequest, EarlierWritesRequest, MarkRequest};
use flotilla_group::messages::recorded::ReplyQuery;
use flotilla_group::messages::sync::Answer;
use flotilla_group::messages::token::WriteMark;
use flotilla_net::transport::RpcRefused;
use flotilla_topology::ids::Role;

impl NodeService {
    pub(super) fn mark(&self, caller: Role, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = MarkRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        // Its mark would hide the children's writes from a syncer with an older map.
        if self.routes.is_retired_parent(&group) {
            return Ok(retry(&group));
        }
        Ok(Box::pin(async move {
            if caller != Role::Syncer || group.is_staged() {
                return Ok(open_mark(&group).await.map_err(|e| unreadable(&e))?.encode());
            }
            // A syncer asks on behalf of a peer, which must not count as lagging while this group
            // sends nothing yet.
            if group.is_rejoining().map_err(|e| unreadable(&e))? {
                let reason = "the group is rejoining".to_owned();
                return Ok(Answer::<WriteMark>::Refused { reason }.encode());
            }
            Ok(group.mark().await.map_err(|e| unreadable(&e))?.encode())
        }))
    }

    pub(super) fn earlier_writes(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = EarlierWritesRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move {
            Ok(group.has_earlier_writes(request.home).await.map_err(|e| unreadable(&e))?.encode())
        }))
    }

    pub(super) fn recorded_reply(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let query = ReplyQuery::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(query.group)?;
        Ok(Box::pin(async move {
            Ok(group.recorded_reply(query).await.map_err(|e| unreadable(&e))?.encode())
        }))
    }

    pub(super) fn arrival(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = ArrivalRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let group = self.group(request.group)?;
        Ok(Box::pin(async move {
            // Any replica's answer would be correct, but a follower may never receive the writes.
            if !group.leads() {
                return Ok(group.not_leader::<Arrival>().encode());
            }
            Ok(Answer::Done(group.arrival(&request).await.map_err(|e| unreadable(&e))?).encode())
        }))
    }
}
