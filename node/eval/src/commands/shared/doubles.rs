//! Parses 64-bit floats as Redis does, following C's `strtod`: decimal, hexadecimal or infinity.
//! The context determines which surrounding characters and what range are accepted.

/// The result of parsing a whole text.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Read {
    value: f64,
    /// The number overflows or underflows the range of normal floats.
    out_of_range: bool,
}

/// Parses a score, weight or coordinate. Rejects surrounding characters, overflow, and underflow to
/// zero.
pub(crate) fn score(text: &[u8]) -> Option<f64> {
    let read = read(text)?;
    let lost = read.out_of_range && (read.value == 0.0 || read.value.is_infinite());
    (!lost).then_some(read.value)
}

/// Parses a bound of a score range. Leading white space is skipped, a NUL ends the text, an empty
/// text is 0, and overflow gives an infinity.
pub(crate) fn end(text: &[u8]) -> Option<f64> {
    read_c_string(text).map(|read| read.value)
}

/// Parses a sort key of SORT: like a range bound, but a number out of range is rejected.
pub(crate) fn weight(text: &[u8]) -> Option<f64> {
    read_c_string(text).filter(|read| !read.out_of_range).map(|read| read.value)
}

fn read_c_string(text: &[u8]) -> Option<Read> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Some(Read { value: 0.0, out_of_range: false });
    }
    let space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
    let start = text.iter().position(|byte| !space(byte))?;
    read(&text[start..])
}

fn read(text: &[u8]) -> Option<Read> {
    let text = std::str::from_utf8(text).ok()?;
    let (negative, digits) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let signed = |value: f64| if negative { -value } else { value };
    if digits.eq_ignore_ascii_case("inf") || digits.eq_ignore_ascii_case("infinity") {
        return Some(Read { value: signed(f64::INFINITY), out_of_range: false });
    }
    let hex = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X"));
    let mantissa = match hex {
        Some(hex) => hex.split(['p', 'P']).next(),
        None => digits.split(['e', 'E']).next(),
    };
    let number = match hex {
        Some(hex) => hexadecimal(hex)?,
        None if digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') => {
            digits.parse::<f64>().ok()?
        }
        None => return None,
    };
    let zero = mantissa.unwrap_or_default().bytes().all(|byte| matches!(byte, b'0' | b'.'));
    Some(Read { value: signed(number), out_of_range: !zero && !number.is_normal() })
}

/// Hexadecimal digits, perhaps with a point and a power of two.
fn hexadecimal(text: &str) -> Option<f64> {
    let (mantissa, power) = match text.split_once(['p', 'P']) {
        Some((mantissa, power)) => (mantissa, power.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, part) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && part.is_empty() {
        return None;
    }
    // Keep the leading bits, with a sticky bit for the dropped ones, to avoid double rounding.
    let (mut bits, mut dropped) = (0u64, 0i32);
    for digit in whole.chars().chain(part.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if bits >> 59 == 0 {
            bits = bits * 16 + digit;
        } else {
            bits |= u64::from(digit != 0);
            dropped = dropped.checked_add(4)?;
        }
    }
    let fraction_bits = i32::try_from(part.len()).ok()?.checked_mul(4)?;
    let mut power = power.checked_sub(fraction_bits)?.checked_add(dropped)?;
    let mut number = bits as f64;
    while power != 0 && number != 0.0 && number.is_finite() {
        let step = power.clamp(-1000, 1000);
        number *= f64::from(step).exp2();
        power -= step;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_read_as_redis_reads_them() {
        for (text, value) in [
            ("1", 1.0),
            ("-1.5e3", -1500.0),
            (".5", 0.5),
            ("5.", 5.0),
            ("+inf", f64::INFINITY),
            ("-Infinity", f64::NEG_INFINITY),
            ("0x10", 16.0),
            ("-0X1.8p1", -3.0),
            ("0x1fffffffffffffffff", 590_295_810_358_705_700_000.0),
            ("0x1p-1074", 5e-324),
            ("5e-324", 5e-324),
            ("0e999999", 0.0),
        ] {
            assert_eq!(score(text.as_bytes()), Some(value), "{text}");
        }
        let wrong =
            ["", " 1", "1 ", "nan", "x", "1x", "--1", "in", "1e400", "-1e400", "1e-400", "0x"];
        for text in wrong.into_iter().chain(["0x1p1024", "0x1p-2000", "1\0", "1e", "0x1p", "."]) {
            assert_eq!(score(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn range_bounds_are_parsed_more_leniently() {
        for (text, value) in [("", 0.0), (" 1", 1.0), ("\x0b2", 2.0), ("1\0x", 1.0), ("\0", 0.0)] {
            assert_eq!(end(text.as_bytes()), Some(value), "{text}");
            assert_eq!(weight(text.as_bytes()), Some(value), "{text}");
        }
        assert_eq!((end(b"1e400"), weight(b"1e400")), (Some(f64::INFINITY), None));
        assert_eq!((end(b"1e-400"), weight(b"1e-400")), (Some(0.0), None));
        assert_eq!((end(b"1e-310"), weight(b"1e-310")), (Some(1e-310), None));
        for text in [" ", "1 ", "nan", "(", "-"] {
            assert_eq!(end(text.as_bytes()), None, "{text}");
        }
    }
}
