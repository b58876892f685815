//! Software emulation of the x86-64 `long double` (64-bit mantissa, 15-bit exponent), which Redis
//! uses to add floats.
//!
//! With `f64` the results would differ visibly: in Redis, 3 + 0.2 is 3.2 and 0.1 + 0.2 is 0.3. So
//! parsing, addition and printing match `strtold`, the CPU and `%.17Lf` exactly: every step rounds
//! to nearest, ties to even. Input is limited to [`TEXT_BYTES_MAX`] bytes, which bounds the work on
//! large numbers.

use num_bigint::BigUint;
use std::cmp::Ordering;

/// Longer input is rejected, as in Redis.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// Exponent of the lowest bit of subnormal numbers.
const EXPONENT_MIN: i32 = -16_445;
/// Exponent of the lowest bit of the largest numbers.
const EXPONENT_MAX: i32 = 16_320;
/// Exponents in the input are clamped to this magnitude.
const WRITTEN_EXPONENT_MAX: i64 = 1_000_000;
/// Decimal exponents beyond these overflow or underflow, whatever the digits.
const TENS_MAX: i64 = 4_940;
const TENS_MIN: i64 = -4_960;
/// Digits after the decimal point.
const DECIMALS: usize = 17;

/// A number: the mantissa times two to the exponent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LongDouble {
    negative: bool,
    size: Size,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Size {
    /// The highest bit of the mantissa is set, unless it is zero or the exponent the smallest.
    Finite {
        mantissa: u64,
        exponent: i32,
    },
    Infinite,
}

impl LongDouble {
    pub(crate) const ZERO: LongDouble =
        LongDouble { negative: false, size: Size::Finite { mantissa: 0, exponent: 0 } };

    /// Parses a decimal or hexadecimal number or an infinity, without surrounding characters.
    pub(crate) fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (negative, rest) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        let size = match rest {
            [b'0', b'x' | b'X', rest @ ..] => Written::read(rest, 16)?.binary()?,
            rest if rest.eq_ignore_ascii_case(b"inf") || rest.eq_ignore_ascii_case(b"infinity") => {
                Size::Infinite
            }
            rest => Written::read(rest, 10)?.decimal()?,
        };
        Some(LongDouble { negative, size })
    }

    pub(crate) fn is_finite(self) -> bool {
        self.size != Size::Infinite
    }

    /// The sum, if it is finite.
    pub(crate) fn add(self, other: LongDouble) -> Option<LongDouble> {
        let (Size::Finite { mantissa: a, exponent: x }, Size::Finite { mantissa: b, exponent: y }) =
            (self.size, other.size)
        else {
            return None;
        };
        if a == 0 || b == 0 {
            return Some(if a == 0 { other } else { self });
        }
        if x < y {
            return other.add(self);
        }
        // Align the operands with 62 guard bits. `more` is the sticky bit of the smaller one.
        let apart = x.abs_diff(y);
        let (large, exponent) = (u128::from(a) << 62, x - 62);
        let whole = u128::from(b) << 62;
        let small = whole.checked_shr(apart).unwrap_or(0);
        let more = small.checked_shl(apart) != Some(whole);
        let (negative, sum) = if self.negative == other.negative {
            (self.negative, large + small)
        } else if large >= small {
            (self.negative, large - small - u128::from(more))
        } else {
            (other.negative, small - large)
        };
        let sum = LongDouble { negative, size: round(sum, exponent, more) };
        sum.is_finite().then_some(sum)
    }

    /// The number times 1000, rounded up to an integer; `None` if that overflows 64 bits.
    pub(crate) fn thousandfold(self) -> Option<i64> {
        let Size::Finite { mantissa, exponent } = self.size else { return None };
        let product = round(u128::from(mantissa) * 1000, exponent, false);
        let Size::Finite { mantissa, exponent } = product else { return None };
        let mantissa = i128::from(mantissa);
        let whole = match u32::try_from(exponent) {
            Ok(up @ 0..64) => mantissa.checked_mul(1 << up)?,
            Ok(_) => return None,
            Err(_) => {
                let down = exponent.unsigned_abs();
                let whole = mantissa.checked_shr(down).unwrap_or(0);
                let rest = whole.checked_shl(down) != Some(mantissa);
                whole + i128::from(rest && !self.negative)
            }
        };
        i64::try_from(if self.negative { -whole } else { whole }).ok()
    }

    /// Formats the number for replies and stored values: up to 17 decimals, without trailing zeros.
    pub(crate) fn format(self) -> String {
        let sign = if self.negative { "-" } else { "" };
        let Size::Finite { mantissa, exponent } = self.size else { return format!("{sign}inf") };
        if exponent >= 0 {
            let digits = (BigUint::from(mantissa) << exponent.unsigned_abs()).to_string();
            return if mantissa == 0 { digits } else { format!("{sign}{digits}") };
        }
        let unit = 10u128.pow(DECIMALS as u32);
        let scaled = shift_rounding(u128::from(mantissa) * unit, exponent.unsigned_abs(), false);
        if scaled == 0 {
            return "0".to_owned();
        }
        let text = format!("{sign}{}.{:0DECIMALS$}", scaled / unit, scaled % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

/// A parsed number before rounding: `digits` times the base to the exponent.
struct Written {
    digits: Vec<u8>,
    /// A power of ten for decimal input, and of two for hexadecimal input.
    exponent: i64,
}

impl Written {
    /// Parses digits with an optional point and exponent; `None` unless that consumes the whole
    /// text.
    fn read(text: &[u8], base: u32) -> Option<Written> {
        let mut rest = text;
        let (mut digits, mut seen, mut fraction_digits) = (Vec::new(), 0usize, None);
        while let Some((&byte, after)) = rest.split_first() {
            match char::from(byte).to_digit(base) {
                Some(digit) => {
                    seen += 1;
                    fraction_digits = fraction_digits.map(|count: i64| count + 1);
                    if digit != 0 || !digits.is_empty() {
                        digits.push(digit as u8);
                    }
                }
                None if byte == b'.' && fraction_digits.is_none() => fraction_digits = Some(0),
                None => break,
            }
            rest = after;
        }
        let mark = if base == 10 { b'e' } else { b'p' };
        let written = match rest.split_first() {
            None => 0,
            Some((byte, exponent)) if byte.eq_ignore_ascii_case(&mark) => signed(exponent)?,
            Some(_) => return None,
        };
        let place = if base == 10 { 1 } else { 4 };
        let exponent = written - fraction_digits.unwrap_or(0) * place;
        (seen > 0).then_some(Written { digits, exponent })
    }

    /// Rounds a decimal number to a float; `None` if it overflows, or underflows to zero.
    fn decimal(mut self) -> Option<Size> {
        while self.digits.last() == Some(&0) {
            self.digits.pop();
            self.exponent += 1;
        }
        if self.digits.is_empty() {
            return Some(LongDouble::ZERO.size);
        }
        let tens = self.digits.len() as i64 + self.exponent;
        if !(TENS_MIN..=TENS_MAX).contains(&tens) {
            return None;
        }
        let digits = BigUint::from_radix_be(&self.digits, 10)?;
        let scale = BigUint::from(10u32).pow(self.exponent.unsigned_abs() as u32);
        checked(match self.exponent >= 0 {
            true => round_big(digits * scale, 0, false),
            false => round_quotient(digits, scale),
        })
    }

    /// A hexadecimal number as a float.
    fn binary(self) -> Option<Size> {
        if self.digits.is_empty() {
            return Some(LongDouble::ZERO.size);
        }
        let exponent = self.exponent.clamp(-WRITTEN_EXPONENT_MAX, WRITTEN_EXPONENT_MAX);
        checked(round_big(BigUint::from_radix_be(&self.digits, 16)?, exponent as i32, false))
    }
}

/// Rejects overflow, and underflow to zero.
fn checked(size: Size) -> Option<Size> {
    let in_range = matches!(size, Size::Finite { mantissa, .. } if mantissa != 0);
    in_range.then_some(size)
}

/// Parses an exponent.
fn signed(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] => (1, digits),
        digits => (1, digits),
    };
    let mut value = 0i64;
    for digit in digits {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        value = (value * 10 + digit).min(WRITTEN_EXPONENT_MAX);
    }
    (!digits.is_empty()).then_some(sign * value)
}

/// Shifts right and rounds to nearest, ties to even. `more` is the sticky bit: nonzero bits were
/// dropped below `value`.
fn shift_rounding(value: u128, by: u32, more: bool) -> u128 {
    if by == 0 {
        return value;
    }
    if by > 128 {
        return 0;
    }
    let kept = value.checked_shr(by).unwrap_or(0);
    let lost = value - kept.checked_shl(by).unwrap_or(0);
    let half = 1u128 << (by - 1);
    let up = match lost.cmp(&half) {
        Ordering::Less => false,
        Ordering::Equal => more || kept & 1 == 1,
        Ordering::Greater => true,
    };
    kept + u128::from(up)
}

/// The float nearest to `value * 2^exponent`. If the sticky bit `more` is set, `value` has at least
/// 66 bits.
fn round(value: u128, exponent: i32, more: bool) -> Size {
    if value == 0 {
        return LongDouble::ZERO.size;
    }
    let bits = 128 - value.leading_zeros() as i32;
    let shift = (bits - 64).max(EXPONENT_MIN - exponent);
    let mut at = exponent + shift;
    let mantissa = match u32::try_from(shift) {
        Ok(shift) => shift_rounding(value, shift, more),
        Err(_) => value << shift.unsigned_abs(),
    };
    let mantissa = match u64::try_from(mantissa) {
        Ok(mantissa) => mantissa,
        Err(_) => {
            at += 1; // rounded up to the next power of two
            1 << 63
        }
    };
    if at > EXPONENT_MAX { Size::Infinite } else { Size::Finite { mantissa, exponent: at } }
}

/// As [`round`], for a value of any size.
fn round_big(value: BigUint, exponent: i32, more: bool) -> Size {
    let dropped = value.bits().saturating_sub(128);
    let more = more || value.trailing_zeros().is_some_and(|zeros| zeros < dropped);
    let kept = u128::try_from(value >> dropped).expect("at most 128 bits are left");
    round(kept, exponent + dropped as i32, more)
}

/// The float nearest to the quotient, rounded from 67 or 68 bits and a sticky bit for the
/// remainder.
fn round_quotient(mut dividend: BigUint, mut divisor: BigUint) -> Size {
    let exponent = dividend.bits() as i32 - divisor.bits() as i32 - 67;
    match u32::try_from(exponent) {
        Ok(above) => divisor <<= above,
        Err(_) => dividend <<= exponent.unsigned_abs(),
    }
    let quotient = &dividend / &divisor;
    let has_remainder = divisor * &quotient != dividend;
    round_big(quotient, exponent, has_remainder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> String {
        let parse = |text: &str| LongDouble::parse(text.as_bytes()).expect(text);
        parse(a).add(parse(b)).map_or_else(|| "none".to_owned(), LongDouble::format)
    }

    /// The expected values are those of `redis-server` 7.0.15 on x86-64.
    #[test]
    fn sums_are_those_of_redis() {
        let cases = [
            ("0.1", "0.2", "0.3"),
            ("3", "0.2", "3.2"),
            ("10.5", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("-1", "1", "0"),
            ("-0", "-0", "0"),
            ("1e-17", "0", "0.00000000000000001"),
            ("1e-18", "0", "0"),
            ("0x1p-3", "0", "0.125"),
            ("9223372036854775807", "1", "9223372036854775808"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("18446744073709551615", "0.5", "18446744073709551616"),
            ("1e20", "1", "100000000000000000000"),
            ("1e4932", "1e4932", "none"),
            ("inf", "1", "none"),
        ];
        for (a, b, want) in cases {
            assert_eq!(sum(a, b), want, "{a} + {b}");
            assert_eq!(sum(b, a), want, "{b} + {a}");
        }
    }

    #[test]
    fn only_whole_texts_in_range_are_floats() {
        for good in
            ["1", ".5", "5.", "+1", "-1e+3", "0x.8", "0XaP2", "InFinity", "1e-4950", "0e9999"]
        {
            assert!(LongDouble::parse(good.as_bytes()).is_some(), "{good}");
        }
        let bad = [
            "",
            " 1",
            "1 ",
            "e5",
            ".",
            "1e",
            "1e+",
            "0x",
            "0xp1",
            "nan",
            "in",
            "1e5000",
            "1e-5000",
            "1..2",
            "--1",
            "0x1p20000",
            "0x1p-20000",
            "1\0",
        ];
        for bad in bad {
            assert!(LongDouble::parse(bad.as_bytes()).is_none(), "{bad}");
        }
        let long = |len| LongDouble::parse(&vec![b'0'; len]);
        assert!(long(TEXT_BYTES_MAX).is_some() && long(TEXT_BYTES_MAX + 1).is_none());
    }

    #[test]
    fn the_ends_of_the_range_round() {
        let largest = "1.18973149535723176502e+4932";
        assert!(LongDouble::parse(largest.as_bytes()).is_some());
        assert!(LongDouble::parse(b"1.18973149535723176506e+4932").is_none());
        let smallest = LongDouble::parse(b"3.6451995318824746025e-4951").unwrap();
        assert_eq!(smallest.size, Size::Finite { mantissa: 1, exponent: EXPONENT_MIN });
        assert!(LongDouble::parse(b"1.8e-4951").is_none(), "less than half of it");
        assert!(LongDouble::parse(b"1.9e-4951").is_some());
        // A half rounds to the even neighbour, and anything more up.
        let integer = |text: &str| LongDouble::parse(text.as_bytes()).unwrap().format();
        assert_eq!(integer("36893488147419103233"), "36893488147419103232");
        assert_eq!(integer("36893488147419103234"), "36893488147419103232");
        assert_eq!(integer(&format!("36893488147419103234.{}1", "0".repeat(4000))), {
            "36893488147419103236"
        });
        assert_eq!(integer("36893488147419103238"), "36893488147419103240");
    }
}
