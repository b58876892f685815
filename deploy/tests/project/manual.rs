//! The manual lists exactly the configuration keys and metrics of the code, and its links resolve.

use crate::sources::{self, attributes};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::visit::Visit;

/// Each file's name in its heading, and the crate and name of the type that it is read into.
const FILES: &[(&str, &str, &str)] = &[
    ("node.toml", "node", "Config"),
    ("pd.toml", "pd", "Config"),
    ("syncer.toml", "syncer", "Config"),
    ("witness.toml", "deploy", "WitnessConfig"),
    ("topology.toml", "topology", "RawFile"),
    ("clusters.json", "deploy", "StateFile"),
];

const INDEX: &str = "docs/README.md";

/// Crates with types that occur in the files of other crates.
const SHARED: [&str; 2] = ["topology", "node/net"];

#[test]
fn the_configuration_page_lists_every_key() {
    let page = sources::read("docs/reference/configuration.md");
    for (file, folder, root) in FILES {
        let mut sections = page.split("\n## ");
        let section = sections.find(|text| text.lines().next().unwrap().contains(file)).unwrap();
        // The page names the keys of a map, as in `advertise_to.<datacenter>.rpc`.
        let wildcard = |key: &String| {
            let parts = key.split('.').map(|part| if part.starts_with('<') { "*" } else { part });
            parts.collect::<Vec<_>>().join(".")
        };
        let listed = first_column(section).iter().map(wildcard).collect();
        let mut keys = BTreeSet::new();
        let types = Types::of(folder);
        types.keys(root, "", &mut keys);
        if *folder == "node" {
            // `listen` has one more key than the type that it is read into.
            types.keys("ListenApi", "", &mut keys);
        }
        if matches!(*folder, "node" | "pd" | "syncer") {
            types.keys("Options", "", &mut keys);
        }
        assert_same(file, &keys, &listed);
    }
}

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
            let found = Path::new("..").join(&target).exists()
                && (anchor.is_empty() || anchors(&sources::read(&target)).contains(anchor));
            assert!(found, "{}: the link {link} leads nowhere", page.display());
        }
    }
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

/// The structs and enums that derive `Deserialize`, by name.
struct Types(BTreeMap<String, syn::Item>);

impl Types {
    fn of(folder: &str) -> Types {
        let modules = SHARED.into_iter().chain([folder]).flat_map(sources::modules);
        let named = modules.flat_map(|module| module.syntax.items).filter_map(|item| {
            let (name, attrs) = match &item {
                syn::Item::Struct(one) => (one.ident.to_string(), &one.attrs),
                syn::Item::Enum(one) => (one.ident.to_string(), &one.attrs),
                _ => return None,
            };
            let derives = attributes(attrs, "derive").concat().contains("Deserialize");
            derives.then_some((name, item))
        });
        Types(named.collect())
    }

    /// Adds the dotted keys of a value of the type `name` at `path`.
    fn keys(&self, name: &str, path: &str, keys: &mut BTreeSet<String>) {
        let below = |key: String| format!("{path}.{key}").trim_start_matches('.').to_owned();
        if let Some(written) = self.0.get(name).and_then(read_from) {
            return self.keys(&written, path, keys);
        }
        match self.0.get(name) {
            Some(syn::Item::Struct(one)) if matches!(one.fields, syn::Fields::Named(_)) => {
                for field in &one.fields {
                    if let Some(key) = key_of(field) {
                        self.keys_of(&field.ty, &below(key), keys);
                    }
                }
            }
            Some(syn::Item::Enum(one)) => {
                keys.insert(path.to_owned());
                for variant in &one.variants {
                    let path = below(variant.ident.to_string().to_lowercase());
                    variant.fields.iter().for_each(|field| self.keys_of(&field.ty, &path, keys));
                }
            }
            _ => drop(keys.insert(path.to_owned())),
        }
    }

    /// The same for any type: looks through wrappers such as `Option`, `Vec` and maps.
    fn keys_of(&self, of: &syn::Type, path: &str, keys: &mut BTreeSet<String>) {
        let syn::Type::Path(of) = of else { return self.keys("", path, keys) };
        let last = of.path.segments.last().unwrap();
        let syn::PathArguments::AngleBracketed(generic) = &last.arguments else {
            return self.keys(&last.ident.to_string(), path, keys);
        };
        let Some(syn::GenericArgument::Type(inner)) = generic.args.last() else { unreachable!() };
        let is_map = last.ident.to_string().ends_with("Map");
        self.keys_of(inner, &format!("{path}{}", if is_map { ".*" } else { "" }), keys);
    }
}

/// The type that `#[serde(from = "...")]` names, which has the keys as they are written.
fn read_from(item: &syn::Item) -> Option<String> {
    let attrs = match item {
        syn::Item::Struct(one) => &one.attrs,
        syn::Item::Enum(one) => &one.attrs,
        _ => return None,
    };
    attributes(attrs, "serde").iter().find_map(|option| {
        let (name, value) = option.split_once('=')?;
        (name.trim() == "from").then(|| value.trim().trim_matches('"').to_owned())
    })
}

/// The name of a field in the file; `None` if it is not read from there.
fn key_of(field: &syn::Field) -> Option<String> {
    let mut key = field.ident.as_ref()?.to_string();
    for option in attributes(&field.attrs, "serde").join(",").split(',') {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        match name.trim() {
            "skip" => return None,
            "rename" => key = value.trim().trim_matches('"').to_owned(),
            "" | "alias" | "default" | "deserialize_with" | "skip_serializing_if" => {}
            other => panic!("{key}: this test does not know #[serde({other})]"),
        }
    }
    Some(key)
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
