//! `equals_model`: after any recovery, each value and expiry is one that the acknowledged writes
//! allow. The drill, the scenarios and the end-to-end tests share this model.
//!
//! Keys come in pairs that share a slot, so that a write can rename a key or move an element. A
//! pair has one write in flight at most, and the model replays its writes in that order:
//! * An acknowledged write is applied, and a refused one is not. Neither is one whose reply says
//!   that it has found nothing to change, such as 0 for `PEXPIREAT`.
//! * A write with an unknown outcome is applied as a whole or not at all. It is the pair's last.
//! * A client reads a pair before it writes, and leaves it alone unless its region shows all
//!   earlier writes. A later write therefore hides no loss.
//! * The exceptions are concurrent writes. Without a home these are additions and increments,
//!   whose merge equals the replay. With a home there are a few, which `cut-off apply` must skip.
//!
//! A key that differs from the replay needs an [`Exemption`], which only makes some of its writes
//! optional. The key must still have a value that the others allow.
//!
//! [`Workload`] has the clients, and [`cut_off`] reads the files. The rest does no I/O.

mod choice;
mod comparison;
pub mod cut_off;
mod namespace;
mod pair;
mod read;
#[cfg(test)]
mod tests;
mod value;
mod workload;

pub use comparison::{Comparison, EQUALS_MODEL, Exemption};
pub use namespace::{Mode, Port};
pub use workload::Workload;
