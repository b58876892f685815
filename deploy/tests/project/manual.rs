//! The manual lists exactly the metrics of the code, its links resolve, and its code blocks are
//! safe to paste.

use crate::sources;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeSet;
use std::path::Path;
use syn::visit::Visit;

const INDEX: &str = "docs/README.md";

#[test]
fn the_metrics_page_lists_every_metric() {
    let mut names = MetricNames::default();
    let tools = ["chaos", "deploy", "deploy/import"];
    for folder in sources::crates().iter().filter(|folder| !tools.contains(&&***folder)) {
        // The fields of INFO have the same prefix.
        let info = ["server", "local", "info"];
        for module in sources::modules(folder).iter().filter(|module| module.path != info) {
            names.visit_file(&module.syntax);
        }
    }
    let mut listed = first_column(&sources::read("docs/reference/metrics.md"));
    listed.retain(|name| name.starts_with("flotilla_"));
    assert_same("metrics", &names.0, &listed);
}

/// The files below a folder of the repository.
fn files_below(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(Path::new("..").join(folder)).unwrap().map(Result::unwrap) {
        let path = format!("{folder}/{}", entry.file_name().display());
        found.extend(if entry.path().is_dir() { files_below(&path) } else { vec![path] });
    }
    found
}

#[test]
fn the_index_lists_every_page() {
    let index = sources::read(INDEX);
    for page in files_below("docs").iter().filter(|page| *page != INDEX) {
        let link = format!("]({})", page.strip_prefix("docs/").unwrap());
        assert!(index.contains(&link), "{INDEX} does not list {page}");
    }
}

#[test]
fn links_in_the_manual_and_the_readmes_resolve() {
    let mut pages = files_below("docs");
    pages.push("README.md".to_owned());
    let readmes = sources::crates().into_iter().map(|folder| format!("{folder}/README.md"));
    pages.extend(readmes.filter(|page| Path::new("..").join(page).exists()));
    for page in pages.iter().filter(|page| page.ends_with(".md")) {
        let text = sources::read(page);
        let links = text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let page = Path::new(page);
            let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
            assert!(resolves(&target, anchor), "{}: the link {link} leads nowhere", page.display());
        }
    }
}

#[test]
fn links_in_messages_comments_and_deployment_files_resolve() {
    let folders = ["chaos", "deploy", "node", "pd", "syncer", "topology"];
    let mut checked = 0;
    for file in folders.into_iter().flat_map(files_below) {
        let bytes = std::fs::read(Path::new("..").join(&file)).unwrap();
        let Ok(text) = String::from_utf8(bytes) else { continue };
        for (start, _) in text.match_indices("docs/") {
            let mut words =
                text[start..].split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
            let link = words.next().unwrap().trim_end_matches('.');
            let (page, anchor) = link.split_once('#').unwrap_or((link, ""));
            if page.ends_with(".md") {
                assert!(resolves(Path::new(page), anchor), "{file}: the link {link} leads nowhere");
                checked += 1;
            }
        }
    }
    assert!(checked > 0, "no link was found");
}

/// Whether a command only shows what it would do.
fn is_preview(command: &str) -> bool {
    let needs_yes = [
        "node repair",
        "member force-recover",
        "namespace split",
        "namespace drop",
        "namespace end-loading",
    ];
    let has = |word: &str| command.split(' ').any(|it| it == word);
    has("--dry-run")
        || has("DRYRUN")
        || !has("--yes") && needs_yes.iter().any(|it| command.contains(&format!("flotilla {it}")))
}

/// The commands of a page that a reader would run by pasting the block of a preview: those after
/// it, and those before it that accept a loss.
fn pasted_with_previews(page: &str) -> Vec<String> {
    let (page, mut found) = (page.replace("\\\n", ""), Vec::new());
    for block in page.split("```").skip(1).step_by(2) {
        let lines = block.lines().skip(1).map(|line| line.split(" #").next().unwrap().trim());
        let commands = lines.filter_map(|line| match block.starts_with("sh\n") {
            true => Some(line).filter(|line| !line.is_empty() && !line.starts_with('#')),
            false => line.strip_prefix("$ "),
        });
        let commands = Vec::from_iter(commands);
        let Some(first) = commands.iter().position(|it| is_preview(it)) else { continue };
        for (at, command) in commands.into_iter().enumerate().filter(|(_, it)| !is_preview(it)) {
            if at > first || command.contains("--yes") || command.contains("--force") {
                found.push(command.to_owned());
            }
        }
    }
    found
}

#[test]
fn no_code_block_holds_both_a_preview_and_a_destructive_command() {
    let drop = "flotilla namespace drop jobs";
    let unsafe_page = format!("```sh\n{drop}  # not --yes\n{drop} --yes\n```");
    assert_eq!(pasted_with_previews(&unsafe_page), [format!("{drop} --yes")]);
    for page in files_below("docs").iter().filter(|page| page.ends_with(".md")) {
        let found = pasted_with_previews(&sources::read(page));
        assert!(found.is_empty(), "{page}: move {found:?} out of the block of the preview");
    }
}

fn resolves(page: &Path, anchor: &str) -> bool {
    Path::new("..").join(page).exists()
        && (anchor.is_empty() || anchors(&sources::read(page)).contains(anchor))
}

fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    };
    headings.map(anchor).collect()
}

/// The names in code font that start a table row.
fn first_column(text: &str) -> BTreeSet<String> {
    let names = text.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    names.map(str::to_owned).collect()
}

fn assert_same(what: &str, code: &BTreeSet<String>, page: &BTreeSet<String>) {
    let missing: Vec<_> = code.difference(page).collect();
    let unknown: Vec<_> = page.difference(code).collect();
    assert!(!code.is_empty(), "{what}: nothing was found in the code");
    assert!(missing.is_empty(), "{what}: the manual lacks {missing:?}");
    assert!(unknown.is_empty(), "{what}: the code lacks {unknown:?}");
}

/// Collects the string literals that have the form of a metric name.
#[derive(Default)]
struct MetricNames(BTreeSet<String>);

impl MetricNames {
    fn note(&mut self, text: &str) {
        let is_name = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if text.starts_with("flotilla_") && is_name {
            self.0.insert(text.to_owned());
        }
    }

    fn tokens(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Group(group) => self.tokens(group.stream()),
                TokenTree::Literal(literal) => self.note(literal.to_string().trim_matches('"')),
                TokenTree::Ident(_) | TokenTree::Punct(_) => {}
            }
        }
    }
}

impl Visit<'_> for MetricNames {
    fn visit_lit_str(&mut self, literal: &syn::LitStr) {
        self.note(&literal.value());
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.tokens(call.tokens.clone());
    }
}
