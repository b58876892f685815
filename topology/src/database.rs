//! Redis' numbered databases. Database 0 is the namespace `default`, and the databases 1 to 15 are
//! the namespaces with those numbers as names.

use crate::api::{ClusterMap, NamespaceInfo};

/// The number of databases, including database 0.
pub const DATABASES: u8 = 16;

/// The namespace of database 0, and of clients that select none.
pub const DEFAULT_NAMESPACE: &str = "default";

const NAMES: [&str; DATABASES as usize] = [
    DEFAULT_NAMESPACE,
    "1",
    "2",
    "3",
    "4",
    "5",
    "6",
    "7",
    "8",
    "9",
    "10",
    "11",
    "12",
    "13",
    "14",
    "15",
];

/// The name of a database's namespace; `None` if the number is out of range.
pub fn database_name(number: i64) -> Option<&'static str> {
    NAMES.get(usize::try_from(number).ok()?).copied()
}

/// The database that a namespace is; `None` for a named namespace.
pub fn database_number(namespace: &str) -> Option<u8> {
    (0..).zip(NAMES).find_map(|(number, name)| (name == namespace).then_some(number))
}

/// The namespaces that a word names: itself, or else the existing databases of `0` or `0-15`.
pub fn expand_name(word: &str, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let (first, last) = word.split_once('-').unwrap_or((word, word));
    let number = |text: &str| text.parse().ok().filter(|it| database_name(*it).is_some());
    let numbers =
        number(first).zip(number(last)).into_iter().flat_map(|(first, last)| first..=last);
    let databases = numbers.filter_map(database_name).filter(|name| exists(name));
    let databases: Vec<String> = databases.map(str::to_owned).collect();
    if exists(word) || databases.is_empty() { vec![word.to_owned()] } else { databases }
}

/// Joins the names of namespaces for display, with three or more consecutive databases as a range:
/// `default, 1-15, jobs`.
pub fn join_names<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    let number = |name: &str| database_number(name).filter(|number| *number > 0);
    let names: Vec<&str> = names.into_iter().collect();
    let runs = names.chunk_by(|a, b| number(a).is_some_and(|a| number(b) == Some(a + 1)));
    let shown = runs.map(|run| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        few => few.join(", "),
    });
    shown.collect::<Vec<_>>().join(", ")
}

impl ClusterMap {
    /// The databases that exist, each with its number.
    pub fn databases(&self) -> impl Iterator<Item = (u8, &NamespaceInfo)> {
        self.namespaces.iter().filter_map(|info| Some((database_number(&info.spec.name)?, info)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_and_the_plain_numbers_up_to_15_are_databases() {
        for number in 0..DATABASES {
            assert_eq!(database_name(number.into()).and_then(database_number), Some(number));
        }
        assert_eq!([-1, 16].map(database_name), [None, None]);
        for name in ["0", "01", "16", "2024", "jobs", ""] {
            assert_eq!(database_number(name), None, "{name}");
        }
    }

    #[test]
    fn consecutive_databases_are_shown_as_a_range() {
        assert_eq!(join_names(NAMES), "default, 1-15");
        assert_eq!(join_names(["1", "2", "jobs", "4", "5", "6", "9"]), "1, 2, jobs, 4-6, 9");
        assert_eq!(join_names([]), "");
    }
}
