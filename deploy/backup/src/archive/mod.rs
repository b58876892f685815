//! Continuous archives: bases, and the log entries that follow them.
//!
//! ```text
//! archive.json          the catalog, replaced after every round
//! bases/ID/             a base, which is a backup by itself
//! log/NUMBER.log        a segment with new entries of all groups
//! ```
//!
//! Invariants:
//! * A file is durable before the catalog lists it, and listed before a group's hold passes it.
//! * A chain is an unbroken part of one group's log. A gap ends it, and another chain starts.
//! * After a split, the segments have all entries of a parent before any of its children.
//! * A base is listed only once its chains reach its time, so every time from then to the end of
//!   those chains can be restored.
//! * A base holds only whole namespaces, and pruning keeps the last base of each that exists.

mod catalog;
mod deletions;
mod follow;
mod segment;
mod splits;
mod staleness;
mod takeover;
mod tasks;

pub(crate) use catalog::CATALOG;
pub use catalog::{Base, Catalog, Chain, ChainState, Descent, Gap};
pub use deletions::{Deletion, DeletionSummary};
pub use follow::{Options, follow};
pub use segment::{Part, Segment};
pub use staleness::{StaleCause, StalePeriod, Staleness};
pub use takeover::plan;
