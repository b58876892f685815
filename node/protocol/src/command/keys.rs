//! Which arguments of a request are keys.

use super::parse::Command;
use super::spec::{KeySpec, Options, Place};
use super::table::Id;
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use std::ops::Range;

impl KeySpec {
    /// Positions of the keys in a request.
    pub fn positions(self, args: &[Bytes]) -> impl Iterator<Item = usize> {
        let fixed = self.fixed(if self.is_migrated() { 0 } else { args.len() });
        fixed.chain(self.counted(args).step_by(self.stride())).chain(self.named(args))
    }

    fn stride(self) -> usize {
        usize::from(self.step).max(1)
    }

    /// Whether an option replaces the fixed key, as in [`KeySpec::MIGRATED`].
    fn is_migrated(self) -> bool {
        self.first == KeySpec::MIGRATED.first && self.options.is_some()
    }

    fn fixed(self, args: usize) -> impl Iterator<Item = usize> {
        let last = match self.last {
            last if last >= 0 => last as usize,
            back => args.saturating_sub(usize::from(back.unsigned_abs())),
        };
        let last = last.min(args.saturating_sub(1));
        let first = usize::from(self.first);
        let end = if first == 0 { 0 } else { last + 1 };
        (first..end).step_by(self.stride())
    }

    /// The keys after `numkeys`. If that number is invalid, the group of the preceding key reports
    /// the error or, without such a key, the group of the first argument after it.
    fn counted(self, args: &[Bytes]) -> Range<usize> {
        let first = usize::from(self.counted) + 1;
        if self.counted == 0 {
            return 0..0;
        }
        let number =
            self.number(args).unwrap_or(usize::from(self.first == 0 && !self.may_count_none));
        first..args.len().min(first + number * self.stride())
    }

    /// The value of `numkeys`, if that many keys follow it.
    fn number(self, args: &[Bytes]) -> Option<usize> {
        let at = usize::from(self.counted);
        let number = usize::try_from(parse_integer(args.get(at)?)?).ok()?;
        (1..args.len() - at).contains(&number.checked_mul(self.stride())?).then_some(number)
    }

    /// Whether the arguments state a valid number of keys, in a command where that varies.
    pub fn counts(self, args: &[Bytes]) -> bool {
        if let Some(options) = self.options.filter(|_| self.is_listed()) {
            return options.listed(args).is_some();
        }
        self.counted == 0 || self.may_count_none || self.number(args).is_some()
    }
}

impl KeySpec {
    /// The keys that an option names. Options are read as the command itself reads them, and a
    /// command with an invalid option does nothing.
    fn named(self, args: &[Bytes]) -> Range<usize> {
        let Some(options) = self.options else { return 0..0 };
        if self.is_listed() {
            // A malformed command needs some key, so that a group reports its syntax error.
            return options.listed(args).unwrap_or(1..args.len().min(2));
        }
        if self.is_migrated() {
            let word = options.find(args, usize::from(options.from), options.key_words);
            let fixed = usize::from(self.first);
            return word.map_or(fixed..args.len().min(fixed + 1), |word| word + 1..args.len());
        }
        let (mut at, mut key) = (usize::from(options.from), 0..0);
        while let Some(found) = options.after_key_word(args, at) {
            (at, key) = (found + 1, found..found + 1);
        }
        key
    }
}

impl Options {
    /// The position of the first option from `at` on that is one of `wanted`.
    fn find(self, args: &[Bytes], mut at: usize, wanted: &[&str]) -> Option<usize> {
        loop {
            let word = args.get(at)?;
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if wanted.iter().any(|name| is(name)) {
                return Some(at);
            }
            let other = self.other_words.iter().find(|(name, _)| is(name));
            at += 1 + other.map_or(0, |(_, arguments)| usize::from(*arguments));
        }
    }

    /// The position of the argument that follows the first key word from `at` on.
    fn after_key_word(self, args: &[Bytes], at: usize) -> Option<usize> {
        self.find(args, at, self.key_words).map(|word| word + 1).filter(|key| *key < args.len())
    }

    /// The first half of the arguments after the key word, if their number is even.
    fn listed(self, args: &[Bytes]) -> Option<Range<usize>> {
        let first = self.after_key_word(args, usize::from(self.from))?;
        let rest = args.len() - first;
        rest.is_multiple_of(2).then_some(first..first + rest / 2)
    }
}

impl Command {
    /// The command's keys, in the order sent, including duplicates.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        // Most commands have one fixed key, and each is asked for it several times.
        let spec = &self.spec.keys;
        let is_single =
            (spec.first, spec.last, spec.counted) == (1, 1, 0) && spec.options.is_none();
        let mut single = self.args.get(1);
        let mut positions = (!is_single).then(|| spec.positions(&self.args));
        std::iter::from_fn(move || match &mut positions {
            None => single.take(),
            Some(positions) => positions.next().map(|position| &self.args[position]),
        })
    }

    /// Whether it is a COPY with the option DB.
    #[inline]
    pub fn copies_to_database(&self) -> bool {
        self.spec.id == Id::Copy && self.args[3..].iter().any(|arg| arg.eq_ignore_ascii_case(b"DB"))
    }

    /// Whether it is `FLOTILLA CLEAN`.
    pub fn is_clean(&self) -> bool {
        self.spec.id == Id::Flotilla && self.args[1].eq_ignore_ascii_case(b"CLEAN")
    }

    /// Whether the router executes it across groups, alone and after all commands before it.
    #[inline]
    pub fn spans_groups(&self) -> bool {
        self.spec.place == Place::EveryGroup || self.copies_to_database()
    }

    /// Whether the command blocks if no data is ready. XREAD and XREADGROUP do so only with BLOCK.
    pub fn may_block(&self) -> bool {
        let has_block = |options: Options| {
            let found = options.find(&self.args, 1, &["BLOCK", "STREAMS"]);
            found.is_some_and(|at| self.args[at].eq_ignore_ascii_case(b"BLOCK"))
        };
        self.spec.is_blocking() && self.spec.keys.options.is_none_or(has_block)
    }

    /// The command's first key.
    pub fn first_key(&self) -> Option<&Bytes> {
        self.keys().next()
    }
}
