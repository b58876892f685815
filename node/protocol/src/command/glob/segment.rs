//! Finds a *segment*, the part of a glob pattern after a star and up to the next one, in one pass
//! over the text. It uses the Shift-And algorithm, which takes a step per byte and 64 elements.

use super::one;

/// The elements of a segment that are searched for at once, which bounds the masks to 2 MiB. Further
/// ones are compared wherever these match.
const SEARCHED_MAX: usize = if cfg!(test) { 1024 } else { 65_536 };

/// The most steps for a byte of the text, if the segment has this length.
pub(super) fn steps_per_byte(length: usize) -> usize {
    length.div_ceil(64) + length.saturating_sub(SEARCHED_MAX)
}

/// The position of each element of the segment that `pattern` starts with, and that of its end.
fn bounds(pattern: &[u8]) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(0_usize), move |&p| {
        (p < pattern.len() && pattern[p] != b'*').then(|| one(pattern, p, 0, false).1)
    })
}

/// Whether `text` starts with a match of the segment that `pattern` starts with.
fn starts(pattern: &[u8], text: &[u8], any_case: bool) -> bool {
    let (mut p, mut bytes) = (0, text.iter());
    while p < pattern.len() && pattern[p] != b'*' {
        match bytes.next().map(|byte| one(pattern, p, *byte, any_case)) {
            Some((true, next)) => p = next,
            _ => return false,
        }
    }
    true
}

/// The first position in `text` at which the segment that `pattern` starts with matches. Unless a
/// star follows the segment, the match must end with the text.
pub(super) fn find(pattern: &[u8], text: &[u8], any_case: bool) -> Option<usize> {
    let (length, end) = bounds(pattern).enumerate().last()?;
    let latest = text.len().checked_sub(length)?;
    if end == pattern.len() {
        return starts(pattern, &text[latest..], any_case).then_some(latest);
    }
    let mut elements: Vec<usize> = bounds(pattern).take(SEARCHED_MAX + 1).collect();
    let rest = &pattern[elements.pop()?..];
    let Some(last) = elements.len().checked_sub(1) else { return Some(0) };
    // For each byte that has occurred, the elements that match it.
    let mut masks: Vec<Vec<u64>> = vec![Vec::new(); 256];
    // Bit i is set if the text so far ends with a match of the elements up to i.
    let mut state = vec![0_u64; elements.len().div_ceil(64)];
    for (at, &byte) in text[..=latest + last].iter().enumerate() {
        let mask = &mut masks[usize::from(byte)];
        if mask.is_empty() {
            mask.resize(state.len(), 0);
            for (bit, &p) in elements.iter().enumerate() {
                mask[bit / 64] |= u64::from(one(pattern, p, byte, any_case).0) << (bit % 64);
            }
        }
        let mut carry = 1_u64;
        for (word, allowed) in state.iter_mut().zip(mask.iter()) {
            (*word, carry) = (((*word << 1) | carry) & *allowed, *word >> 63);
        }
        if (state[last / 64] >> (last % 64)) & 1 == 1 && starts(rest, &text[at + 1..], any_case) {
            return Some(at - last);
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::{glob_matches, glob_steps};
    use super::{SEARCHED_MAX, find};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use std::cell::Cell;

    thread_local! {
        /// How often an element was compared with a byte.
        pub(crate) static COMPARISONS: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn patterns_that_nearly_match_take_linear_time() {
        let text = "a".repeat(128 << 10);
        for element in ["a", "?", "a?", "[^b]", "\\a"] {
            for (end, tail, matches) in [
                ("", "", false),
                ("", "b", true),
                ("", "ba", false),
                ("*", "", false),
                ("*c", "bac", true),
            ] {
                let pattern = format!("*{}b{end}", element.repeat(1000 / element.len()));
                let (pattern, text) = (pattern.as_bytes(), format!("{text}{tail}"));
                COMPARISONS.set(0);
                assert_eq!(glob_matches(pattern, text.as_bytes(), false), matches);
                assert!(COMPARISONS.get() < text.len(), "{element} {end}: {}", COMPARISONS.get());
                assert!(glob_steps(pattern, text.len()) < 32 * text.len());
            }
        }
    }

    #[test]
    fn a_segment_of_any_length_is_found() {
        let text = "a".repeat(2000) + "b";
        for length in [0, 63, 64, SEARCHED_MAX - 1, SEARCHED_MAX, SEARCHED_MAX + 9] {
            let pattern = "a".repeat(length) + "b*";
            assert_eq!(find(pattern.as_bytes(), text.as_bytes(), false), Some(2000 - length));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_search_agrees_with_trying_every_position(
            pattern in r"(a|a|B|\?|\[\^a\]|\[|\\){0,4}\*?",
            text in "[abB*]{0,12}",
            any_case in any::<bool>(),
        ) {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            let first = (0..=text.len()).find(|at| glob_matches(pattern, &text[*at..], any_case));
            prop_assert_eq!(find(pattern, text, any_case), first);
        }
    }
}
