//! The reference arithmetic of counter totals. The simulator's floats are small multiples of a
//! quarter, so `f64` adds them exactly. The stored form is written a second time here.

const DECIMAL_ZERO: i128 = 5 << 124;
const SCORE_ZERO: i128 = 7 << 124;
/// A quarter in the units of a decimal amount.
const QUARTER: i128 = 25_000_000_000_000_000;

/// The kind of an amount. A sum has the later kind of its operands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    Integer,
    Decimal,
    Score,
}

impl Form {
    /// The kind of a stored amount.
    pub fn of(stored: i128) -> Form {
        match stored >> 125 {
            2 => Form::Decimal,
            3 => Form::Score,
            _ => Form::Integer,
        }
    }

    /// A number as a stored amount of this kind.
    pub fn store(self, number: f64) -> i128 {
        let quarters = (number * 4.0) as i128;
        match self {
            Form::Integer => number as i128,
            Form::Decimal => DECIMAL_ZERO + quarters * QUARTER,
            Form::Score if quarters == 0 => SCORE_ZERO + 1074,
            Form::Score => {
                let zeros = quarters.trailing_zeros();
                SCORE_ZERO + (quarters >> zeros) * 4096 + 1072 + i128::from(zeros)
            }
        }
    }

    /// The number in a value to which floats of this kind are added.
    pub fn read(self, value: &[u8]) -> Option<f64> {
        match self {
            Form::Score => Some(f64::from_be_bytes(value.try_into().ok()?)),
            _ => std::str::from_utf8(value).ok()?.parse().ok(),
        }
    }

    /// The inverse of [`Form::read`].
    pub fn write(self, number: f64) -> Vec<u8> {
        match self {
            Form::Score => number.to_be_bytes().to_vec(),
            _ => number.to_string().into_bytes(),
        }
    }
}

/// The number in a stored amount.
pub fn number(stored: i128) -> f64 {
    match Form::of(stored) {
        Form::Integer => stored as f64,
        Form::Decimal => ((stored - DECIMAL_ZERO) / QUARTER) as f64 / 4.0,
        Form::Score => {
            let payload = stored - SCORE_ZERO;
            let power = payload.rem_euclid(4096) as i32 - 1074;
            payload.div_euclid(4096) as f64 * 2.0_f64.powi(power)
        }
    }
}

/// The sum of two stored amounts.
pub fn plus(a: i128, b: i128) -> i128 {
    match Form::of(a).max(Form::of(b)) {
        Form::Integer => a + b,
        form => form.store(number(a) + number(b)),
    }
}

/// Their difference.
pub fn minus(a: i128, b: i128) -> i128 {
    match Form::of(a).max(Form::of(b)) {
        Form::Integer => a - b,
        form => form.store(number(a) - number(b)),
    }
}

/// The value that amounts give on top of `base`; `None` if they are all integers.
pub fn float_value(base: Option<&[u8]>, amounts: &[i128]) -> Option<Vec<u8>> {
    let total = amounts.iter().copied().fold(0, plus);
    let form = Some(Form::of(total)).filter(|form| *form != Form::Integer)?;
    match base.map_or(Some(0.0), |base| form.read(base)) {
        Some(base) => Some(form.write(base + number(total))),
        None => base.map(<[u8]>::to_vec),
    }
}
