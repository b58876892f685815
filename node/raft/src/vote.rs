//! The encoding of a vote, in messages and in the log.

use crate::config::{C, Vote};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use openraft::vote::{RaftLeaderId, RaftVote};

const VERSION: u8 = 1;

type LeaderId = <C as openraft::RaftTypeConfig>::LeaderId;

/// Term, replica voted for, and whether a majority confirmed it.
pub(crate) fn put_vote(out: &mut Encoder, vote: &Vote) {
    out.put_varint(vote.leader_id.term);
    out.put_varint(vote.leader_id.voted_for);
    out.put_bool(vote.committed);
}

pub(crate) fn take_vote(input: &mut Decoder<'_>) -> Result<Vote, DecodeError> {
    let (term, replica) = (input.varint()?, input.varint()?);
    Ok(Vote::from_leader_id(LeaderId::new(term, replica), input.bool()?))
}

/// Durable form of a vote: version byte, vote, crc32c.
pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let mut out = Encoder::with_capacity(32);
    out.put_u8(VERSION);
    put_vote(&mut out, vote);
    out.seal(0);
    out.into_bytes()
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote, DecodeError> {
    let mut input = Decoder::new(flotilla_base::codec::unseal(bytes)?);
    input.version(VERSION)?;
    let vote = take_vote(&mut input)?;
    input.finish()?;
    Ok(vote)
}
