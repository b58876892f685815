//! Renders the command tables for the documentation.

use super::origin::{BEYOND_REDIS, ENTRIES, Origin, entry};
use super::refused::{REDIS_COUNTED, REFUSED};
use super::spec::{Family, Spec, Split};
use super::subcommands::{SUBCOMMAND_DETAILS, SUBCOMMANDS, subcommands_of};
use super::table::{TABLE, is_local_note};
use std::collections::BTreeMap;

/// The command reference in Markdown: a section for each family, then the commands that Redis 7.0
/// lacks and those that are refused.
pub fn markdown() -> String {
    let mut families = grouped(TABLE.iter().map(|spec| (spec.family, spec)));
    families.sort_by_key(|(family, _)| *family);
    let mut blocks = vec![general_remarks()];
    let mut first_with_note = BTreeMap::new();
    for (family, specs) in families {
        blocks.push(format!("## {}", title(family)));
        blocks.push(summaries(&specs));
        blocks.extend(between_clusters(&specs, &mut first_with_note));
    }
    blocks.extend([additions(), refused()]);
    blocks.join("\n\n") + "\n"
}

fn title(family: Family) -> &'static str {
    match family {
        Family::String => "Strings",
        Family::Keyspace => "Keys",
        Family::Hash => "Hashes",
        Family::Set => "Sets",
        Family::List => "Lists",
        Family::SortedSet => "Sorted sets",
        Family::Bitmap => "Bitmaps",
        Family::Geo => "Geospatial indexes",
        Family::HyperLogLog => "HyperLogLogs",
        Family::Transaction => "Transactions",
        Family::Connection => "Connections",
        Family::Server => "Server",
        Family::Stream => "Streams",
        Family::PubSub => "Pub/sub",
        Family::Scripting => "Scripts and functions",
        Family::Search => "Secondary indexes",
    }
}

fn general_remarks() -> String {
    let split = TABLE.iter().filter(|spec| spec.split != Split::No).map(|spec| spec.name);
    let help = SUBCOMMANDS.iter().filter(|sub| sub.name() == "help").map(|sub| sub.full_name);
    format!(
        "* **Split commands.** The plain port splits {} by group: each group's part is atomic, the \
         whole is not.\n* **Help.** {} list the subcommands.",
        list(split),
        list(help)
    )
}

/// A table with each command, followed by its subcommands.
fn summaries(specs: &[&Spec]) -> String {
    let all = specs.iter().flat_map(|spec| {
        let subs = subcommands_of(spec.id).filter(|sub| sub.name() != "help");
        std::iter::once((spec.name, spec.summary))
            .chain(subs.map(|sub| (sub.full_name, sub.summary)))
    });
    table(["command", "what it does"], all.map(|(name, text)| [shown(name), text.to_owned()]))
}

/// The cross-cluster rules of a family, each with its commands. For a rule that an earlier family
/// has, it refers to the command in `first_with_note`.
fn between_clusters(
    specs: &[&Spec],
    first_with_note: &mut BTreeMap<&'static str, &'static str>,
) -> Option<String> {
    let all = specs.iter().copied().flat_map(notes).filter(|(note, _)| !is_local_note(note));
    let mut lines = Vec::new();
    for (note, names) in grouped(all) {
        let first = *first_with_note.entry(note).or_insert(names[0]);
        let text = if first == names[0] { note.to_owned() } else { format!("as {}", shown(first)) };
        lines.push(format!("* {}: {text}.", list(names)));
    }
    (!lines.is_empty()).then(|| format!("Between clusters:\n\n{}", lines.join("\n")))
}

/// Pairs of a cross-cluster rule and a name: the subcommands' if any have one, else the command's.
fn notes(spec: &Spec) -> Vec<(&'static str, &'static str)> {
    let subs = SUBCOMMANDS.iter().zip(SUBCOMMAND_DETAILS);
    let own: Vec<_> = subs
        .filter(|(sub, _)| sub.container == spec.id)
        .filter_map(|(sub, details)| Some((details.between_clusters?, sub.full_name)))
        .collect();
    if own.is_empty() { vec![(spec.between_clusters, spec.name)] } else { own }
}

fn additions() -> String {
    let mut all = grouped((0..ENTRIES).map(entry).filter_map(|(name, from)| Some((from?, name))));
    all.sort();
    let rows = all.into_iter().map(|(origin, names)| match origin {
        Origin::Redis(major, minor) => [format!("Redis {major}.{minor}"), list(names)],
        Origin::Extension => ["Flotilla, modules and other servers".to_owned(), list(names)],
    });
    format!("## Commands that Redis 7.0 lacks\n\n{}", table(["from", "commands"], rows))
}

fn refused() -> String {
    let supported = ENTRIES - BEYOND_REDIS.len();
    let refused: usize = REFUSED.iter().map(|refused| refused.names.len()).sum();
    let rows = REFUSED
        .iter()
        .map(|row| [row.topic.to_owned(), row.why.to_owned(), list(row.names.iter().copied())]);
    format!(
        "## Refused commands\n\n{supported} of the {} commands and subcommands of Redis \
         {REDIS_COUNTED} are supported. The other {refused} are refused:\n\n{}",
        supported + refused,
        table(["about", "why they are refused", "commands"], rows)
    )
}

/// Groups values by key, in order of first appearance.
fn grouped<K: PartialEq, V>(pairs: impl Iterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: Vec<(K, Vec<V>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, values)) => values.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = rows.map(|cells| format!("| {} |", cells.join(" | "))).collect();
    format!("| {} |\n|{}\n{}", header.join(" | "), "---|".repeat(N), rows.join("\n"))
}

fn shown(name: &str) -> String {
    format!("`{}`", name.replace('|', " ").to_ascii_uppercase())
}

fn list(names: impl IntoIterator<Item = &'static str>) -> String {
    names.into_iter().map(shown).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::markdown;

    #[test]
    fn the_manual_shows_this_table() {
        flotilla_base::manual::assert_current("reference/commands.md", |_| markdown());
    }
}
