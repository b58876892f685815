//! The syntax of each command's arguments, which `COMMAND DOCS` returns and `redis-cli help` shows.
//! It only describes: each command checks its arguments itself.
//!
//! | notation | meaning |
//! |---|---|
//! | `member` | a value; `key`, `source` and `destination` are keys |
//! | `NX`, `*` | that very word |
//! | `a b` | both, in this order |
//! | `(a \| b)` | one of them |
//! | `[a]`, `[a \| b]` | the same, or nothing |
//! | `a...`, `(a b)...`, `[a]...` | repeated |

use super::spec::Spec;
use super::subcommands::{SUBCOMMAND_DETAILS, SUBCOMMANDS, Subcommand};
use super::table::ROWS;
use std::fmt;

/// The deepest nesting of brackets.
const DEPTH_MAX: usize = 8;

/// An argument, or a group of them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Argument {
    /// What it consists of.
    pub form: Form,
    /// It may be left out.
    pub is_optional: bool,
    /// It may be given several times.
    pub repeats: bool,
}

/// What an [`Argument`] consists of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Form {
    /// The name of a key.
    Key(String),
    /// Any other value.
    Value(String),
    /// A fixed word.
    Word(String),
    /// One of these.
    Choice(Vec<Argument>),
    /// All of these, in order.
    Sequence(Vec<Argument>),
}

/// The arguments of a command; none if it has subcommands.
pub fn of_command(spec: &Spec) -> Vec<Argument> {
    of_row(ROWS[spec.position()].syntax)
}

/// The arguments after the name of a subcommand.
pub fn of_subcommand(sub: &Subcommand) -> Vec<Argument> {
    let mut rows = SUBCOMMANDS.iter().zip(SUBCOMMAND_DETAILS);
    of_row(rows.find(|(row, _)| row.full_name == sub.full_name).and_then(|(_, it)| it.syntax))
}

fn of_row(syntax: Option<&str>) -> Vec<Argument> {
    syntax.map_or_else(Vec::new, |text| parse(text).expect("a test parses every row"))
}

fn parse(mut text: &str) -> Option<Vec<Argument>> {
    sequence(&mut text, 0).filter(|_| text.is_empty())
}

/// Consumes `prefix` and the spaces around it, if the text starts with it.
fn skip(text: &mut &str, prefix: &str) -> bool {
    let rest = text.trim_start_matches(' ').strip_prefix(prefix);
    *text = rest.unwrap_or(text).trim_start_matches(' ');
    rest.is_some()
}

fn sequence(text: &mut &str, depth: usize) -> Option<Vec<Argument>> {
    let mut all = vec![argument(text, depth)?];
    while !text.is_empty() && !text.starts_with([']', ')', '|']) {
        all.push(argument(text, depth)?);
    }
    Some(all)
}

fn argument(text: &mut &str, depth: usize) -> Option<Argument> {
    let mut argument = if skip(text, "[") {
        Argument { is_optional: true, ..bracketed(text, "]", depth)? }
    } else if skip(text, "(") {
        bracketed(text, ")", depth)?
    } else {
        let is_in_word = |c: char| c.is_ascii_alphanumeric() || "-*$=~".contains(c);
        let (word, rest) = text.split_at(text.find(|c| !is_in_word(c)).unwrap_or(text.len()));
        *text = rest;
        required(match word {
            "" => return None,
            "key" | "source" | "destination" => Form::Key(word.to_owned()),
            _ if word.contains(char::is_lowercase) => Form::Value(word.to_owned()),
            _ => Form::Word(word.to_owned()),
        })
    };
    argument.repeats |= skip(text, "...");
    Some(argument)
}

fn bracketed(text: &mut &str, end: &str, depth: usize) -> Option<Argument> {
    let depth = Some(depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;
    let mut choices = vec![joined(sequence(text, depth)?, Form::Sequence)];
    while skip(text, "|") {
        choices.push(joined(sequence(text, depth)?, Form::Sequence));
    }
    skip(text, end).then(|| joined(choices, Form::Choice))
}

fn required(form: Form) -> Argument {
    Argument { form, is_optional: false, repeats: false }
}

fn joined(mut all: Vec<Argument>, form: fn(Vec<Argument>) -> Form) -> Argument {
    if all.len() == 1 { all.remove(0) } else { required(form(all)) }
}

impl Argument {
    /// The argument as one of a choice, where a sequence needs no brackets.
    fn as_choice(&self) -> String {
        match &self.form {
            Form::Sequence(all) if !self.is_optional && !self.repeats => text_of(all),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (inner, is_group) = match &self.form {
            Form::Key(word) | Form::Value(word) | Form::Word(word) => (word.clone(), false),
            Form::Choice(all) => {
                (Vec::from_iter(all.iter().map(Argument::as_choice)).join(" | "), true)
            }
            Form::Sequence(all) => (text_of(all), true),
        };
        let dots = if self.repeats { "..." } else { "" };
        match (self.is_optional, is_group) {
            (true, _) => write!(f, "[{inner}]{dots}"),
            (false, true) => write!(f, "({inner}){dots}"),
            (false, false) => write!(f, "{inner}{dots}"),
        }
    }
}

fn text_of(arguments: &[Argument]) -> String {
    Vec::from_iter(arguments.iter().map(Argument::to_string)).join(" ")
}

/// The fuzz target for the notation.
#[cfg(feature = "lab")]
pub fn fuzz_target() -> flotilla_base::fuzz::Target {
    let read = |bytes: &bytes::Bytes| {
        let parsed = std::str::from_utf8(bytes).ok().and_then(parse);
        parsed.ok_or(flotilla_base::codec::DecodeError { expected: "a syntax", offset: 0 })
    };
    let samples = ROWS.iter().filter_map(|row| row.syntax.and_then(parse)).collect();
    flotilla_base::fuzz::Target::new("command syntax", samples, read, |all| text_of(all).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::is_container;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// The fewest words that an argument can have, and whether it can have more.
    fn words(argument: &Argument) -> (usize, bool) {
        let (least, varies) = match &argument.form {
            Form::Choice(all) => {
                let least = all.iter().map(|it| words(it).0).min().unwrap();
                (least, all.iter().any(|it| words(it) != (least, false)))
            }
            Form::Sequence(all) => words_of(all),
            _ => (1, false),
        };
        let least = if argument.is_optional { 0 } else { least };
        (least, varies || argument.is_optional || argument.repeats)
    }

    fn words_of(all: &[Argument]) -> (usize, bool) {
        all.iter().map(words).fold((0, false), |a, b| (a.0 + b.0, a.1 || b.1))
    }

    #[test]
    fn every_syntax_fits_its_arity() {
        let rows = ROWS.iter().filter(|row| !is_container(row.spec.id));
        let commands = rows.map(|row| (row.spec.name, row.spec.arity, 1, row.syntax));
        let subs = SUBCOMMANDS.iter().zip(SUBCOMMAND_DETAILS);
        let subs = subs.map(|(sub, details)| (sub.full_name, sub.arity, 2, details.syntax));
        for (name, arity, names, syntax) in commands.chain(subs) {
            let arguments = syntax.map_or_else(Vec::new, |text| parse(text).expect(name));
            assert_eq!(text_of(&arguments), syntax.unwrap_or_default());
            let (least, varies) = words_of(&arguments);
            let fits = match name {
                // It ignores its arguments.
                "quit" => true,
                // Its handler reports the missing arguments.
                "ft.create" => least + names > usize::from(arity.unsigned_abs()),
                _ => (least + names, varies) == (arity.unsigned_abs().into(), arity < 0),
            };
            assert!(fits, "{name} has the arity {arity}, but {least} arguments, more: {varies}");
        }
    }

    #[test]
    fn a_malformed_syntax_is_refused() {
        let deep = format!("{}a{}", "[".repeat(DEPTH_MAX + 1), "]".repeat(DEPTH_MAX + 1));
        for text in ["", "[", "[a", "a]", "(a]", "a | b", "[a |]", "()", "a..", "...", &deep] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 4096,
            rng_seed: RngSeed::Fixed(119),
            ..ProptestConfig::default()
        })]

        #[test]
        fn what_parses_is_written_so_that_it_parses_alike(
            text in r"(key|a|NX|\[|\]|\(|\)| \| | |\.\.\.|\[a b\]|\(a \| B c\)|é){1,7}"
        ) {
            if let Some(arguments) = parse(&text) {
                prop_assert_eq!(parse(&text_of(&arguments)), Some(arguments));
            }
        }
    }
}
