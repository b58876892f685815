//! Serves the leader's side of `WAITDC` and tokens: a group's `WriteMark` (a position that covers its
//! acknowledged writes), and whether the writes of a mark have arrived.

use super::{NodeService, Pending, bad_payload, retry, unreadable};
use crate::router::forwarding::filled_answer;
use crate::router::split_gates::open_mark;
use bytes::Bytes;
use flotilla_group::messages::forward_frame::DetourNotice;
use flotilla_group::messages::marks::{
    Arrival, ArrivalRequest, EarlierWritesRequest, LedMarks, MarkRequest, MarksRequest,
};
use flotilla_group::messages::recorded::ReplyQuery;
use flotilla_group::messages::sync::Answer;
use flotilla_group::messages::token::WriteMark;
use flotilla_net::transport::RpcRefused;
use flotilla_topology::ids::Role;
use futures::future::join_all;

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

    pub(super) fn marks(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let request = MarksRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let groups = Vec::from_iter(request.groups.iter().filter_map(|id| self.group(*id).ok()));
        Ok(Box::pin(async move {
            let asks = Vec::from_iter(groups.iter().map(|group| open_mark(group)));
            // The caller asks for each of the others by itself, and then learns the cause.
            let marks = join_all(asks).await.into_iter().filter_map(|answer| match answer {
                Ok(Answer::Done(mark)) => Some(mark),
                _ => None,
            });
            Ok(Answer::Done(LedMarks { marks: marks.collect() }).encode())
        }))
    }

    pub(super) fn is_filled(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let group = self.group(MarkRequest::decode(payload).map_err(|e| bad_payload(&e))?.group)?;
        Ok(Box::pin(async move { Ok(filled_answer(&group).await.encode()) }))
    }

    pub(super) fn detour(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let notice = DetourNotice::decode(payload).map_err(|e| bad_payload(&e))?;
        let routes = self.routes.clone();
        Ok(Box::pin(async move { Ok(routes.take_detour_notice(notice).await.encode()) }))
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
