//! Completes the commands that PD's messages suggest, so that they work as printed.
//!
//! PD writes `flotilla member replace n1`. It cannot know which state file the operator passed, or
//! that the file lists several clusters, of which the command must name one.

use crate::admin::state::StateFile;
use crate::exit::{self, Exit};
use std::path::PathBuf;

/// Subcommands that read the state file.
const READ_STATE: [&str; 11] = [
    "status",
    "lag",
    "verify",
    "census",
    "link",
    "member",
    "namespace",
    "operations",
    "switchover",
    "failover",
    "failback",
];

/// Operations that change one cluster, which `--cluster` names.
const CHANGE_ONE: [(&str, &[&str]); 4] = [
    ("link", &["pause", "resume", "rewind", "merge", "fence", "return", "add", "remove"]),
    ("member", &["drain", "replace", "remove", "force-recover"]),
    ("operations", &["resume", "transfer-leader"]),
    ("namespace", &["create", "alter", "split", "sync", "end-loading", "drop"]),
];

/// Words after a command which say that it is meant for other clusters than the one that reports.
const ELSEWHERE: [&str; 3] = [" there", " on every", " at every"];

/// The flags that suggested commands need in order to reach the cluster that suggested them.
#[derive(Debug, Clone, Default)]
pub struct Hints {
    state: Option<String>,
    cluster: Option<String>,
}

impl Hints {
    /// For messages from `cluster` of `file`. `flag` is the value of `--state`, if it was passed.
    pub fn new(flag: Option<&PathBuf>, file: &StateFile, cluster: &str) -> Hints {
        Hints {
            state: flag.map(|path| shell_word(&path.to_string_lossy())),
            cluster: (file.clusters.len() > 1).then(|| shell_word(cluster)),
        }
    }

    /// The message, with every command in backticks completed.
    pub fn complete(&self, message: &str) -> String {
        let (mut done, mut rest) = (String::new(), message);
        while let Some(start) = rest.find("`flotilla ").map(|tick| tick + 1) {
            let Some(end) = rest[start..].find('`').map(|length| start + length) else { break };
            done += &rest[..end];
            done += &self.flags(&rest[start..end], &rest[end + 1..]);
            done.push('`');
            rest = &rest[end + 1..];
        }
        done + rest
    }

    /// [`Hints::complete`] for each line.
    pub fn complete_all(&self, lines: &[String]) -> Vec<String> {
        lines.iter().map(|line| self.complete(line)).collect()
    }

    /// The same for a refusal, which keeps its exit code.
    pub fn complete_error(&self, error: anyhow::Error) -> anyhow::Error {
        Exit::error(exit::number_of(&error), self.complete(&exit::in_a_line(&error)))
    }

    fn flags(&self, command: &str, after: &str) -> String {
        let words: Vec<&str> = command.split(' ').skip(1).collect();
        let is = |(subcommand, operations): &(&str, &[&str])| {
            matches!(words[..], [first, second, ..]
                if first == *subcommand && operations.contains(&second))
        };
        let here = CHANGE_ONE.iter().any(is)
            && !words.contains(&"--all-clusters")
            && !ELSEWHERE.iter().any(|it| after.starts_with(it));
        let reads_state = words.first().is_some_and(|first| READ_STATE.contains(first));
        let wanted = [("--cluster", &self.cluster, here), ("--state", &self.state, reads_state)];
        let missing =
            wanted.into_iter().filter(|(flag, _, needed)| *needed && !words.contains(flag));
        missing
            .filter_map(|(flag, value, _)| Some(format!(" {flag} {}", value.as_ref()?)))
            .collect()
    }
}

/// The text as one word of a POSIX shell.
fn shell_word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-:=+,@".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_name_the_cluster_and_the_state_file() {
        let hints =
            Hints { state: Some(shell_word("it's here.json")), cluster: Some("east".into()) };
        let state = r"--state 'it'\''s here.json'";
        for (message, completed) in [
            (
                "node `n1` is lost: run `flotilla member replace n1`.",
                format!(
                    "node `n1` is lost: run `flotilla member replace n1 --cluster east {state}`."
                ),
            ),
            (
                "`flotilla link fence north` there or `flotilla link list`",
                format!(
                    "`flotilla link fence north {state}` there or `flotilla link list {state}`"
                ),
            ),
            (
                "`flotilla link merge east --cluster west`",
                format!("`flotilla link merge east --cluster west {state}`"),
            ),
            ("`flotilla switchover --to west`", format!("`flotilla switchover --to west {state}`")),
        ] {
            assert_eq!(hints.complete(message), completed);
            assert_eq!(Hints::default().complete(message), message);
        }
        for unchanged in ["`flotilla cert issue`", "`flotilla status", "`flotilla `", ""] {
            assert_eq!(hints.complete(unchanged), unchanged);
        }
    }
}
