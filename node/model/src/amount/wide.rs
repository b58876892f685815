//! A binary float with twice the precision of a score and a wider range, so that the difference
//! between two scores is exact unless their magnitudes are far apart, and no sum overflows.

/// The exponent of the lowest bit of any `f64`.
const EXPONENT_MIN: i32 = -1074;
const EXPONENT_BITS: u32 = 12;
/// The bits of a stored mantissa, without its sign.
const STORED_BITS: i32 = 112;
/// The bits that the operands of a sum keep.
const SUM_BITS: i32 = 125;
/// The layout of an `f64`.
const FRACTION_BITS: u32 = 52;
const BIAS: i32 = 1023;

/// The number `mantissa * 2^exponent`. The mantissa is odd, or both are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WideFloat {
    mantissa: i128,
    exponent: i32,
}

impl WideFloat {
    fn new(mantissa: i128, exponent: i32) -> WideFloat {
        if mantissa == 0 {
            return WideFloat { mantissa, exponent: 0 };
        }
        let zeros = mantissa.trailing_zeros();
        WideFloat { mantissa: mantissa >> zeros, exponent: exponent + zeros as i32 }
    }

    /// The same number, if it is finite.
    pub(super) fn of(score: f64) -> Option<WideFloat> {
        let bits = score.abs().to_bits();
        let biased = (bits >> FRACTION_BITS) as i32;
        let leading = u64::from(biased != 0) << FRACTION_BITS;
        let size = i128::from(leading + bits % (1_u64 << FRACTION_BITS));
        let mantissa = if score < 0.0 { -size } else { size };
        score.is_finite().then(|| WideFloat::new(mantissa, EXPONENT_MIN + (biased - 1).max(0)))
    }

    /// The nearest `f64`, ties to even; an infinity if it is too large. Only the conversion of the
    /// mantissa rounds, because no bit lies below those of an `f64`.
    pub(super) fn rounded(self) -> f64 {
        let two_to = |power: i32| f64::from_bits(((power + BIAS) as u64) << FRACTION_BITS);
        let exponent = self.exponent.min(2 * BIAS);
        self.mantissa as f64 * two_to(exponent / 2) * two_to(exponent - exponent / 2)
    }

    pub(super) fn unpack(payload: i128) -> WideFloat {
        let biased = payload.rem_euclid(1 << EXPONENT_BITS) as i32;
        WideFloat::new(payload >> EXPONENT_BITS, biased + EXPONENT_MIN)
    }

    /// The highest bits of the mantissa, followed by the exponent if that fits.
    pub(super) fn pack(self) -> Option<i128> {
        let exponent = self.exponent.max(self.top() - STORED_BITS);
        let biased = i128::from(exponent - EXPONENT_MIN);
        (biased >> EXPONENT_BITS == 0).then(|| (self.in_units(exponent) << EXPONENT_BITS) + biased)
    }

    pub(super) fn negated(self) -> WideFloat {
        WideFloat { mantissa: -self.mantissa, ..self }
    }

    pub(super) fn plus(self, other: WideFloat) -> WideFloat {
        if self.mantissa == 0 || other.mantissa == 0 {
            return if self.mantissa == 0 { other } else { self };
        }
        let lowest = self.exponent.min(other.exponent);
        let exponent = lowest.max(self.top().max(other.top()) - SUM_BITS);
        WideFloat::new(self.in_units(exponent) + other.in_units(exponent), exponent)
    }

    /// The exponent just above the highest bit.
    fn top(self) -> i32 {
        self.exponent + (u128::BITS - self.mantissa.unsigned_abs().leading_zeros()) as i32
    }

    /// The number in units of `2^exponent`, rounded towards zero. The result must fit.
    fn in_units(self, exponent: i32) -> i128 {
        let shift = self.exponent.abs_diff(exponent);
        match self.exponent >= exponent {
            true => self.mantissa << shift,
            false => self.mantissa.signum() * self.mantissa.abs().checked_shr(shift).unwrap_or(0),
        }
    }
}
