//! Generates the key tables of the manual's configuration page from the comments of the fields.
//!
//! The first paragraph of a comment is the key's meaning, and its links are relative to the page.
//! It ends in a sentence that starts with `Default:` or `Required`, unless serde requires the key.
//! Later paragraphs are for developers.
//!
//! The comment of a map names its keys, as in `<peer>`. A field whose type is also used elsewhere
//! can replace the comments of that type's fields, with list items such as ``* `ca`: Text.``
//!
//! A block of the page is named `FILE: SELECTOR...`. A selector is a key, a table, or `*` for the
//! rest. Each key goes to the most specific one. Rows follow the selectors, then the fields.

use crate::sources::{self, attributes};
use flotilla_base::manual::{assert_current, table};
use std::collections::{BTreeMap, BTreeSet};

const PAGE: &str = "reference/configuration.md";

/// Each file, and the crate and the types that it is read into. If two of these types have the same
/// key, the later one describes it.
const FILES: &[(&str, &str, &[&str])] = &[
    ("node.toml", "node", &["Config", "ListenApi", "Options"]),
    ("pd.toml", "pd", &["Config", "Options"]),
    ("syncer.toml", "syncer", &["Config", "Options"]),
    ("witness.toml", "deploy", &["WitnessConfig"]),
    ("topology.toml", "topology", &["RawFile"]),
    ("clusters.json", "deploy", &["StateFile"]),
];

/// Crates with types that occur in the files of other crates.
const SHARED: [&str; 2] = ["topology", "node/net"];

#[test]
fn the_manual_describes_every_configuration_key() {
    let page = sources::read(format!("docs/{PAGE}"));
    let mut tables = BTreeMap::new();
    for (file, folder, roots) in FILES {
        let modules = SHARED.into_iter().chain([*folder]).flat_map(sources::modules);
        let keys = Types::new(modules.flat_map(|module| module.syntax.items)).keys(roots);
        let marker = format!("<!-- generated: {file}: ");
        let blocks = page.lines().filter_map(|line| line.strip_prefix(&marker));
        let blocks = Vec::from_iter(blocks.map(|block| block.trim_end_matches(" -->")));
        let rows = distribute(&keys, &blocks).unwrap_or_else(|why| panic!("{file}: {why}"));
        for (block, rows) in blocks.iter().zip(rows) {
            tables.insert(format!("{file}: {block}"), table(["Key", "Default", "Meaning"], rows));
        }
    }
    assert_current(PAGE, |block| {
        tables.remove(block).unwrap_or_else(|| panic!("the block `{block}` names no known file"))
    });
}

#[test]
fn a_key_needs_a_comment_a_default_and_exactly_one_table() {
    let rows = |field: &str, blocks: &[&str]| {
        let source = format!("#[derive(Deserialize)] struct File {{ {field} }}");
        let keys = Types::new([syn::parse_str(&source).unwrap()]).keys(&["File"]);
        distribute(&keys, blocks).map(|tables| tables.concat())
    };
    let optional = "/// Size. Default:\n/// 4.\n///\n/// Internal.\na: Option<u8>";
    assert_eq!(rows(optional, &["*", "a"]).unwrap(), [["`a`", "4", "Size."]]);
    assert_eq!(rows("/// Size.\na: u8", &["*"]).unwrap(), [["`a`", "required", "Size."]]);
    for (field, block, expected) in [
        ("a: u8", "*", "needs a doc comment"),
        ("/// Size.\na: Option<u8>", "*", "states no default"),
        ("/// Size.\n#[serde(default)] a: u8", "*", "states no default"),
        (optional, "a", "no block"),
        (optional, "* a a", "twice"),
        (optional, "* b", "selects no key"),
    ] {
        let error = rows(field, &[block]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

type Row = [String; 3];

/// The rows of each of a file's blocks.
fn distribute(keys: &[Key], blocks: &[&str]) -> Result<Vec<Vec<Row>>, String> {
    let mut selectors = BTreeSet::new();
    for selector in blocks.iter().flat_map(|block| block.split(' ')) {
        if !selectors.insert(selector) {
            return Err(format!("the page has the selector `{selector}` twice"));
        }
    }
    if !selectors.remove("*") {
        return Err("no block of the page has the selector `*`".to_owned());
    }
    let mut rows = BTreeMap::from([("*", Vec::new())]);
    for key in keys {
        let path = format!("{}.", key.path);
        let matching = selectors.iter().filter(|one| path.starts_with(&format!("{one}.")));
        let selector = matching.max_by_key(|one| one.len()).unwrap_or(&"*");
        rows.entry(selector).or_default().push(key.row()?);
    }
    if let Some(unused) = selectors.iter().find(|one| !rows.contains_key(*one)) {
        return Err(format!("`{unused}` in the page selects no key"));
    }
    let rows_of = |block: &&str| block.split(' ').flat_map(|one| rows[one].clone()).collect();
    Ok(blocks.iter().map(rows_of).collect())
}

/// A key or a table of a file.
#[derive(Clone, Default)]
struct Key {
    /// Its dotted name; empty for the file itself.
    path: String,
    /// The field that has its comment, as `Type::field`.
    field: String,
    comment: String,
    /// Whether serde accepts the enclosing table without it.
    optional: bool,
}

impl Key {
    fn below(&self, name: &str) -> Key {
        let path = format!("{}.{name}", self.path).trim_start_matches('.').to_owned();
        Key { path, ..self.clone() }
    }

    fn row(&self) -> Result<Row, String> {
        let Key { path, field, .. } = self;
        let text = self.comment.split("\n\n").next().unwrap().replace('\n', " ");
        let (meaning, default) = if let Some((meaning, value)) = text.rsplit_once(" Default: ") {
            (meaning, value.to_owned())
        } else if let Some((meaning, condition)) = text.rsplit_once(" Required") {
            (meaning, format!("required{condition}"))
        } else if text.is_empty() {
            return Err(format!("`{path}` needs a doc comment on {field}"));
        } else if self.optional {
            return Err(format!(
                "`{path}` states no default: end the first paragraph of the comment on {field} \
                 with `Default: VALUE.` or `Required.`"
            ));
        } else {
            (text.as_str(), "required".to_owned())
        };
        if default.contains(". ") {
            return Err(format!("`{path}`: the default must end its paragraph on {field}"));
        }
        Ok([format!("`{path}`"), default.trim_end_matches('.').to_owned(), meaning.to_owned()])
    }

    /// The comments that this table gives its keys, by name.
    fn replacements(&self) -> BTreeMap<&str, &str> {
        self.comment.split("\n* `").skip(1).filter_map(|item| item.split_once("`: ")).collect()
    }

    /// What the comment calls the keys of this map.
    fn placeholder(&self) -> &str {
        let found = self.comment.split('`').find(|it| it.starts_with('<') && it.ends_with('>'));
        found.unwrap_or_else(|| panic!("the comment on {} must call its keys `<name>`", self.field))
    }
}

/// The structs and enums that derive `Deserialize`, by name.
struct Types(BTreeMap<String, syn::Item>);

impl Types {
    fn new(items: impl IntoIterator<Item = syn::Item>) -> Types {
        let named = items.into_iter().filter_map(|item| {
            let (name, attrs) = declaration(&item)?;
            let derives = attributes(attrs, "derive").concat().contains("Deserialize");
            derives.then_some((name, item))
        });
        Types(named.collect())
    }

    /// The keys of a file that is read into each of `roots`.
    fn keys(&self, roots: &[&str]) -> Vec<Key> {
        let mut keys = Vec::<Key>::new();
        for root in roots {
            assert!(self.0.contains_key(*root), "no type {root} derives Deserialize");
            for key in self.keys_of_name(root, Key::default()) {
                match keys.iter_mut().find(|earlier| earlier.path == key.path) {
                    Some(earlier) => *earlier = key,
                    None => keys.push(key),
                }
            }
        }
        keys
    }

    /// The keys of a value of the type `name` at `key`.
    fn keys_of_name(&self, name: &str, key: Key) -> Vec<Key> {
        let Some(item) = self.0.get(name) else { return vec![key] };
        let (_, attrs) = declaration(item).unwrap();
        if let Some(written) = serde_options(attrs).get("from") {
            return self.keys_of_name(written, key);
        }
        match item {
            syn::Item::Struct(one) if matches!(one.fields, syn::Fields::Named(_)) => {
                self.keys_of_struct(one, &key)
            }
            syn::Item::Enum(one) => {
                let mut keys = vec![key.clone()];
                for variant in &one.variants {
                    let name = variant.ident.to_string().to_lowercase();
                    for field in &variant.fields {
                        keys.extend(self.keys_of_type(&field.ty, key.below(&name)));
                    }
                }
                keys
            }
            _ => vec![key],
        }
    }

    fn keys_of_struct(&self, item: &syn::ItemStruct, at: &Key) -> Vec<Key> {
        let has_default = |attrs| serde_options(attrs).contains_key("default");
        let mut replacements = at.replacements();
        let mut keys = Vec::new();
        for field in &item.fields {
            let Some(name) = name_in_file(field) else { continue };
            let mut key = at.below(&name);
            key.optional = has_default(&item.attrs) || has_default(&field.attrs);
            if let Some(text) = replacements.remove(name.as_str()) {
                key.comment = text.to_owned();
            } else {
                key.comment = doc_comment(&field.attrs);
                key.field = format!("{}::{}", item.ident, field.ident.as_ref().unwrap());
            }
            keys.extend(self.keys_of_type(&field.ty, key));
        }
        assert!(replacements.is_empty(), "{} lists unknown keys: {replacements:?}", at.field);
        keys
    }

    /// Looks through wrappers such as `Option`, `Vec` and maps.
    fn keys_of_type(&self, of: &syn::Type, mut key: Key) -> Vec<Key> {
        let syn::Type::Path(of) = of else { return vec![key] };
        let last = of.path.segments.last().unwrap();
        let name = last.ident.to_string();
        let syn::PathArguments::AngleBracketed(generic) = &last.arguments else {
            return self.keys_of_name(&name, key);
        };
        let Some(syn::GenericArgument::Type(inner)) = generic.args.last() else { unreachable!() };
        key.optional |= name == "Option";
        if name.ends_with("Map") {
            key = key.below(key.placeholder());
        }
        self.keys_of_type(inner, key)
    }
}

/// The name and the attributes of a struct or an enum.
fn declaration(item: &syn::Item) -> Option<(String, &[syn::Attribute])> {
    match item {
        syn::Item::Struct(one) => Some((one.ident.to_string(), &one.attrs)),
        syn::Item::Enum(one) => Some((one.ident.to_string(), &one.attrs)),
        _ => None,
    }
}

/// The options in `#[serde(...)]`, with their values if they have any.
fn serde_options(attrs: &[syn::Attribute]) -> BTreeMap<String, String> {
    let parse = |option: &str| {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        (name.trim().to_owned(), value.trim().trim_matches('"').to_owned())
    };
    attributes(attrs, "serde").iter().flat_map(|list| list.split(',')).map(parse).collect()
}

/// `None` if the field is not read from the file.
fn name_in_file(field: &syn::Field) -> Option<String> {
    let mut name = field.ident.as_ref()?.to_string();
    for (option, value) in serde_options(&field.attrs) {
        match option.as_str() {
            "skip" => return None,
            "rename" => name = value,
            "" | "alias" | "default" | "deserialize_with" | "skip_serializing_if" => {}
            other => panic!("{name}: this test does not know #[serde({other})]"),
        }
    }
    Some(name)
}

fn doc_comment(attrs: &[syn::Attribute]) -> String {
    let lines = attrs.iter().filter(|one| one.path().is_ident("doc")).filter_map(|one| {
        let syn::Expr::Lit(value) = &one.meta.require_name_value().ok()?.value else { return None };
        let syn::Lit::Str(line) = &value.lit else { return None };
        Some(line.value().trim().to_owned())
    });
    Vec::from_iter(lines).join("\n")
}
