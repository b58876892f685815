//! Fixed-point numbers with 17 decimals. Redis prints the result of INCRBYFLOAT with as many, so
//! the difference between two results is exact.

const DECIMALS: usize = 17;
/// The number of units in 1.
pub(super) const ONE: i128 = 10_i128.pow(DECIMALS as u32);
/// A longer text does not count as a number, which bounds the work of a read.
const TEXT_BYTES_MAX: usize = 128;

/// Parses a decimal number with an optional exponent into units, and drops further decimals. `None`
/// for any other text, and for a number that is out of range.
pub(super) fn parse(text: &[u8]) -> Option<i128> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (number, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    // How many digits, written or not, are still to come down to that of one unit.
    let mut places = (whole.len() + DECIMALS) as i32 + i32::from(exponent.parse::<i16>().ok()?);
    let mut units = 0_i128;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = i128::from(digit.to_digit(10)?);
        if places > 0 {
            units = units.checked_mul(10)?.checked_add(digit)?;
            places -= 1;
        }
    }
    let units = units.checked_mul(10_i128.checked_pow(places.max(0).unsigned_abs())?)?;
    Some(if text.starts_with('-') { -units } else { units })
}

/// Formats units as Redis formats a float: without an exponent or trailing zeros.
pub(super) fn format(units: i128) -> String {
    let sign = if units < 0 { "-" } else { "" };
    let (whole, fraction) = ((units / ONE).abs(), (units % ONE).abs());
    let text = format!("{sign}{whole}.{fraction:0DECIMALS$}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
