//! The envelope in which syncers carry a node's request to a node of another cluster (RPC kinds
//! 160 and 161). Syncers do not read the request or its answer: see `forwarding` for those.

use crate::messages::sync::TEXT_BYTES_MAX;
use bytes::Bytes;
use flotilla_base::codec::wire;
use flotilla_net::transport::PAYLOAD_BYTES_MAX;
use flotilla_topology::ids::ClusterId;
use std::time::Duration;

const VERSION: u8 = 1;
/// The largest request or answer. The rest of an RPC's payload is left for the envelope.
pub const RELAYED_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - (64 << 10);
/// How long a request may execute while every process on its path is alive, as a flush may.
pub const RELAY_TIME_MAX: Duration = Duration::from_secs(600);

/// A request on its way between two clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayRequest {
    /// The other cluster: the destination for a syncer, and the authenticated sender for a node.
    pub peer: ClusterId,
    /// The request.
    pub body: Bytes,
}

wire! { struct RelayRequest { peer, body: bytes(RELAYED_BYTES_MAX) } }
wire! { payload RelayRequest, VERSION, shared }

/// What became of a [`RelayRequest`]. Each reason is a clause about the destination or its link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Relayed {
    /// A node's answer.
    Answered(Bytes),
    /// No node executed it or ever will. Another node, syncer or attempt may succeed.
    Unavailable(String),
    /// No node executed it, and none will until an operator changes a setting or upgrades.
    Refused(String),
    /// A node may have executed it, or may yet. It must not be sent again.
    Unknown(String),
}

wire! { enum Relayed, "answered (0), unavailable (1), refused (2) or unknown (3)" {
    0 => Answered(body: bytes(RELAYED_BYTES_MAX)),
    1 => Unavailable(reason: clipped(TEXT_BYTES_MAX)),
    2 => Refused(reason: clipped(TEXT_BYTES_MAX)),
    3 => Unknown(reason: clipped(TEXT_BYTES_MAX)),
}}
wire! { payload Relayed, VERSION, shared }
