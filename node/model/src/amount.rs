//! The amount of a counter total: an integer, a decimal fraction or a part of a score.
//!
//! `Sum::sum` and `Reset::sum` store all three. Integer increments never reach 2^126, so the numbers
//! from there on are free for the other two, which need format level 4:
//!
//! | stored number | amount |
//! |---|---|
//! | below 2^126 | that integer |
//! | 5 * 2^124 + n | n * 10^-17, for strings and hash fields |
//! | 7 * 2^124 + n | m * 2^(e - 1074) where n = 4096 m + e, for scores |
//!
//! Here -2^124 <= n < 2^124. Amounts are added with integer arithmetic, so every machine gets the
//! same bits.
//!
//! An integer total becomes a decimal one with its first float increment. The visible value of a
//! string or field is the exact sum of the base and all totals. A score's amount has a 112-bit
//! mantissa and a 12-bit exponent. Its visible value is the sum in the order of the counter ids,
//! with 125 bits, rounded once to a double.

mod decimal;
#[cfg(test)]
mod tests;
mod wide;

use crate::Type;
use bytes::Bytes;
use flotilla_base::integer::{format_integer, parse_integer};
use std::fmt;
pub use wide::WideFloat;

/// The bound on the `n` of a stored number.
const PAYLOAD_LIMIT: i128 = 1 << 124;
const DECIMAL_ZERO: i128 = 5 * PAYLOAD_LIMIT;
const SCORE_ZERO: i128 = 7 * PAYLOAD_LIMIT;

/// What increments have added to a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Amount {
    /// Only integer increments.
    Integer(i128),
    /// Increments of which one at least was a float, in units of 10^-17.
    Decimal(i128),
    /// Increments of a score.
    Score(WideFloat),
}

impl Amount {
    /// Whether a stored number is anything but an integer amount.
    #[inline]
    pub fn is_float(stored: i128) -> bool {
        stored >= DECIMAL_ZERO - PAYLOAD_LIMIT
    }

    /// Decodes the number in a total or a reset.
    #[inline]
    pub fn unpack(stored: i128) -> Amount {
        if !Amount::is_float(stored) {
            Amount::Integer(stored)
        } else if stored < SCORE_ZERO - PAYLOAD_LIMIT {
            Amount::Decimal(stored - DECIMAL_ZERO)
        } else {
            Amount::Score(WideFloat::unpack(stored - SCORE_ZERO))
        }
    }

    /// The number to store; `None` if the amount is too large. A score may lose its lowest bits.
    #[inline]
    pub(crate) fn pack(self) -> Option<i128> {
        match self {
            Amount::Integer(number) => (!Amount::is_float(number)).then_some(number),
            Amount::Decimal(units) => {
                (-PAYLOAD_LIMIT..PAYLOAD_LIMIT).contains(&units).then(|| DECIMAL_ZERO + units)
            }
            Amount::Score(score) => score.pack().map(|payload| SCORE_ZERO + payload),
        }
    }

    /// A value in a key of type `ty` as a float amount; `None` if floats cannot be added to it.
    pub fn of_value(ty: Type, value: &[u8]) -> Option<Amount> {
        match ty {
            Type::SortedSet => {
                WideFloat::of(f64::from_be_bytes(value.try_into().ok()?)).map(Amount::Score)
            }
            Type::String | Type::Hash | Type::List | Type::Set | Type::Stream => {
                decimal::parse(value).map(Amount::Decimal)
            }
        }
    }

    /// The sum, which saturates. No command puts other amounts beside a score, which ignores them.
    #[inline]
    pub fn plus(self, other: Amount) -> Amount {
        use Amount::{Decimal, Integer, Score};
        match (self, other) {
            (Integer(a), Integer(b)) => Integer(a.saturating_add(b)),
            (Decimal(a), Decimal(b)) => Decimal(a.saturating_add(b)),
            (Decimal(units), Integer(whole)) | (Integer(whole), Decimal(units)) => {
                Decimal(units.saturating_add(whole.saturating_mul(decimal::ONE)))
            }
            (Score(a), Score(b)) => Score(a.plus(b)),
            (Score(score), _) | (_, Score(score)) => Score(score),
        }
    }

    /// The difference; see [`Amount::plus`].
    #[inline]
    pub fn minus(self, other: Amount) -> Amount {
        self.plus(match other {
            Amount::Integer(number) => Amount::Integer(number.saturating_neg()),
            Amount::Decimal(units) => Amount::Decimal(units.saturating_neg()),
            Amount::Score(score) => Amount::Score(score.negated()),
        })
    }

    /// The value that results from adding it to `base`, or to zero if there is none. A base that is
    /// not a number of the amount's kind stays as it is.
    pub(crate) fn on_top_of(self, base: Option<&Bytes>) -> Bytes {
        let Some(base) = base else { return self.to_value() };
        let number = match self {
            Amount::Integer(_) => parse_integer(base).map(|it| Amount::Integer(it.into())),
            Amount::Decimal(_) => Amount::of_value(Type::String, base),
            Amount::Score(_) => Amount::of_value(Type::SortedSet, base),
        };
        number.map_or_else(|| base.clone(), |number| number.plus(self).to_value())
    }

    fn to_value(self) -> Bytes {
        match self {
            Amount::Integer(number) => {
                format_integer(number.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64)
            }
            Amount::Decimal(units) => decimal::format(units).into(),
            Amount::Score(score) => Bytes::copy_from_slice(&score.rounded().to_be_bytes()),
        }
    }
}

/// Writes the argument of a command that would add as much.
impl fmt::Display for Amount {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Amount::Integer(number) => write!(out, "{number}"),
            Amount::Decimal(units) => out.write_str(&decimal::format(*units)),
            // `Debug` uses an exponent where `Display` would write hundreds of digits.
            Amount::Score(score) => {
                out.write_str(format!("{:?}", score.rounded()).trim_end_matches(".0"))
            }
        }
    }
}
