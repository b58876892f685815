//! The witnesses of a topology file.

use super::Topology;
use crate::file::witness::Witness;
use crate::file::{Problems, validate};

impl Topology {
    /// Reads and checks a topology file like [`Topology::parse`], and also returns its witnesses.
    ///
    /// # Errors
    /// Everything that is wrong, each with its line and remedy.
    pub fn parse_with_witnesses(text: &str) -> Result<(Topology, Vec<Witness>), Problems> {
        let topology = Topology::parse(text)?;
        let draft = validate::read(text, &mut Vec::new()).map_err(Problems::one)?;
        Ok((topology, draft.witnesses))
    }
}
