//! A backup stores every setting of a namespace, or excludes it by name.

use crate::sources;

/// The types that hold a namespace's settings: the crate, the type, and its fields that a backup
/// does not store under the same name.
const SETTINGS: &[(&str, &str, &[&str])] = &[
    // `partitions` is the number of stored groups.
    ("topology", "NamespaceSpec", &["partitions"]),
    // The limit is stored as `max_bytes`. The rest of it is PD's verdict on the present size.
    // `split` and `from_peers` are the states of running procedures.
    ("topology", "NamespaceOptions", &["size_limit", "split", "from_peers"]),
    ("topology", "SizeLimit", &["exceeded", "waits_for"]),
    // `switched` describes the groups' logs, and the others are listed above.
    ("topology", "NamespaceInfo", &["spec", "options", "switched"]),
    // The state of a failover and of a failback.
    ("topology", "NamespaceHome", &["namespace", "failed_over_from", "discard"]),
    (
        "pd",
        "NamespaceRecord",
        &["info", "first_group", "forced_policy", "split_home", "former_groups"],
    ),
    // The state of the voters, which follow from the new topology.
    ("node/failover", "Policy", &["guard", "since", "first_home", "forced"]),
    ("node/failover", "Guard", &["version", "voters"]),
];

fn fields(folder: &str, name: &str) -> Vec<String> {
    let mut items = sources::modules(folder).into_iter().flat_map(|module| module.syntax.items);
    let found = items.find_map(|item| match item {
        syn::Item::Struct(it) if it.ident == name => Some(it.fields),
        _ => None,
    });
    let fields = found.unwrap_or_else(|| panic!("{folder} has no struct {name}"));
    fields.into_iter().filter_map(|field| field.ident).map(|name| name.to_string()).collect()
}

#[test]
fn backups_store_or_exclude_every_setting_of_a_namespace() {
    let stored = [fields("deploy/backup", "Namespace"), fields("topology", "FailoverPolicy")];
    let stored = stored.concat();
    for (folder, name, excluded) in SETTINGS {
        for field in fields(folder, name) {
            assert!(
                stored.contains(&field) || excluded.contains(&field.as_str()),
                "store `{name}::{field}` in the manifest and restore it, or exclude it here"
            );
        }
    }
}
