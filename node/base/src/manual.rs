//! Keeps the generated blocks of the manual's pages equal to their sources.
//!
//! A block is the lines between `<!-- generated: NAME -->` and `<!-- end -->`. The text around the
//! blocks is edited in the page.

use std::path::PathBuf;

const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->";
/// If this variable is set, [`assert_current`] rewrites the page instead of comparing it.
const UPDATE: &str = "FLOTILLA_UPDATE_README";

/// Panics unless each block of `page`, a path below `docs/`, is what `generate` returns for its
/// name.
pub fn assert_current(page: &str, generate: impl FnMut(&str) -> String) {
    let path = docs().join(page);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{page}: {error}"));
    let current = regenerate(&text, generate);
    if current != text {
        assert!(
            std::env::var_os(UPDATE).is_some(),
            "docs/{page} is stale. Edit its source, and run: {UPDATE}=1 make quick T=the_manual"
        );
        std::fs::write(path, current).unwrap_or_else(|error| panic!("{page}: {error}"));
    }
}

/// A Markdown table. Line breaks and bars in a cell stay in that cell.
pub fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(N));
    for row in rows {
        for cell in row {
            text += "| ";
            cell.split_whitespace().for_each(|word| text += &(word.replace('|', "\\|") + " "));
        }
        text += "|\n";
    }
    text
}

/// Tests run in their crate's directory. A path from the build would be that of another checkout
/// when checkouts share a target directory.
fn docs() -> PathBuf {
    let here = std::env::current_dir().expect("a working directory");
    here.ancestors().map(|dir| dir.join("docs")).find(|dir| dir.is_dir()).expect("a docs folder")
}

fn regenerate(text: &str, mut generate: impl FnMut(&str) -> String) -> String {
    let (before, blocks) = text.split_once(BEGIN).expect("the page has a generated block");
    let mut page = before.to_owned();
    for block in blocks.split(BEGIN) {
        let (name, rest) = block.split_once(" -->\n").expect("the start marker ends its line");
        let (_, after) = rest.split_once(END).unwrap_or_else(|| panic!("{name} has no {END}"));
        page += &format!("{BEGIN}{name} -->\n{}\n{END}{after}", generate(name).trim_end());
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_blocks_are_replaced() {
        let page = |a, b| format!("x\n{BEGIN}a -->\n{a}{END}\ny\n{BEGIN}b c -->\n{b}{END}\nz\n");
        assert_eq!(regenerate(&page("old\n", ""), str::to_uppercase), page("A\n", "B C\n"));
    }

    #[test]
    fn a_cell_cannot_break_its_row() {
        let rows = [["a|b\nc".to_owned(), String::new()]];
        assert_eq!(table(["X", "Y"], rows), "| X | Y |\n|---|---|\n| a\\|b c | |\n");
    }
}
