//! Writes the result of a float increment, of a string, a hash field or a score.
//!
//! The command computes that result as Redis does. From format level 4 it is reached by changing
//! this cluster's counter total, so that the increments of all clusters add up. Where no total
//! gives exactly that result, and below level 4, it is written as a value.

use super::field_expiry::FieldExpiry;
use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::{Element, Parts, Sum, Type};
use flotilla_topology::features::Feature;
use std::io;

impl Txn<'_> {
    /// Increments a string, whose value becomes `shown`. Call [`Txn::claim`] first.
    pub(crate) fn add_float_to_string(&mut self, key: &mut Key, shown: Bytes) {
        if self.merges_with(Feature::MergeRulesOf040)
            && let Some(total) = self.own_total(key, &key.head.string, (Type::String, &shown))
        {
            key.head.string.put_total(total);
            key.parts |= Parts::SUM;
        } else {
            self.write_string(key, shown);
        }
    }

    /// The same for a field or a member.
    pub(crate) fn add_float_to_field(
        &mut self,
        key: &mut Key,
        name: &Bytes,
        shown: Bytes,
    ) -> io::Result<()> {
        if self.merges_with(Feature::MergeRulesOf040) {
            let ty = Self::type_of(key);
            let before = self.element(key, ty, name)?;
            if !self.total_would_outlive(key, &before)
                && let Some(total) =
                    self.own_total(key, &self.current(before.clone()), (ty, &shown))
            {
                let mut element = before.clone();
                let parts = self.prepare_increment(key, &mut element);
                element.put_total(total);
                Self::recount(key, &before, &element);
                return self.put_element(key, (ty, name), &before, element, parts | Parts::SUM);
            }
        }
        self.set_field_with(key, name, shown, FieldExpiry::Keep).map(|_| ())
    }

    fn own_total(&self, key: &Key, element: &Element, shown: (Type, &Bytes)) -> Option<Sum> {
        element.total_showing(self.context.origin, self.stamp(), shown, key.floor)
    }
}
