//! The times of the protocol, in milliseconds. Only the first two bear on safety, so members of
//! different releases must agree on them.

/// How long a voter counts a grant as in force.
pub const LEASE_MS: u64 = 3_000;
/// How long a node relies on a grant, from when it asked. The rest covers two clocks that are
/// slewed in opposite directions.
pub const LEASE_USED_MS: u64 = LEASE_MS * 5 / 6;
/// The interval between a node's claims.
pub const CLAIM_INTERVAL_MS: u64 = 500;
/// The same while the node's cluster is the home and lacks the lease or a recorded mark.
pub const CLAIM_RETRY_MS: u64 = 100;
/// The interval between two PDs' or a PD's and a witness's exchanges.
pub const GOSSIP_INTERVAL_MS: u64 = 250;
/// A message counts as recent for this long.
pub const RECENT_MS: u64 = 1_500;
/// A voter tells standbys of the home's lease for this long after the home has reported it, and they
/// believe that for as long again.
pub const LEASE_SEEN_MS: u64 = 2 * CLAIM_INTERVAL_MS;
/// A home is lost when none of its nodes has been heard for this long.
pub const SILENCE_MS: u64 = LEASE_MS;
/// A home is also lost when one of its groups has had no leader that commits for this long.
pub const IMPAIRED_MS: u64 = 8_000;
/// A candidate withdraws a bid that has not won after this long.
pub const BID_MS: u64 = 2_000;
/// Candidates bid in the order of their ids, this far apart.
pub const BID_STAGGER_MS: u64 = 750;
/// How long a write waits for a peer before its group asks to continue alone, or refuses new
/// writes. It is also the least `--alone-after`.
pub const ALONE_AFTER_MS: u64 = 2_000;
/// How long an automatic home holds writes after a cold start, unless its peers confirm it sooner.
/// By then its lease rests on requests that told the voters about that start.
pub const COLD_START_HOLD_MS: u64 = 2 * LEASE_USED_MS;
