//! The Greek final sigma in tags that ignore case.
//!
//! An index stores `Σ` as `σ` but keeps `ς`, the lower case at the end of a word. Existing indexes
//! depend on that, so a query looks for both spellings.

/// Word endings of one tag that vary independently. Further ones follow the last of these.
const VARIED_MAX: usize = 3;

/// The spellings of a tag with `σ` or `ς` at the ends of its words; none if no word ends so.
pub(super) fn spellings(tag: &[u8]) -> Vec<String> {
    let Ok(text) = std::str::from_utf8(tag) else { return Vec::new() };
    let sigmas = text.match_indices(['Σ', 'σ', 'ς']).map(|(at, sigma)| at..at + sigma.len());
    let endings: Vec<_> =
        sigmas.filter(|sigma| !text[sigma.end..].starts_with(char::is_alphabetic)).collect();
    if endings.is_empty() {
        return Vec::new();
    }
    let spell = |choices: usize| {
        let mut spelling = text.to_owned();
        for (index, ending) in endings.iter().enumerate() {
            let is_final = choices & (1 << index.min(VARIED_MAX - 1)) != 0;
            // All three letters have two bytes, so the other ranges stay valid.
            spelling.replace_range(ending.clone(), if is_final { "ς" } else { "σ" });
        }
        spelling
    };
    (0..1 << endings.len().min(VARIED_MAX)).map(spell).collect()
}
