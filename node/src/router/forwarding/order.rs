//! Decides which commands of a pipeline are sent again after the home has refused some. No I/O.
//!
//! A group refuses each write by itself and still answers reads, and it can open again within one
//! pipeline. So a refused write is resent only if no later write of its group was applied, and a
//! read that followed it is repeated with it.

use flotilla_topology::ids::GroupId;
use std::collections::BTreeSet;

/// What the home did with a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// It was certainly not executed.
    Refused,
    /// It was executed, and cannot write.
    Read,
    /// It may have written.
    Wrote,
}

/// What follows for a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sequel {
    /// Its reply stands, even if that is a refusal.
    Keep,
    Resend,
    /// It has read before a write that is resent, and cannot be repeated. It gets an error.
    Fail,
}

/// The sequel of each command, given its effect and its groups.
pub(super) fn sequels(commands: &[(Effect, BTreeSet<GroupId>)]) -> Vec<Sequel> {
    let mut written = BTreeSet::new();
    let mut is_overtaken = vec![false; commands.len()];
    for (index, (effect, groups)) in commands.iter().enumerate().rev() {
        is_overtaken[index] = !groups.is_disjoint(&written);
        if *effect == Effect::Wrote {
            written.extend(groups);
        }
    }
    let (mut resent, mut sequels) = (BTreeSet::new(), Vec::with_capacity(commands.len()));
    for ((effect, groups), is_overtaken) in commands.iter().zip(is_overtaken) {
        let is_early = *effect == Effect::Read && !groups.is_disjoint(&resent);
        sequels.push(if !is_overtaken && (is_early || *effect == Effect::Refused) {
            resent.extend(groups);
            Sequel::Resend
        } else if is_early {
            Sequel::Fail
        } else {
            Sequel::Keep
        });
    }
    sequels
}

#[cfg(test)]
mod tests {
    use super::Effect::{Read, Refused, Wrote};
    use super::Sequel::{Keep, Resend};
    use super::*;

    fn groups(bits: usize) -> BTreeSet<GroupId> {
        (0..2).filter(|group| bits >> group & 1 == 1).map(GroupId).collect()
    }

    #[test]
    fn only_the_group_that_has_closed_gets_its_commands_again() {
        let commands = [(Wrote, 1), (Refused, 1), (Wrote, 2), (Read, 1), (Read, 2), (Refused, 1)];
        let commands = commands.map(|(effect, bits)| (effect, groups(bits)));
        assert_eq!(sequels(&commands), [Keep, Resend, Keep, Resend, Keep, Resend]);
    }

    #[test]
    fn in_every_pipeline_of_five_each_group_keeps_its_order_and_no_write_is_repeated() {
        for case in 0..9_usize.pow(5) {
            let digits = (0..5).map(|place| case / 9_usize.pow(place) % 9);
            let commands = digits.map(|it| ([Refused, Read, Wrote][it % 3], groups(it / 3 + 1)));
            let commands = Vec::from_iter(commands);
            let all = Vec::from_iter(commands.iter().zip(sequels(&commands)));
            for (index, ((effect, own), sequel)) in all.iter().enumerate() {
                assert!(*effect != Wrote || *sequel == Keep, "{all:?}");
                let is_overtaken = all[index + 1..].iter().any(|((effect, other), sequel)| {
                    *effect != Refused && *sequel == Keep && !own.is_disjoint(other)
                });
                assert!(*sequel != Resend || !is_overtaken, "{all:?}");
            }
        }
    }
}
