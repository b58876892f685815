//! The query language of `FT.SEARCH`, with the precedence of Redis' dialect 2.
//!
//! ```text
//! query     = all ("|" all)*
//! all       = operand operand*
//! operand   = "*" | "-" operand | "(" query ")" | "@" name condition
//! condition = ":{" tag ("|" tag)* "}" | ":[" bound bound? "]" | comparison number
//! ```

use super::words::{error, quoted};
use bytes::Bytes;
use flotilla_model::index::term::parse_number;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Parentheses and negations around an operand. It bounds all recursion over a query.
const DEPTH_MAX: usize = 32;
/// Operands and tags of a query.
const PARTS_MAX: usize = 4096;
/// Bytes of a name, tag or number in a query.
const WORD_BYTES_MAX: usize = 4096;

/// A parsed query.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Query {
    All,
    And(Vec<Query>),
    Or(Vec<Query>),
    Not(Box<Query>),
    /// A condition on an attribute, and where it starts in the query's text.
    Field {
        name: Bytes,
        offset: Option<usize>,
        test: Test,
    },
}

/// What an attribute must hold.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Test {
    /// Any of these.
    Tags(Vec<Tag>),
    Range(Bound<f64>, Bound<f64>),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Tag {
    pub(super) text: Bytes,
    pub(super) is_prefix: bool,
}

type Parsed<T> = Result<T, Reply>;

/// Parses a query, in which `$name` stands for one of the `parameters`.
pub(super) fn parse(text: &[u8], parameters: &BTreeMap<Bytes, Bytes>) -> Parsed<Query> {
    let mut parser = Parser { text, at: 0, parameters, depth: 0, parts: 0 };
    let query = parser.any()?;
    match parser.peek() {
        None => Ok(query),
        Some(_) => Err(parser.fail("')' closes nothing")),
    }
}

/// A number, which `(` before it excludes from a range.
pub(super) fn bound(word: &[u8]) -> Option<Bound<f64>> {
    match word.strip_prefix(b"(") {
        Some(number) => parse_number(number).map(Bound::Excluded),
        None => parse_number(word).map(Bound::Included),
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    parameters: &'a BTreeMap<Bytes, Bytes>,
    depth: usize,
    parts: usize,
}

impl<'a> Parser<'a> {
    fn fail(&self, reason: impl std::fmt::Display) -> Reply {
        self.fail_at(self.at, reason)
    }

    fn fail_at(&self, offset: usize, reason: impl std::fmt::Display) -> Reply {
        let near = match &self.text[offset..] {
            [] => "the end".to_owned(),
            rest => quoted(&rest[..rest.len().min(16)]),
        };
        error(format!("Syntax error at offset {offset} near {near}: {reason}"))
    }

    fn unsupported(&self, feature: &str) -> Reply {
        self.fail(format!("{feature} is not supported: use @field:{{tag}} or @field:[min max]"))
    }

    /// The next byte that is not white space.
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| byte.is_ascii_whitespace());
        self.text.get(self.at).copied()
    }

    fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let length = rest.iter().take_while(|byte| wanted(**byte)).count();
        self.at += length;
        &rest[..length]
    }

    /// Takes a token if it comes next.
    fn skip(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.skip(token) { Ok(()) } else { Err(self.fail(format!("expected '{token}'"))) }
    }

    fn count_part(&mut self) -> Parsed<()> {
        self.parts += 1;
        match self.parts <= PARTS_MAX {
            true => Ok(()),
            false => Err(self.fail(format!("a query may have {PARTS_MAX} conditions and tags"))),
        }
    }

    fn bounded(&self, offset: usize, word: Bytes) -> Parsed<Bytes> {
        match word.len() <= WORD_BYTES_MAX {
            true => Ok(word),
            false => Err(self.fail_at(offset, format!("a word may have {WORD_BYTES_MAX} bytes"))),
        }
    }

    fn nested(&mut self, inner: impl FnOnce(&mut Self) -> Parsed<Query>) -> Parsed<Query> {
        if self.depth == DEPTH_MAX {
            return Err(self.fail(format!("a query may be nested {DEPTH_MAX} levels deep")));
        }
        self.depth += 1;
        let query = inner(self);
        self.depth -= 1;
        query
    }

    fn any(&mut self) -> Parsed<Query> {
        let mut any = vec![self.all()?];
        while self.skip("|") {
            any.push(self.all()?);
        }
        Ok(if any.len() == 1 { any.remove(0) } else { Query::Or(any) })
    }

    fn all(&mut self) -> Parsed<Query> {
        let mut all = vec![self.operand()?];
        while !matches!(self.peek(), None | Some(b'|' | b')')) {
            all.push(self.operand()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Query::And(all) })
    }

    fn operand(&mut self) -> Parsed<Query> {
        if self.skip("-") {
            return Ok(Query::Not(Box::new(self.nested(Self::operand)?)));
        }
        if self.skip("(") {
            let query = self.nested(Self::any)?;
            return self.expect(")").map(|()| query);
        }
        self.count_part()?;
        match &self.text[self.at..] {
            [b'@', ..] => self.field(),
            [b'*', rest @ ..] if !rest.first().copied().is_some_and(is_name_byte) => {
                self.at += 1;
                Ok(Query::All)
            }
            [b'=', b'>', rest @ ..] if rest.trim_ascii_start().starts_with(b"{") => {
                Err(self.unsupported("a query attribute"))
            }
            [b'=', b'>', ..] => Err(self.unsupported("vector search (KNN)")),
            [b'~', ..] => Err(self.unsupported("an optional term")),
            rest if rest.starts_with(b"ismissing(") => Err(self.unsupported("ismissing")),
            [byte, ..] if is_name_byte(*byte) || b"\"'%*$\\".contains(byte) => {
                Err(self.unsupported("full-text search"))
            }
            _ => Err(self.fail("expected a condition, such as @field:{tag}, or *")),
        }
    }

    fn field(&mut self) -> Parsed<Query> {
        let offset = self.at;
        self.at += 1;
        let mut name = self.take_while(is_name_byte).to_vec();
        while let [b'\\', escaped, ..] = self.text[self.at..] {
            self.at += 2;
            name.push(escaped);
            name.extend(self.take_while(is_name_byte));
        }
        if name.is_empty() {
            return Err(self.fail("expected a field name"));
        }
        let name = self.bounded(offset, name.into())?;
        let field = |test| Query::Field { name, offset: Some(offset), test };
        if self.skip("!=") {
            let equal = self.nested(|parser| {
                let number = Bound::Included(parser.number()?);
                Ok(field(Test::Range(number, number)))
            });
            return Ok(Query::Not(Box::new(equal?)));
        }
        self.condition().map(field)
    }

    fn condition(&mut self) -> Parsed<Test> {
        use Bound::{Excluded, Included};
        let (lowest, highest) = (Included(f64::NEG_INFINITY), Included(f64::INFINITY));
        let mut operators = [":", "==", ">=", "<=", ">", "<"].into_iter();
        Ok(match operators.find(|operator| self.skip(operator)) {
            Some(":") if self.skip("{") => self.tags()?,
            Some(":") if self.skip("[") => self.range()?,
            Some(":") if self.peek().is_none() => return Err(self.fail("expected '{' or '['")),
            Some(":") => return Err(self.unsupported("full-text search")),
            Some(">=") => Test::Range(Included(self.number()?), highest),
            Some(">") => Test::Range(Excluded(self.number()?), highest),
            Some("<=") => Test::Range(lowest, Included(self.number()?)),
            Some("<") => Test::Range(lowest, Excluded(self.number()?)),
            Some(_) => self.number().map(|it| Test::Range(Included(it), Included(it)))?,
            None => return Err(self.fail("expected ':' or a comparison after the field name")),
        })
    }

    fn range(&mut self) -> Parsed<Test> {
        self.peek();
        for (word, feature) in [
            ("VECTOR_RANGE", "vector search"),
            ("WITHIN", "a geo query"),
            ("CONTAINS", "a geo query"),
            ("INTERSECTS", "a geo query"),
            ("DISJOINT", "a geo query"),
        ] {
            let next = self.text.get(self.at..self.at + word.len());
            if next.is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes())) {
                return Err(self.unsupported(feature));
            }
        }
        let min = self.bound()?;
        if matches!(min, Bound::Included(_)) && self.skip("]") {
            return Ok(Test::Range(min, min));
        }
        self.skip(",");
        let max = self.bound()?;
        if self.peek().is_some_and(|byte| byte.is_ascii_digit() || byte == b'$') {
            return Err(self.unsupported("a geo query, or a range with more than two bounds,"));
        }
        self.expect("]").map(|()| Test::Range(min, max))
    }

    fn bound(&mut self) -> Parsed<Bound<f64>> {
        let bound = if self.skip("(") { Bound::Excluded } else { Bound::Included };
        self.number().map(bound)
    }

    fn number(&mut self) -> Parsed<f64> {
        self.peek();
        let offset = self.at;
        let number = match self.text[offset..] {
            [b'$', ..] => parse_number(&self.parameter()?),
            [sign @ (b'-' | b'+'), b'$', ..] => {
                self.at += 1;
                parse_number(&self.parameter()?).map(|it| if sign == b'-' { -it } else { it })
            }
            _ => parse_number(
                self.take_while(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it)),
            ),
        };
        number.ok_or_else(|| self.fail_at(offset, "expected a number"))
    }

    /// The value of `$name`.
    fn parameter(&mut self) -> Parsed<Bytes> {
        let offset = self.at;
        self.at += 1;
        let name = self.take_while(is_name_byte);
        let missing = || self.fail_at(offset, format!("no parameter {} in PARAMS", quoted(name)));
        self.bounded(offset, self.parameters.get(name).ok_or_else(missing)?.clone())
    }

    fn tags(&mut self) -> Parsed<Test> {
        let mut tags = vec![self.tag()?];
        while self.skip("|") {
            tags.push(self.tag()?);
        }
        self.expect("}").map(|()| Test::Tags(tags))
    }

    fn tag(&mut self) -> Parsed<Tag> {
        self.count_part()?;
        self.peek();
        let offset = self.at;
        let text = match self.text[offset..] {
            [b'$', ..] => self.parameter()?,
            [b'w', b'\'', ..] => return Err(self.unsupported("a wildcard pattern")),
            [b'*', ..] => return Err(self.unsupported("suffix or infix matching")),
            [quote @ (b'"' | b'\''), ..] => {
                self.at += 1;
                let text = self.tag_text(&[quote]);
                if self.at == self.text.len() {
                    return Err(self.fail_at(offset, "the quote is not closed"));
                }
                self.at += 1;
                text
            }
            _ => self.tag_text(b"|{}*"),
        };
        let is_prefix = self.skip("*");
        // Stored tags are trimmed, so only a prefix can end in white space.
        let text = if is_prefix { text.trim_ascii_start() } else { text.trim_ascii() };
        if text.is_empty() {
            return Err(self.fail_at(offset, "expected a tag; empty tags are not indexed"));
        }
        Ok(Tag { text: self.bounded(offset, Bytes::copy_from_slice(text))?, is_prefix })
    }

    /// The bytes before one of `ends`. A backslash takes the next byte literally.
    fn tag_text(&mut self, ends: &[u8]) -> Bytes {
        let mut text = Vec::new();
        loop {
            let (byte, length) = match self.text[self.at..] {
                [b'\\', escaped, ..] => (escaped, 2),
                [byte, ..] if !ends.contains(&byte) => (byte, 1),
                _ => return text.into(),
            };
            text.push(byte);
            self.at += length;
        }
    }
}
