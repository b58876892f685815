//! The first and the last line of every dry run. A plan reads like a report of what was done, so
//! the output says at once that it is none.

use clap::ArgMatches;
use std::sync::Once;

/// These subcommands refuse `--dry-run`, which they get with the other cluster options.
const UNSUPPORTED: [&[&str]; 2] = [&["namespace", "create"], &["user"]];

/// Prints the first line, unless it has been printed.
pub fn announce() {
    static ANNOUNCED: Once = Once::new();
    ANNOUNCED.call_once(|| println!("dry run: this only shows what would happen"));
}

/// Prints the last line.
pub fn conclude() {
    announce();
    println!("dry run: nothing was done");
}

/// Whether a command line has `--dry-run`, and asks for text.
pub fn is_requested(mut matches: &ArgMatches) -> bool {
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        path.push(name);
        matches = inner;
    }
    let has = |flag| matches!(matches.try_get_one::<bool>(flag), Ok(Some(true)));
    has("dry_run") && !has("json") && !UNSUPPORTED.iter().any(|words| path.starts_with(words))
}
