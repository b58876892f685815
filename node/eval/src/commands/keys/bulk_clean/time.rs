//! Times in keys and in the bounds of a clean: Unix times and ISO 8601.
//!
//! The number of digits gives the unit of a Unix time, so bounds and keys need not use the same
//! one. A number of any other length is not a time. Guessing a unit for it would take an id or a
//! date such as 20260301 for a time in 1970, and a clean of old data would delete it.

/// Nanoseconds since 1970.
pub(super) type Nanos = i128;

pub(super) const NANOS_PER_MS: Nanos = 1_000_000;
const NANOS_PER_SECOND: Nanos = 1_000_000_000;
/// Digits of a Unix time in seconds between the years 2001 and 2286.
const SECONDS_DIGITS: usize = 10;

/// The time at the start of `text`, unless a letter or digit follows it directly.
pub(super) fn leading_time(text: &[u8]) -> Option<Nanos> {
    let (time, rest) = read(text)?;
    rest.first().is_none_or(|next| !next.is_ascii_alphanumeric()).then_some(time)
}

/// The bound of a time range: a time, `0`, `-inf` or `+inf`.
pub(super) fn bound(text: &[u8]) -> Option<Nanos> {
    match text {
        b"0" => Some(0),
        _ if text.eq_ignore_ascii_case(b"-inf") => Some(Nanos::MIN),
        _ if text.eq_ignore_ascii_case(b"+inf") => Some(Nanos::MAX),
        _ => read(text).filter(|(_, rest)| rest.is_empty()).map(|(time, _)| time),
    }
}

fn read(text: &[u8]) -> Option<(Nanos, &[u8])> {
    let mut input = Input(text);
    let is_date = text.get(4) == Some(&b'-');
    let time = if is_date { input.iso() } else { input.unix() }?;
    Some((time, input.0))
}

/// The text that is left to read.
#[derive(Clone, Copy)]
struct Input<'t>(&'t [u8]);

impl<'t> Input<'t> {
    fn digits(&mut self) -> &'t [u8] {
        let length = self.0.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits;
        (digits, self.0) = self.0.split_at(length);
        digits
    }

    /// One of `marks` and the digits after it. Reads nothing unless their number fits.
    fn after(&mut self, marks: &[u8], fits: impl Fn(usize) -> bool) -> Option<&'t [u8]> {
        let (_, rest) = self.0.split_first().filter(|(mark, _)| marks.contains(mark))?;
        let mut rest = Input(rest);
        let digits = Some(rest.digits()).filter(|digits| fits(digits.len()))?;
        *self = rest;
        Some(digits)
    }

    fn two_digits_after(&mut self, marks: &[u8]) -> Option<Nanos> {
        self.after(marks, |length| length == 2).map(number)
    }

    /// The decimal fraction of a second; 0 if there is none.
    fn fraction(&mut self) -> Nanos {
        let digits = self.after(b".", |length| length > 0).unwrap_or_default();
        let digits = &digits[..digits.len().min(9)];
        number(digits) * Nanos::pow(10, 9 - digits.len() as u32)
    }

    fn unix(&mut self) -> Option<Nanos> {
        let padded = self.digits();
        let digits = &padded[padded.iter().position(|digit| *digit != b'0')?..];
        match digits.len().checked_sub(SECONDS_DIGITS)? {
            0 => Some(number(digits) * NANOS_PER_SECOND + self.fraction()),
            places @ (3 | 6 | 9) => Some(number(digits) * Nanos::pow(10, 9 - places as u32)),
            _ => None,
        }
    }

    fn iso(&mut self) -> Option<Nanos> {
        let year = number(Some(self.digits()).filter(|digits| digits.len() == 4)?);
        let (month, day) = (self.two_digits_after(b"-")?, self.two_digits_after(b"-")?);
        let midnight = days_since_1970(year, month, day)? * 86_400 * NANOS_PER_SECOND;
        let Some(hour) = self.two_digits_after(b"Tt ") else { return Some(midnight) };
        let minute = self.two_digits_after(b":");
        // In `T14-15-00` the hyphens stand for colons: it is not 14:00 in the zone -15.
        if minute.is_none() && Input(self.0).two_digits_after(b"-").is_some() {
            return None;
        }
        let second = minute.and_then(|_| self.two_digits_after(b":"));
        let fraction = second.map_or(0, |_| self.fraction());
        let (minute, second) = (minute.unwrap_or(0), second.unwrap_or(0));
        // A leap second is 60.
        if hour > 23 || minute > 59 || second > 60 {
            return None;
        }
        let minutes = hour * 60 + minute - self.offset_minutes()?;
        Some(midnight + (minutes * 60 + second) * NANOS_PER_SECOND + fraction)
    }

    /// The offset of the zone from UTC; 0 if there is none, and `None` if it is out of range.
    fn offset_minutes(&mut self) -> Option<Nanos> {
        if let [b'Z' | b'z', rest @ ..] = self.0 {
            self.0 = rest;
            return Some(0);
        }
        let sign = if self.0.starts_with(b"-") { -1 } else { 1 };
        let (hours, minutes) = match self.after(b"+-", |length| matches!(length, 2 | 4)) {
            None => return Some(0),
            Some(hours @ [_, _]) => (number(hours), self.two_digits_after(b":").unwrap_or(0)),
            Some(both) => (number(&both[..2]), number(&both[2..])),
        };
        (hours <= 23 && minutes <= 59).then_some(sign * (hours * 60 + minutes))
    }
}

/// The value of at most 19 digits.
fn number(digits: &[u8]) -> Nanos {
    digits.iter().fold(0, |number, digit| number * 10 + Nanos::from(digit - b'0'))
}

/// `None` for a date that the Gregorian calendar does not have.
fn days_since_1970(year: Nanos, month: Nanos, day: Nanos) -> Option<Nanos> {
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let lengths = [31, 28 + Nanos::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let (earlier, later) = lengths.split_at_checked(usize::try_from(month - 1).ok()?)?;
    let before = |year: Nanos| {
        let past = year - 1;
        past * 365 + past.div_euclid(4) - past.div_euclid(100) + past.div_euclid(400)
    };
    let days = before(year) - before(1970) + earlier.iter().sum::<Nanos>() + day - 1;
    (1..=*later.first()?).contains(&day).then_some(days)
}
