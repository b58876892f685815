//! Glob patterns for SCAN MATCH, CONFIG GET and COMMAND LIST: `*`, `?`, `[a-z]`, `[^a]`, `\x`.
//!
//! The matcher backtracks only to the most recent star: a later star fixes what an earlier one
//! matched. If backtracking gets expensive, `segment` finds the next match without it.

mod segment;

/// The pattern bytes that backtracking to one star may compare in vain: at first, and for each byte
/// of the text that it passes.
const FREE_STEPS: usize = 1024;
const STEPS_PER_BYTE: usize = 4;

/// Whether all of `text` matches `pattern`, ignoring case if `any_case`.
pub fn glob_matches(pattern: &[u8], text: &[u8], any_case: bool) -> bool {
    let (mut p, mut t) = (0, 0);
    // The backtracking point: after a mismatch, the last star consumes one more byte.
    let mut retry: Option<(usize, usize)> = None;
    let mut steps_left = FREE_STEPS;
    loop {
        if p < pattern.len() && pattern[p] == b'*' {
            p += 1;
            if p == pattern.len() {
                return true;
            }
            (retry, steps_left) = (Some((p, t)), FREE_STEPS);
            continue;
        }
        if t == text.len() && p == pattern.len() {
            return true;
        }
        if t < text.len() && p < pattern.len() {
            let (matches, next) = one(pattern, p, text[t], any_case);
            p = next;
            if matches {
                t += 1;
                continue;
            }
        }
        match retry {
            Some((star, at)) if at < text.len() => {
                steps_left = (steps_left + STEPS_PER_BYTE).saturating_sub(p - star);
                (p, t) = (star, at + 1);
                if steps_left == 0 {
                    let Some(skipped) = segment::find(&pattern[p..], &text[t..], any_case) else {
                        return false;
                    };
                    t += skipped;
                }
                retry = Some((p, t));
            }
            _ => return false,
        }
    }
}

/// About the most steps that [`glob_matches`] takes for a text of this length.
pub fn glob_steps(pattern: &[u8], text_bytes: usize) -> usize {
    let star = pattern.iter().position(|byte| *byte == b'*').unwrap_or(pattern.len());
    let rest = pattern.len() - star;
    let searching =
        rest * FREE_STEPS + (STEPS_PER_BYTE + segment::steps_per_byte(rest)) * text_bytes;
    star + searching.min(rest * text_bytes)
}

/// The literal bytes that every match of `pattern` starts with.
pub fn glob_prefix(mut pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                prefix.push(*byte);
                pattern = rest;
            }
        }
    }
}

/// Whether `pattern` matches `prefix` and ends with a star, and so matches whatever follows.
pub fn glob_covers(pattern: &[u8], prefix: &[u8]) -> bool {
    let (mut p, mut is_star) = (0, false);
    while p < pattern.len() {
        is_star = pattern[p] == b'*';
        p = one(pattern, p, 0, false).1;
    }
    is_star && glob_matches(pattern, prefix, false)
}

/// Whether the pattern's element at `p` matches `byte`, and where the next one begins.
fn one(pattern: &[u8], p: usize, byte: u8, any_case: bool) -> (bool, usize) {
    #[cfg(test)]
    segment::tests::COMPARISONS.with(|count| count.set(count.get() + 1));
    let fold = |b: u8| if any_case { b.to_ascii_lowercase() } else { b };
    let byte = fold(byte);
    match pattern[p] {
        b'?' => (true, p + 1),
        b'[' => class(pattern, p + 1, byte, fold),
        b'\\' if p + 1 < pattern.len() => (fold(pattern[p + 1]) == byte, p + 2),
        other => (fold(other) == byte, p + 1),
    }
}

/// Matches a class after its opening bracket. An unclosed class ends with the pattern, as in Redis.
fn class(pattern: &[u8], mut p: usize, byte: u8, fold: impl Fn(u8) -> u8) -> (bool, usize) {
    let negated = pattern.get(p) == Some(&b'^');
    p += usize::from(negated);
    let mut matches = false;
    loop {
        match pattern[p.min(pattern.len())..] {
            [] => return (matches != negated, pattern.len()),
            [b'\\', escaped, ..] => {
                matches |= fold(escaped) == byte;
                p += 2;
            }
            [b']', ..] => return (matches != negated, p + 1),
            [from, b'-', to, ..] => {
                let (from, to) = (fold(from.min(to)), fold(from.max(to)));
                matches |= (from..=to).contains(&byte);
                p += 3;
            }
            [other, ..] => {
                matches |= fold(other) == byte;
                p += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{glob_covers, glob_matches, glob_prefix};
    use proptest::prelude::*;

    fn matches(pattern: &str, text: &str) -> bool {
        glob_matches(pattern.as_bytes(), text.as_bytes(), false)
    }

    #[test]
    fn matches_as_redis() {
        for (pattern, text) in [
            ("", ""),
            ("*", ""),
            ("*", "abc"),
            ("a*", "a"),
            ("h?llo", "hello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hbllo"),
            ("h[a-b]llo", "hbllo"),
            ("h[b-a]llo", "hallo"),
            ("h\\*llo", "h*llo"),
            ("a*b*c", "a1b2b3c"),
            ("*x", "axbx"),
            ("[\\]]", "]"),
            ("[a", "a"),
            ("\\", "\\"),
            ("a**", "abc"),
        ] {
            assert!(matches(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [
            ("", "a"),
            ("a", ""),
            ("?", ""),
            ("h[^e]llo", "hello"),
            ("h\\*llo", "hello"),
            ("a*b*c", "a1b2b3"),
            ("[a]", "b"),
            ("A", "a"),
            ("[", ""),
        ] {
            assert!(!matches(pattern, text), "{pattern} {text}");
        }
        assert!(glob_matches(b"MAX[C-M]*", b"maxclients", true));
    }

    #[test]
    fn stars_cost_no_exponential_time() {
        let pattern = "a*".repeat(50) + "b";
        assert!(!matches(&pattern, &"a".repeat(5000)));
    }

    #[test]
    fn the_literal_prefix_ends_at_the_first_wildcard() {
        for (pattern, prefix) in [("a:*b", "a:"), ("a\\*b?", "a*b"), ("a[b]", "a"), ("a\\", "a\\")]
        {
            assert_eq!(glob_prefix(pattern.as_bytes()), prefix.as_bytes());
        }
        assert!(glob_covers(b"t?:*", b"t1:a") && glob_covers(b"a:*", b"a:"));
        assert!(!glob_covers(b"a:*", b"a") && !glob_covers(b"a\\*", b"a*"));
        assert!(!glob_covers(b"a[*", b"a*") && !glob_covers(b"a:", b"a:"));
    }

    proptest! {
        #[test]
        fn prefixes_and_covers_agree_with_the_matcher(
            pattern in r"[ab*?\[\]\\]{0,5}",
            text in r"[ab*\\]{0,3}",
            more in "[ab]{1,2}",
        ) {
            if matches(&pattern, &text) {
                prop_assert!(text.as_bytes().starts_with(&glob_prefix(pattern.as_bytes())));
            }
            if glob_covers(pattern.as_bytes(), text.as_bytes()) {
                prop_assert!(matches(&pattern, &(text + &more)));
            }
        }

        #[test]
        fn never_panics(pattern: Vec<u8>, text: Vec<u8>) {
            let _ = glob_matches(&pattern, &text, true);
        }

        #[test]
        fn escaped_text_matches_itself(text: Vec<u8>) {
            let pattern: Vec<u8> = text.iter().flat_map(|&byte| [b'\\', byte]).collect();
            prop_assert!(glob_matches(&pattern, &text, false));
        }
    }
}
