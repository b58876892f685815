//! The requests and replies of RPC kind 141, as JSON.

use crate::policy::{Clusters, Policy};
use crate::progress::{Position, Progress};
use crate::record::{FlagOrder, Record};
use crate::status::{FailoverStatus, Obstacle};
use bytes::Bytes;
use flotilla_net::transport::RpcRefused;
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::policy::FormatLevel;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The largest request that is read. Claims for 4,096 groups take half of it at most.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;

/// One value for each namespace, by its name.
pub type ByNamespace<T> = BTreeMap<String, T>;

/// The RPC addresses of each voter.
pub type Directory = BTreeMap<ClusterId, Vec<String>>;

/// A request to a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// From a node of any cluster.
    Claims(ByNamespace<LeaseRequest>),
    /// From a PD.
    Gossip(Gossip),
    /// From an operator, to the PD of the home.
    Change(Change),
    /// From a member or an operator, to the PD of its cluster.
    Status,
}

/// A voter's reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    /// The answer to claims.
    Grants {
        /// A namespace without a policy is left out.
        grants: ByNamespace<Grant>,
        /// Where the other voters are. A PD tells only the nodes of its own cluster.
        directory: Option<Directory>,
    },
    /// The answer to gossip.
    Gossip(Gossip),
    /// The answer to a change, or to a request for the status.
    Status(FailoverStatus),
    /// This PD does not lead. The address of the one that does, if it is known.
    NotLeader(Option<String>),
    /// Why the request was refused.
    Refused(String),
}

/// What a node says about its cluster's copy of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// What the node's replicas have adopted. If it names the node's cluster, the claim asks for
    /// the lease.
    pub terms: Terms,
    /// A majority has answered the node recently. A node that hears nobody cannot serve, so its
    /// claim is no sign of life.
    pub hears: bool,
    /// The node holds the lease.
    pub leased: bool,
    /// How many groups the namespace has in the node's cluster.
    pub partitions: u32,
    /// The id of the first of them. The others follow it. Release 0.4.0 sends none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<GroupId>,
    /// The groups that the node leads under that assignment.
    pub led: Vec<LedGroup>,
    /// The peers that the node's cluster counts, and whose log of the namespace it is not receiving.
    #[serde(default, skip_serializing_if = "Clusters::is_empty")]
    pub unlinked: Clusters,
}

impl LeaseRequest {
    /// The ids that may belong to the same generation as one of the namespace's groups.
    pub(crate) fn generation_of(&self, GroupId(id): GroupId) -> Range<GroupId> {
        let count = self.partitions.max(1);
        let lowest = id.saturating_sub(count - 1);
        let first = self.generation.map(|it| it.0).filter(|it| (lowest..=id).contains(it));
        GroupId(first.unwrap_or(lowest))..GroupId(first.unwrap_or(id).saturating_add(count))
    }
}

/// What a lease is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The assignment.
    pub home: Home,
    /// The clusters that are fenced or cut off, whose statement the home may therefore lack.
    pub without: Clusters,
}

impl Terms {
    /// Whether a lease for these terms is good for `other` too.
    pub fn covers(&self, other: &Terms) -> bool {
        self.home == other.home && self.without.is_superset(&other.without)
    }
}

/// A group with a working leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedGroup {
    /// The group.
    pub group: GroupId,
    /// The version of the policy that it obeys.
    pub version: u64,
    /// It is open for writes, given a lease.
    pub open: bool,
    /// Its copy is not cut off, rejoining or incomplete.
    pub whole: bool,
    /// It has lost rows, and has not been refilled. Voters before release 0.5.0 go by `whole`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// It was open, and has only closed for its cluster's rejoin. Its copy is still the newest.
    pub reopening: bool,
    /// Its leader commits nothing, or refuses writes because its disk is full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocked: bool,
    /// In a standby: the age of its safe time with the home, if that is known. In a home that has
    /// not opened: the greatest such age with any peer.
    pub safe_age_ms: Option<u64>,
    /// In a home that waits for peers: what the voters shall record.
    pub mark: Option<AloneFlag>,
    /// It is strict, and refuses writes because no peer confirms them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refusing: bool,
    /// It has heard from the home since its last cold start, so it has every write that it has
    /// confirmed: its link would have stopped at a loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub intact: bool,
    /// Its history. Release 0.3.0 sends none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

/// Whether a group may acknowledge writes that no peer has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AloneFlag {
    /// `false` says that a peer has every write that the group has acknowledged.
    pub alone: bool,
    /// A mark cannot clear one of a greater order.
    pub order: FlagOrder,
}

/// A voter's answer to one claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The voter's policy.
    pub policy: Policy,
    /// To a home: the lease is renewed, and the marks are recorded. To a standby: the voter votes.
    pub granted: bool,
    /// The groups of the claim that have gone back, each with the position that it had.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lost: BTreeMap<GroupId, Position>,
    /// Under `--alone-after`: some group of the home is recorded as alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub alone: bool,
    /// To a standby: the home, if it has just reported that it holds its lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leased_home: Option<ClusterId>,
}

/// What two voters tell each other. It is complete each time, so it may be lost or repeated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gossip {
    /// A random number for the sender's run, once every grant of an earlier run has expired.
    pub run: Option<u64>,
    /// The receiver's `run`, as the sender last heard it. It shows that this message is newer.
    pub echo: Option<u64>,
    /// The namespaces that have a policy.
    pub entries: ByNamespace<Entry>,
    /// The format level of the sender's release. Release 0.3.0 sends none.
    pub level: Option<FormatLevel>,
}

/// The gossip about one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The sender's record.
    pub record: Record,
    /// The takeover that the sender considers. Without an epoch it is a trial vote.
    pub intent: Option<Intent>,
    /// The answer to the receiver's last intent.
    pub verdict: Option<Verdict>,
    /// Why the sender's cluster would not get a majority if the home were lost now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outvoted: Option<Obstacle>,
}

/// A takeover that a cluster considers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The cluster that it would fence.
    pub replaces: ClusterId,
    /// Set when it asks for a promise.
    pub epoch: Option<u64>,
}

/// A voter's opinion of an intent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// As in the intent.
    pub replaces: ClusterId,
    /// `None` if the voter agrees.
    pub obstacle: Option<Obstacle>,
}

/// An operator's change of the policy of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its name.
    pub namespace: String,
    /// `false` turns automatic failover off.
    pub automatic: bool,
    /// See [`Guard::waits`](crate::policy::Guard::waits).
    pub waits: bool,
    /// See [`Guard::strict`](crate::policy::Guard::strict). `None` keeps it while `waits` holds.
    pub strict: Option<bool>,
    /// See [`Guard::alone_after_ms`](crate::policy::Guard::alone_after_ms). `None` keeps it while
    /// `waits` holds, unless `strict` is given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone_after_ms: Option<u64>,
    /// See [`Policy::set`]. `None` keeps it.
    pub set: Option<String>,
    /// See [`Policy::max_loss_ms`].
    pub max_loss_ms: u64,
    /// See [`Policy::forced`].
    pub forced: bool,
    /// Check the change, and do not make it.
    pub dry_run: bool,
}

impl Change {
    /// The values of `--strict` and `--alone-after` that follow these. Each replaces the other.
    pub fn strictness(&self, before: (bool, Option<u64>)) -> (bool, Option<u64>) {
        match (self.strict, self.alone_after_ms) {
            _ if !self.waits => (false, None),
            (None, None) => before,
            (Some(true), _) => (true, None),
            (_, alone_after_ms) => (false, alone_after_ms),
        }
    }
}

/// The payload of a request or a reply.
pub fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("messages have only text and integer keys").into()
}

/// Reads the payload of a request.
pub fn decode_request(payload: &[u8]) -> Result<Request, RpcRefused> {
    let refused = |why: String| RpcRefused::new(RpcRefused::FIRST_FREE + 1, why);
    if payload.len() > REQUEST_BYTES_MAX {
        return Err(refused(format!("a request to a voter may have {REQUEST_BYTES_MAX} bytes")));
    }
    serde_json::from_slice(payload).map_err(|error| refused(format!("malformed request: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_and_alone_after_replace_each_other_and_stay_if_both_are_left_out() {
        let released = concat!(
            r#"{"namespace":"a","automatic":true,"waits":true,"strict":null,"set":null,"#,
            r#""max_loss_ms":0,"forced":false,"dry_run":false}"#
        );
        let plain: Change = serde_json::from_str(released).unwrap();
        assert_eq!(serde_json::to_string(&plain).unwrap(), released);
        for before in [(false, None), (true, None), (false, Some(9_000))] {
            let after = |strict, alone_after_ms| {
                Change { strict, alone_after_ms, ..plain.clone() }.strictness(before)
            };
            assert_eq!(after(None, None), before);
            assert_eq!(after(Some(true), None), (true, None));
            assert_eq!(after(Some(false), None), (false, None));
            assert_eq!(after(None, Some(5_000)), (false, Some(5_000)));
            assert_eq!(after(Some(false), Some(5_000)), (false, Some(5_000)));
            assert_eq!(Change { waits: false, ..plain.clone() }.strictness(before), (false, None));
        }
    }
}
