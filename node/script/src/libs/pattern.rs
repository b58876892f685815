//! Lua 5.1 patterns. Lua's own matcher recurses on the native stack and cannot be interrupted; this
//! one backtracks through a bounded list of choices and spends the call's budget.
//!
//! As in Lua, a malformed part of a pattern is an error only once a match reaches it.

use crate::limits::Budget;
use crate::native::Native;
use std::ops::Range;

const CAPTURES_MAX: usize = 32;
/// The most repetitions and optional items in a pattern.
const CHOICES_MAX: usize = 10_000;

/// A captured part of the text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Capture {
    Text(Range<usize>),
    /// The offset that `()` captured.
    Position(usize),
}

/// How far a match has come.
#[derive(Clone, Copy)]
struct State {
    text: usize,
    pattern: usize,
    /// The number of captures that have begun.
    captures: usize,
    /// One bit for each capture that has not ended.
    open: u32,
}

/// A backtracking point. `state` is the position after the item, as it was last tried.
enum Choice {
    /// Give back one byte of a greedy repetition, down to the offset `least`.
    Fewer { state: State, least: usize },
    /// Take one more byte of a lazy repetition of `item`.
    More { state: State, item: Range<usize> },
}

/// Matches one pattern against one text.
pub(crate) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    budget: &'a Budget,
    captures: Vec<Capture>,
    choices: Vec<Choice>,
}

impl<'a> Matcher<'a> {
    /// A leading `^` is an anchor if the caller `may_anchor`, and a plain byte otherwise.
    pub(crate) fn new(
        text: &'a [u8],
        pattern: &'a [u8],
        may_anchor: bool,
        budget: &'a Budget,
    ) -> Matcher<'a> {
        let is_anchored = may_anchor && pattern.first() == Some(&b'^');
        let pattern = &pattern[usize::from(is_anchored)..];
        Matcher { text, pattern, is_anchored, budget, captures: Vec::new(), choices: Vec::new() }
    }

    pub(crate) fn is_anchored(&self) -> bool {
        self.is_anchored
    }

    /// The captures of the last match.
    pub(crate) fn captures(&self) -> &[Capture] {
        &self.captures
    }

    /// The first match that begins at or after the offset `from`.
    pub(crate) fn search(&mut self, from: usize) -> Native<Option<Range<usize>>> {
        for start in from..=self.text.len() {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
            if self.is_anchored {
                break;
            }
        }
        Ok(None)
    }

    fn match_at(&mut self, start: usize) -> Native<Option<usize>> {
        self.choices.clear();
        let mut state = State { text: start, pattern: 0, captures: 0, open: 0 };
        while state.pattern < self.pattern.len() {
            self.budget.spend(1)?;
            if !self.step(&mut state)? {
                match self.backtrack()? {
                    Some(other) => state = other,
                    None => return Ok(None),
                }
            }
        }
        if state.open != 0 {
            return Err("unfinished capture".into());
        }
        self.captures.truncate(state.captures);
        Ok(Some(state.text))
    }

    fn backtrack(&mut self) -> Native<Option<State>> {
        while let Some(mut choice) = self.choices.pop() {
            let next = match &mut choice {
                Choice::Fewer { state, least } if state.text > *least => {
                    state.text -= 1;
                    *state
                }
                Choice::Fewer { .. } => continue,
                Choice::More { state, item } => {
                    if !self.accepts(item, state.text)? {
                        continue;
                    }
                    state.text += 1;
                    *state
                }
            };
            self.choices.push(choice);
            return Ok(Some(next));
        }
        Ok(None)
    }

    /// Matches the next element of the pattern.
    fn step(&mut self, state: &mut State) -> Native<bool> {
        let pattern = self.pattern;
        let (length, matched) = match pattern[state.pattern..] {
            [b'(', b')', ..] => (2, self.begin(state, Capture::Position(state.text))?),
            [b'(', ..] => (1, self.begin(state, Capture::Text(state.text..state.text))?),
            [b')', ..] => (1, self.end(state)?),
            [b'$'] => (1, state.text == self.text.len()),
            [b'%', b'b', open, close, ..] => (4, self.balanced(state, open, close)?),
            [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
            [b'%', b'f', b'[', ..] => {
                let set = self.item(state.pattern + 2)?;
                let before = state.text.checked_sub(1).map_or(0, |at| self.text[at]);
                let after = self.text.get(state.text).copied().unwrap_or(0);
                let set = &pattern[set];
                (2 + set.len(), !item_has(set, before) && item_has(set, after))
            }
            [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
            [b'%', digit @ b'0'..=b'9', ..] => (2, self.repeated(state, digit)?),
            _ => return self.repetition(state),
        };
        state.pattern += length;
        Ok(matched)
    }

    fn begin(&mut self, state: &mut State, capture: Capture) -> Native<bool> {
        if state.captures == CAPTURES_MAX {
            return Err("too many captures".into());
        }
        state.open |= u32::from(matches!(capture, Capture::Text(_))) << state.captures;
        self.captures.truncate(state.captures);
        self.captures.push(capture);
        state.captures += 1;
        Ok(true)
    }

    fn end(&mut self, state: &mut State) -> Native<bool> {
        let index = state.open.checked_ilog2().ok_or("invalid pattern capture")?;
        state.open ^= 1 << index;
        if let Capture::Text(range) = &mut self.captures[index as usize] {
            range.end = state.text;
        }
        Ok(true)
    }

    /// `%1` to `%9`: the text of an earlier capture.
    fn repeated(&self, state: &mut State, digit: u8) -> Native<bool> {
        let index = usize::from(digit - b'0').checked_sub(1);
        let index = index.filter(|index| *index < state.captures && state.open >> index & 1 == 0);
        let Capture::Text(range) = &self.captures[index.ok_or("invalid capture index")?] else {
            return Ok(false);
        };
        self.budget.spend(range.len())?;
        let matched = self.text[state.text..].starts_with(&self.text[range.clone()]);
        state.text += if matched { range.len() } else { 0 };
        Ok(matched)
    }

    /// `%bxy`.
    fn balanced(&self, state: &mut State, open: u8, close: u8) -> Native<bool> {
        if self.text.get(state.text) != Some(&open) {
            return Ok(false);
        }
        let mut depth = 1usize;
        for (at, byte) in self.text.iter().enumerate().skip(state.text + 1) {
            self.budget.spend(1)?;
            if *byte == close {
                depth -= 1;
            } else if *byte == open {
                depth += 1;
            }
            if depth == 0 {
                state.text = at + 1;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// An item that matches one byte, with its `*`, `+`, `-` or `?`.
    fn repetition(&mut self, state: &mut State) -> Native<bool> {
        let item = self.item(state.pattern)?;
        let suffix = self.pattern.get(item.end).filter(|byte| b"*+-?".contains(byte));
        state.pattern = item.end + usize::from(suffix.is_some());
        let (count_min, count_max) = match suffix {
            None => (1, 1),
            Some(b'?') => (0, 1),
            Some(b'*') => (0, usize::MAX),
            Some(b'+') => (1, usize::MAX),
            Some(_) => return self.choose(Choice::More { state: *state, item }),
        };
        let start = state.text;
        while state.text - start < count_max && self.accepts(&item, state.text)? {
            state.text += 1;
        }
        let least = start + count_min;
        match state.text > least {
            true => self.choose(Choice::Fewer { state: *state, least }),
            false => Ok(state.text == least),
        }
    }

    fn choose(&mut self, choice: Choice) -> Native<bool> {
        if self.choices.len() == CHOICES_MAX {
            return Err("pattern too complex".into());
        }
        self.choices.push(choice);
        Ok(true)
    }

    /// The extent of the item that begins at `start`: a byte, a class or a set.
    fn item(&self, start: usize) -> Native<Range<usize>> {
        let mut end = start + 1;
        match self.pattern[start] {
            b'%' if end == self.pattern.len() => {
                return Err("malformed pattern (ends with '%')".into());
            }
            b'%' => end += 1,
            b'[' => {
                end += usize::from(self.pattern.get(end) == Some(&b'^'));
                // The first member may be a `]`.
                let first = end;
                loop {
                    match self.pattern.get(end) {
                        None => return Err("malformed pattern (missing ']')".into()),
                        Some(b']') if end > first => break,
                        Some(b'%') => end += 2,
                        Some(_) => end += 1,
                    }
                }
                end += 1;
                self.budget.spend(end - start)?;
            }
            _ => {}
        }
        Ok(start..end)
    }

    fn accepts(&self, item: &Range<usize>, at: usize) -> Native<bool> {
        self.budget.spend(item.len())?;
        Ok(self.text.get(at).is_some_and(|byte| item_has(&self.pattern[item.clone()], *byte)))
    }
}

fn item_has(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => class_has(*class, byte),
        [b'[', b'^', members @ .., b']'] => !set_has(members, byte),
        [b'[', members @ .., b']'] => set_has(members, byte),
        literal => literal == [byte],
    }
}

fn set_has(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (found, rest) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (class_has(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if found {
            return true;
        }
        members = rest;
    }
}

fn class_has(class: u8, byte: u8) -> bool {
    let found = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    found != class.is_ascii_uppercase()
}
