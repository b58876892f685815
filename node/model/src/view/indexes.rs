//! Caches the catalog of secondary indexes in the overlay, so that writes need not read its row.
//!
//! Invariant: the cache is empty, or equal to that row as the view shows it. Only
//! [`View::set_catalog`] writes the row, and never in a draft.

use super::View;
use crate::Parts;
use crate::index::Catalog;
use std::io;
use std::sync::Arc;

impl View<'_> {
    /// False if the group is known to have no index.
    #[inline]
    pub fn may_have_indexes(&self) -> bool {
        self.overlay.catalog.get().is_none_or(|catalog| !catalog.indexes.is_empty())
    }

    /// The group's indexes.
    pub fn catalog(&self) -> io::Result<Arc<Catalog>> {
        if let Some(catalog) = self.overlay.catalog.get() {
            return Ok(catalog.clone());
        }
        let stored = self.get(&Catalog::ROW)?.map(|row| Catalog::decode(&row)).transpose();
        let stored = stored.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(self.overlay.catalog.get_or_init(|| Arc::new(stored.unwrap_or_default())).clone())
    }

    /// Replaces the catalog in the current entry. The caller deletes the rows of dropped indexes.
    pub fn set_catalog(&mut self, catalog: &Catalog) {
        self.put(Catalog::ROW, catalog.encode(), Parts::NONE);
        self.overlay.catalog.take();
    }
}
