//! Reads and parses the workspace's crates, without their tests.

use std::path::{Path, PathBuf};

/// One source file.
pub struct Module {
    /// Its path below the crate root; empty for the root.
    pub path: Vec<String>,
    pub syntax: syn::File,
}

/// A file of the repository. Tests run in their crate's directory.
pub fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new("..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

pub fn manifest(folder: &str) -> toml::Table {
    read(Path::new(folder).join("Cargo.toml")).parse().expect("a manifest")
}

/// The folders of all crates.
pub fn crates() -> Vec<String> {
    manifest("")["workspace"]["members"].clone().try_into().expect("a list of members")
}

/// The files that a crate's `mod` declarations reach outside of `#[cfg(test)]`.
pub fn modules(folder: &str) -> Vec<Module> {
    let src = Path::new(folder).join("src");
    let mut pending = vec![Vec::<String>::new()];
    let mut found = Vec::new();
    while let Some(path) = pending.pop() {
        let base = src.join(path.iter().collect::<PathBuf>());
        let names = ["lib.rs", "main.rs", "mod.rs"].map(|name| base.join(name));
        let mut files = names.into_iter().chain([base.with_extension("rs")]);
        let file = files.find(|file| Path::new("..").join(file).is_file()).expect("a module file");
        let mut syntax = syn::parse_file(&read(file)).expect("valid Rust");
        syntax.items.retain(|item| !is_test_module(item));
        for item in &syntax.items {
            if let syn::Item::Mod(syn::ItemMod { ident, content: None, .. }) = item {
                pending.push([path.clone(), vec![ident.to_string()]].concat());
            }
        }
        found.push(Module { path, syntax });
    }
    found
}

/// The text between the parentheses of each attribute with this name.
pub fn attributes(all: &[syn::Attribute], name: &str) -> Vec<String> {
    let named = all.iter().filter(|attribute| attribute.path().is_ident(name));
    named.filter_map(|one| Some(one.meta.require_list().ok()?.tokens.to_string())).collect()
}

fn is_test_module(item: &syn::Item) -> bool {
    let syn::Item::Mod(module) = item else { return false };
    let conditions = attributes(&module.attrs, "cfg");
    conditions.iter().any(|cfg| cfg == "test" || cfg.starts_with("all (test"))
}
