//! The phases of the day, and the errors that the manual allows in each.

use super::deployment::SMALL_NODE;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    #[default]
    Import,
    AddRegion,
    AssignHome,
    FullDisk,
    Split,
    LoseHome,
    Recover,
    Failback,
    UndoDelete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
}

impl Phase {
    /// Whether a node serves at the end of this phase.
    pub fn leaves_running(self, node: &str) -> bool {
        self != Phase::LoseHome || !is_in_east(node)
    }

    /// Whether a client of `node` may get this error. Moves of the home and splits only delay
    /// replies, and a forwarded write outlives its home, so west sees no error all day.
    pub fn allows(self, node: &str, access: Access, error: &str) -> bool {
        let prefixes: &[&str] = match self {
            // One full node of three refuses only its own clients, and no read.
            Phase::FullDisk if node == SMALL_NODE && access == Access::Write => {
                &["ERR the disk is nearly full"]
            }
            // The processes of a region do not die at the same instant.
            Phase::LoseHome if is_in_east(node) => {
                &["cannot connect to ", "outcome unknown: ", "UNKNOWN ", "TRYAGAIN "]
            }
            // The region starts, elects leaders and rejoins.
            Phase::Recover if is_in_east(node) => &["cannot connect to ", "LOADING ", "TRYAGAIN "],
            _ => &[],
        };
        prefixes.iter().any(|prefix| error.starts_with(prefix))
    }
}

fn is_in_east(node: &str) -> bool {
    node.starts_with("east-")
}
