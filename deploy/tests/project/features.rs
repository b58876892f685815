//! Code asks for a named feature, and the manual lists the features of each format level.

use crate::sources;
use flotilla_base::manual::{assert_current, table};
use flotilla_topology::features::{Feature, Scope};
use flotilla_topology::policy::FormatLevel;
use syn::visit::{self, Visit};

/// The modules that may name a level: its definitions, the codecs whose versions are levels, and
/// the tools that run or feed each level in turn.
const MAY_NAME_LEVELS: &[(&str, &str)] = &[
    ("topology", "policy"),
    ("node/model", "effect"),
    ("node/model", "element"),
    ("deploy/backup", "archive::segment"),
    ("syncer", "fuzz"),
    ("syncer", "simulate"),
];

/// Whether code names a level other than the first and the current one.
#[derive(Default)]
struct NamesLevel(bool);

impl NamesLevel {
    fn scan(&mut self, code: &str) {
        let mut named = code.split("FormatLevel :: ").skip(1);
        self.0 |= named.any(|name| {
            name.starts_with(char::is_uppercase)
                && !name.starts_with("ONE")
                && !name.starts_with("CURRENT")
        });
    }
}

impl Visit<'_> for NamesLevel {
    fn visit_path(&mut self, path: &syn::Path) {
        self.scan(
            &Vec::from_iter(path.segments.iter().map(|it| it.ident.to_string())).join(" :: "),
        );
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.scan(&call.tokens.to_string().replace("::", " :: ").replace("  ", " "));
    }
}

fn names_level(file: &syn::File) -> bool {
    let mut visitor = NamesLevel::default();
    visitor.visit_file(file);
    visitor.0
}

#[test]
fn only_codecs_name_a_format_level() {
    let mut found = Vec::new();
    for folder in sources::crates() {
        for module in sources::modules(&folder).iter().filter(|it| names_level(&it.syntax)) {
            let path = module.path.join("::");
            if !MAY_NAME_LEVELS.iter().any(|(of, start)| *of == folder && path.starts_with(start)) {
                found.push(format!("{folder}: {path}"));
            }
        }
    }
    assert!(found.is_empty(), "ask for a Feature instead of a level in {found:#?}");
}

#[test]
fn a_level_is_found_in_expressions_and_in_macros() {
    for (body, is_found) in [
        ("level >= policy::FormatLevel::FIVE", true),
        ("assert!(level < FormatLevel::TWO)", true),
        ("level < FormatLevel::CURRENT || level == FormatLevel::default()", false),
    ] {
        let file = syn::parse_file(&format!("fn f() {{ {body} }}")).unwrap();
        assert_eq!(names_level(&file), is_found, "{body}");
    }
}

#[test]
fn the_manual_lists_the_features_of_each_level() {
    let row = |level: u8| {
        let names = |scope: Scope| {
            let all = Feature::ALL.iter().filter(|it| (it.level().0, it.scope()) == (level, scope));
            Vec::from_iter(all.map(|it| it.name())).join("; ")
        };
        [level.to_string(), names(Scope::Cluster), names(Scope::Linked)]
    };
    let head = ["Level", "Needed in this cluster for", "Needed in all linked clusters for"];
    assert_current("operate/upgrading.md", |_| table(head, (2..=FormatLevel::CURRENT.0).map(row)));
}
