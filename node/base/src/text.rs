//! Shows keys and other byte strings in messages.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// Printable UTF-8 as it is, and every other byte escaped, as in `\n` or `\xff`. `"` and `\` are
/// escaped too, so the result can stand between double quotes.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for it in chunk.valid().chars() {
            // `escape_debug` also escapes the combining marks that many scripts need.
            let is_mark = it.general_category_group() == GeneralCategoryGroup::Mark;
            if it == '\'' || is_mark || it.escape_debug().len() == 1 {
                text.push(it);
            } else {
                text.extend(it.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().map(char::from));
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn only_printable_text_is_shown_as_it_is() {
        for text in ["größe", "it's 日本", "e\u{301}", "हिन्दी"] {
            assert_eq!(printable(text.as_bytes()), text);
        }
        assert_eq!(printable(b"a\x1b\n\"\\\xc3"), r#"a\x1b\n\"\\\xc3"#);
        assert_eq!(printable("\u{9b}\u{202e}".as_bytes()), r"\xc2\x9b\xe2\x80\xae");
    }
}
