//! How a PD copies a cluster's track from that cluster's leading PD.
//!
//! It asks for everything after the end of its copy, so after a partition or a restart the gap is
//! filled in. The clocks of clusters may differ, and the copy is kept by the local one.

use super::store::Tracks;
use super::track::Chunk;
use bytes::Bytes;
use flotilla_net::transport::{Class, Client, RpcError, RpcRefused, kinds};
use flotilla_topology::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Rows of each table in one response: about 100 KB for a cluster with two peers.
const ROWS_MAX: usize = 300;
/// The time that one request may take.
const DEADLINE: Duration = Duration::from_secs(5);
/// A smaller difference between two clocks cannot be told from the delay of a response.
const SKEW_SECONDS_MIN: u64 = DEADLINE.as_secs() + 2;

#[derive(Serialize, Deserialize)]
struct Request {
    after: u64,
}

#[derive(Serialize, Deserialize)]
struct Response {
    now: u64,
    /// The track goes on after this chunk.
    more: bool,
    chunk: Chunk,
}

/// Answers a request for the track of `cluster`.
pub(super) fn respond(
    tracks: &Tracks,
    cluster: ClusterId,
    request: &[u8],
    now: u64,
) -> Result<Bytes, String> {
    let Request { after } = serde_json::from_slice(request)
        .map_err(|error| format!("malformed request for history: {error}"))?;
    let chunk = tracks.chunk(cluster, after, ROWS_MAX);
    let more = tracks.ends().get(&cluster).is_some_and(|end| *end > chunk.until);
    let response = serde_json::to_vec(&Response { now, more, chunk });
    response.map(Bytes::from).map_err(|error| error.to_string())
}

/// The result of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pulled {
    All,
    /// There is more to ask for at once.
    Part,
    /// The PD is up, but its release has no history that this one can read.
    Unsupported,
    /// The PD is down, unreachable or not the leader.
    Nothing,
}

/// Copies the track of one cluster.
pub(super) struct Follower {
    cluster: ClusterId,
    /// Seconds that the local clock is ahead of the source's.
    offset: i64,
}

impl Follower {
    pub fn new(cluster: ClusterId) -> Follower {
        Follower { cluster, offset: 0 }
    }

    pub async fn pull(&mut self, pd: &Client, tracks: &Tracks) -> Pulled {
        match pd.call(Class::Bulk, kinds::PD_HISTORY, self.request(tracks), DEADLINE).await {
            Ok(response) => self.take(&response, tracks, super::now()),
            Err(RpcError::Refused(it)) if it.code == RpcRefused::UNKNOWN_KIND => {
                Pulled::Unsupported
            }
            Err(_) => Pulled::Nothing,
        }
    }

    pub fn request(&self, tracks: &Tracks) -> Bytes {
        let end = tracks.ends().get(&self.cluster).copied().unwrap_or(0);
        let after = if end == 0 { 0 } else { end.saturating_add_signed(-self.offset) };
        serde_json::to_vec(&Request { after }).expect("a number is valid JSON").into()
    }

    pub fn take(&mut self, response: &[u8], tracks: &Tracks, now: u64) -> Pulled {
        let Ok(Response { now: theirs, more, mut chunk }) = serde_json::from_slice(response) else {
            return Pulled::Unsupported;
        };
        let offset = now as i64 - i64::from(u32::try_from(theirs).unwrap_or(u32::MAX));
        if offset.abs_diff(self.offset) >= SKEW_SECONDS_MIN {
            // The request was made with the old offset, so this chunk may start too late.
            self.offset = offset;
            return Pulled::All;
        }
        chunk.shift(self.offset);
        let before = tracks.ends();
        match tracks.merge(self.cluster, chunk, now) {
            Ok(()) if more && tracks.ends().get(&self.cluster) != before.get(&self.cluster) => {
                Pulled::Part
            }
            Ok(()) => Pulled::All,
            Err(_) => Pulled::Unsupported,
        }
    }
}
