//! JSON text as Redis' `cjson` reads and writes it: strings are bytes and need not be UTF-8, and
//! numbers may be hexadecimal, infinite or NaN unless the reader is strict.

use super::tree::{Event, Sink};
use crate::heap::append;
use crate::limits::{Budget, Stop};
use crate::native::{Failure, Native};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Token {
    BeginObject,
    EndObject,
    BeginArray,
    EndArray,
    Colon,
    Comma,
    /// Its bytes are in [`Reader::string`].
    String,
    Number(f64),
    Bool(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token {
    /// The name in error messages.
    fn name(self) -> &'static str {
        match self {
            Token::BeginObject => "T_OBJ_BEGIN",
            Token::EndObject => "T_OBJ_END",
            Token::BeginArray => "T_ARR_BEGIN",
            Token::EndArray => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::String => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Bool(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        }
    }
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// Where the last token began, or where it went wrong.
    mark: usize,
    string: Vec<u8>,
    is_strict: bool,
}

/// Reads one value that is nested at most `depth_max` deep.
pub(crate) fn parse(text: &[u8], depth_max: usize, is_strict: bool, sink: Sink<'_>) -> Native<()> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut reader = Reader { text, at: 0, mark: 0, string: Vec::new(), is_strict };
    // The closing token of each open array and object.
    let mut open = Vec::new();
    let mut token = reader.next();
    loop {
        if open.last() == Some(&Token::EndObject) {
            token = reader.key(token, sink)?;
        }
        let (event, closer) = match token {
            Token::BeginObject => (Event::BeginMap, Some(Token::EndObject)),
            Token::BeginArray => (Event::BeginArray, Some(Token::EndArray)),
            Token::String => (Event::String(&reader.string), None),
            Token::Number(number) => (Event::Number(number), None),
            Token::Bool(truth) => (Event::Bool(truth), None),
            Token::Null => (Event::Null, None),
            other => return Err(reader.expected("value", other)),
        };
        open.extend(closer);
        if open.len() > depth_max {
            let (depth, at) = (open.len(), reader.at);
            let line = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(line.into());
        }
        sink(event)?;
        token = reader.next();
        if closer.is_some_and(|closer| closer != token) {
            continue;
        }
        while open.pop_if(|closer| *closer == token).is_some() {
            sink(Event::End)?;
            token = reader.next();
        }
        token = match (open.last(), token) {
            (None, Token::End) => return Ok(()),
            (None, other) => return Err(reader.expected("the end", other)),
            (Some(_), Token::Comma) => reader.next(),
            (Some(Token::EndArray), other) => {
                return Err(reader.expected("comma or array end", other));
            }
            (Some(_), other) => return Err(reader.expected("comma or object end", other)),
        };
    }
}

impl Reader<'_> {
    fn expected(&self, wanted: &str, found: Token) -> Failure {
        format!("Expected {wanted} but found {} at character {}", found.name(), self.mark + 1)
            .into()
    }

    /// Takes a key and its colon, and returns the first token of the value.
    fn key(&mut self, token: Token, sink: Sink<'_>) -> Native<Token> {
        if token != Token::String {
            return Err(self.expected("object key string", token));
        }
        sink(Event::String(&self.string))?;
        match self.next() {
            Token::Colon => Ok(self.next()),
            other => Err(self.expected("colon", other)),
        }
    }

    fn next(&mut self) -> Token {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.mark = self.at;
        let rest = &self.text[self.at..];
        let (length, token) = match rest.first() {
            None | Some(0) => (0, Token::End),
            Some(b'{') => (1, Token::BeginObject),
            Some(b'}') => (1, Token::EndObject),
            Some(b'[') => (1, Token::BeginArray),
            Some(b']') => (1, Token::EndArray),
            Some(b':') => (1, Token::Colon),
            Some(b',') => (1, Token::Comma),
            Some(b'"') => return self.string().map_or_else(Token::Invalid, |()| Token::String),
            _ if rest.starts_with(b"true") => (4, Token::Bool(true)),
            _ if rest.starts_with(b"false") => (5, Token::Bool(false)),
            _ if rest.starts_with(b"null") => (4, Token::Null),
            Some(first) => match number(rest, self.is_strict) {
                Some((length, number)) => (length, Token::Number(number)),
                None if matches!(
                    (*first, self.is_strict),
                    (b'-' | b'0'..=b'9', _) | (b'+', false)
                ) =>
                {
                    (0, Token::Invalid("invalid number"))
                }
                None => (0, Token::Invalid("invalid token")),
            },
        };
        self.at += length;
        token
    }

    fn string(&mut self) -> Result<(), &'static str> {
        self.string.clear();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)).count();
            self.string.extend_from_slice(&rest[..plain]);
            self.at += plain;
            let escape = match rest.get(plain) {
                Some(b'"') => break,
                Some(b'\\') => unescape(&rest[plain..]),
                _ => Err("unexpected end of string"),
            };
            let (length, character) = escape.inspect_err(|_| self.mark = self.at)?;
            self.string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += length;
        }
        self.at += 1;
        Ok(())
    }
}

/// The length and the meaning of the escape sequence at the start of `text`.
fn unescape(text: &[u8]) -> Result<(usize, char), &'static str> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        let add = |sum: u16, digit: &u8| Some(sum << 4 | char::from(*digit).to_digit(16)? as u16);
        digits.iter().try_fold(0, add)
    };
    let character = match text.get(1) {
        Some(same @ (b'"' | b'\\' | b'/')) => char::from(*same),
        Some(b'b') => '\x08',
        Some(b'f') => '\x0C',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        Some(b'u') => {
            let units = [0, 6].into_iter().map_while(unit);
            let character = char::decode_utf16(units).next().and_then(Result::ok);
            let character = character.ok_or("invalid unicode escape code")?;
            return Ok((6 * character.len_utf16(), character));
        }
        _ => return Err("invalid escape code"),
    };
    Ok((2, character))
}

/// The length and the value of the number at the start of `text`.
fn number(text: &[u8], is_strict: bool) -> Option<(usize, f64)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let signed = |value: f64| if text[0] == b'-' { -value } else { value };
    let run = |from: usize, is_digit: fn(&u8) -> bool| {
        from + text.iter().skip(from).take_while(|byte| is_digit(byte)).count()
    };
    let unsigned = &text[sign..];
    if is_strict {
        let is_json = !matches!(unsigned, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        if text[0] == b'+' || !is_json || !unsigned.first()?.is_ascii_digit() {
            return None;
        }
    }
    for (word, value) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if unsigned.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes())) {
            let end = sign + word.len();
            let close = run(end + 1, |byte| byte.is_ascii_alphanumeric() || *byte == b'_');
            let has_payload =
                value.is_nan() && text.get(end) == Some(&b'(') && text.get(close) == Some(&b')');
            return Some((if has_payload { close + 1 } else { end }, signed(value)));
        }
    }
    // Where the digits and their fraction end, and where the exponent after them does.
    let ends = |from: usize, is_digit: fn(&u8) -> bool, marker: u8| {
        let mut end = run(from, is_digit);
        if end > 0 && text.get(end) == Some(&b'.') {
            end = run(end + 1, is_digit);
        }
        if text.get(end).map(u8::to_ascii_lowercase) != Some(marker) {
            return (end, end);
        }
        let digits = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'-' | b'+')));
        let last = run(digits, u8::is_ascii_digit);
        (end, if last > digits { last } else { end })
    };
    let decimal = |from: usize, to: usize| -> Option<f64> {
        std::str::from_utf8(text.get(from..to)?).ok()?.parse().ok()
    };
    if let [b'0', b'x' | b'X', rest @ ..] = unsigned
        && rest.strip_prefix(b".").unwrap_or(rest).first().is_some_and(u8::is_ascii_hexdigit)
    {
        let (digits_end, end) = ends(sign + 2, u8::is_ascii_hexdigit, b'p');
        let exponent = decimal(digits_end + 1, end).unwrap_or(0.0);
        return Some((end, signed(hexadecimal(&text[sign + 2..digits_end], exponent))));
    }
    let (_, end) = ends(sign, u8::is_ascii_digit, b'e');
    Some((end, decimal(0, end)?))
}

/// The value of hexadecimal digits with an optional point, times two to the power of `exponent`.
fn hexadecimal(digits: &[u8], mut exponent: f64) -> f64 {
    let fraction = digits.iter().rev().position(|byte| *byte == b'.').unwrap_or(0);
    exponent -= 4.0 * fraction as f64;
    let mut bits = 0u64;
    for digit in digits.iter().filter_map(|byte| char::from(*byte).to_digit(16)) {
        if bits >> 60 == 0 {
            bits = (bits << 4) | u64::from(digit);
        } else {
            // Further digits only break a tie in rounding.
            bits |= u64::from(digit != 0);
            exponent += 4.0;
        }
    }
    // In two steps, because the power alone can be out of range.
    let exponent = exponent.clamp(-2000.0, 2000.0) as i32;
    bits as f64 * 2f64.powi(exponent / 2) * 2f64.powi(exponent - exponent / 2)
}

/// Appends a string in quotes.
pub(crate) fn write_string(out: &mut Vec<u8>, bytes: &[u8], budget: &Budget) -> Result<(), Stop> {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let is_special = |byte: &u8| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7F);
    append(out, b"\"")?;
    for part in bytes.split_inclusive(is_special) {
        budget.spend(part.len())?;
        let Some((last, plain)) = part.split_last().filter(|(last, _)| is_special(last)) else {
            append(out, part)?;
            continue;
        };
        append(out, plain)?;
        match b"\"\\/\x08\x0C\n\r\t".iter().position(|short| short == last) {
            Some(index) => append(out, &[b'\\', b"\"\\/bfnrt"[index]])?,
            None => {
                let (high, low) = (HEX[usize::from(last >> 4)], HEX[usize::from(last & 15)]);
                append(out, &[b'\\', b'u', b'0', b'0', high, low])?;
            }
        }
    }
    append(out, b"\"")
}

/// Formats a number with `digits` significant digits, like `%g` in C.
pub(crate) fn format_number(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    match (-4..digits as i32).contains(&exponent) {
        true => trim(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)),
        false => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}
