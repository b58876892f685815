//! Crates depend only on the layers below them, and no crate's top-level modules form a cycle.

use crate::sources::{self, Module};
use std::collections::{BTreeMap, BTreeSet};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};

/// What each crate may depend on besides `topology`.
const ALLOWED: &[(&str, &str)] = &[
    ("topology", ""),
    ("node/base", ""),
    ("node/net", "base"),
    ("node/failover", "base net"),
    ("node/raft", "base net"),
    ("node/model", "base"),
    ("node/engine", "base model raft"),
    ("node/protocol", "base"),
    ("node/script", "base protocol"),
    ("node/definitions", "base protocol"),
    ("node/eval", "base model protocol definitions"),
    ("node/group", "base net failover raft model engine protocol script definitions eval"),
    ("node/client", "base net protocol eval group"),
    ("deploy/backup", "base net raft model engine protocol eval group client"),
    ("deploy/import", "base net model protocol eval client"),
    ("deploy/export", "base model eval group backup"),
    ("deploy/split", "base model group backup"),
    ("pd/cut-off", "base net model protocol eval group client"),
    ("pd/procedures", "base net failover group client cut-off"),
    ("node", "base net failover raft model engine protocol script definitions eval group client"),
    ("syncer", "base net raft model engine protocol script eval group client"),
    ("pd", "base net failover definitions client procedures"),
    ("node/embedded", "base net protocol node pd"),
    ("chaos", "net"),
    (
        "deploy",
        "base net raft model engine protocol script eval group client backup import export node \
         definitions syncer pd failover chaos cut-off procedures split",
    ),
];

type Graph = BTreeMap<String, BTreeSet<String>>;

#[test]
fn crates_depend_only_on_lower_layers_and_one_of_them_on_openraft() {
    for folder in sources::crates() {
        let listed = ALLOWED.iter().find(|(name, _)| *name == folder);
        let (_, allowed) = listed.unwrap_or_else(|| panic!("{folder} has no layer"));
        for name in sources::manifest(&folder)["dependencies"].as_table().unwrap().keys() {
            let may = match name.strip_prefix("flotilla-") {
                Some(ours) => ours == "topology" || allowed.split(' ').any(|one| one == ours),
                None => folder == "node/raft" || !["openraft", "raft-engine"].contains(&&**name),
            };
            assert!(may, "{folder} must not depend on {name}");
        }
    }
}

#[test]
fn no_crate_outside_deploy_depends_on_one_inside_it() {
    let (inside, outside): (Vec<_>, Vec<_>) =
        sources::crates().into_iter().partition(|folder| folder.starts_with("deploy"));
    for tool in inside.iter().map(|folder| sources::manifest(folder)) {
        let name = tool["package"]["name"].as_str().unwrap();
        for folder in &outside {
            let mut tables = sources::manifest(folder).into_iter();
            let depends =
                tables.any(|(key, all)| key.ends_with("dependencies") && all.get(name).is_some());
            assert!(!depends, "{folder} must not depend on {name}");
        }
    }
}

#[test]
fn no_top_level_modules_import_each_other_in_a_cycle() {
    for folder in sources::crates() {
        let graph = imports(&sources::modules(&folder));
        assert!(!graph.is_empty(), "{folder}: no imports were found");
        assert_eq!(cycles(graph), Graph::new(), "{folder} has an import cycle");
    }
}

#[test]
fn cycles_are_found_through_every_form_of_path() {
    let has_cycle = |back: &str| {
        let files = [
            ("", "mod a; mod b; pub use a::{Thing as Renamed};"),
            ("a", "use crate::b::Other;"),
            ("b", ""),
            ("b/inner", back),
        ];
        let modules = files.map(|(path, text)| Module {
            path: path.split_terminator('/').map(str::to_owned).collect(),
            syntax: syn::parse_file(text).unwrap(),
        });
        !cycles(imports(&modules)).is_empty()
    };
    assert!(!has_cycle("use super::a; use other::a::Thing;"));
    assert!(has_cycle("use crate::{a::Thing, b};"));
    assert!(has_cycle("use super::super::a;"));
    assert!(has_cycle("use crate::Renamed;"));
    assert!(has_cycle("fn f() { crate::a::g() }"));
    assert!(has_cycle(r#"fn f() { println!("{}", crate::a::g()) }"#));
}

/// For each top-level module, the other ones that it names.
fn imports(modules: &[Module]) -> Graph {
    // The top-level module behind each name at the crate root, which may be a re-export.
    let tops: BTreeSet<&String> = modules.iter().filter_map(|one| one.path.first()).collect();
    let mut owner: BTreeMap<String, String> = BTreeMap::new();
    for root in modules.iter().filter(|module| module.path.is_empty()) {
        for (path, name) in Paths::of(root).imported {
            owner.extend(
                path.iter().find(|part| tops.contains(part)).map(|top| (name, top.clone())),
            );
        }
    }
    owner.extend(tops.iter().map(|&top| (top.clone(), top.clone())));

    let mut graph = Graph::new();
    for module in modules {
        let Some(from) = module.path.first() else { continue };
        let at_root = Paths::of(module).at_root;
        let targets = at_root.iter().filter_map(|name| owner.get(name)).filter(|to| *to != from);
        for to in targets {
            graph.entry(from.clone()).or_default().insert(to.clone());
        }
    }
    graph
}

/// The imports that remain after repeatedly removing modules that import nothing.
fn cycles(mut graph: Graph) -> Graph {
    loop {
        let before = graph.clone();
        graph.values_mut().for_each(|targets| targets.retain(|to| before.contains_key(to)));
        graph.retain(|_, targets| !targets.is_empty());
        if graph == before {
            return graph;
        }
    }
}

/// Collects the paths in one file.
#[derive(Default)]
struct Paths {
    /// Number of modules between the crate root and the item being visited.
    depth: usize,
    /// Names at the crate root that the file refers to.
    at_root: BTreeSet<String>,
    /// Each imported path, and the name that it gets.
    imported: Vec<(Vec<String>, String)>,
}

impl Paths {
    fn of(module: &Module) -> Paths {
        let mut paths = Paths { depth: module.path.len(), ..Paths::default() };
        paths.visit_file(&module.syntax);
        paths
    }

    fn note(&mut self, path: &[String]) {
        let supers = path.iter().take_while(|part| *part == "super").count();
        if path.first().is_some_and(|first| first == "crate") {
            self.at_root.extend(path.get(1).cloned());
        } else if supers > 0 && supers == self.depth {
            self.at_root.extend(path.get(supers).cloned());
        }
    }

    fn import(&mut self, prefix: &[String], tree: &syn::UseTree) {
        let below = |ident: &syn::Ident| [prefix, &[ident.to_string()]].concat();
        let (path, name) = match tree {
            syn::UseTree::Path(path) => return self.import(&below(&path.ident), &path.tree),
            syn::UseTree::Group(group) => {
                return group.items.iter().for_each(|item| self.import(prefix, item));
            }
            syn::UseTree::Name(name) => (below(&name.ident), name.ident.to_string()),
            syn::UseTree::Rename(rename) => (below(&rename.ident), rename.rename.to_string()),
            syn::UseTree::Glob(_) => (prefix.to_vec(), "*".to_owned()),
        };
        self.note(&path);
        self.imported.push((path, name));
    }
}

impl<'a> Visit<'a> for Paths {
    fn visit_item_use(&mut self, item: &'a syn::ItemUse) {
        self.import(&[], &item.tree);
    }

    fn visit_item_mod(&mut self, item: &'a syn::ItemMod) {
        self.depth += 1;
        visit::visit_item_mod(self, item);
        self.depth -= 1;
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        self.note(&path.segments.iter().map(|part| part.ident.to_string()).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }

    /// Looks into the macros whose arguments are expressions.
    fn visit_macro(&mut self, call: &'a syn::Macro) {
        let parser = Punctuated::<syn::Expr, syn::Token![,]>::parse_terminated;
        for argument in call.parse_body_with(parser).unwrap_or_default() {
            self.visit_expr(&argument);
        }
    }
}
