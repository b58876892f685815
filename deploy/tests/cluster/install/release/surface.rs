//! Checks that the names in a release's `surface.json.gz` are still there: JSON fields, metrics,
//! routes, flags, defaults and configuration keys.

use super::fixture::read_json;
use crate::harness::{Demo, binary, ensure, eventually, http_get, json, output_text};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The fields of JSON are recorded so many objects deep.
const JSON_DEPTH: usize = 4;

pub type Names = BTreeSet<String>;

/// The interfaces of a release, and the directory in which its commands run.
#[derive(Deserialize)]
pub struct Surface {
    /// The flags of each subcommand.
    pub command_line: BTreeMap<String, Vec<String>>,
    /// Files by name. In them, `<N>` stands for the first port plus N.
    pub configurations: BTreeMap<String, Json>,
    /// Requests to the HTTP API: route, body, status, and fields of the answer.
    pub api: Vec<(String, Json, u16, BTreeMap<String, Json>)>,
    pub metrics_after_events: Vec<String>,
    /// The routes of each role, with their media types.
    http: BTreeMap<String, BTreeMap<String, String>>,
    /// Commands that change nothing, with their exit codes.
    json: BTreeMap<String, Vec<i32>>,
    /// What the release added, by the place where it shows.
    names: BTreeMap<String, Names>,
    #[serde(skip)]
    dir: PathBuf,
}

impl Surface {
    pub fn of(release: &str, dir: &Path) -> Surface {
        let file = Path::new("tests/release").join(release).join("surface.json.gz");
        Surface { dir: dir.to_owned(), ..read_json(&file) }
    }

    pub fn has(&self, what: &str, found: &Names) {
        let missing = Vec::from_iter(self.names[what].difference(found));
        assert!(missing.is_empty(), "{what} lacks {missing:?}");
    }

    /// The same for names that appear only after some heartbeats.
    pub fn has_soon(&self, what: &str, find: impl Fn() -> Result<Names, String>) {
        let mut missing = self.names[what].clone();
        eventually(&format!("{what} has its names"), || {
            missing = &missing - &find()?;
            ensure(missing.is_empty(), &missing)
        });
    }

    /// Runs a command in the directory. The state file of a demo there is its default.
    pub fn run(&self, line: &str) -> Output {
        let mut command = Command::new(binary());
        command.args(line.split_whitespace()).current_dir(&self.dir).stdin(Stdio::null());
        command.env("FLOTILLA_STATE", "state.json").env("EXAMPLE_PASSWORD", "example");
        command.output().expect("flotilla starts")
    }

    /// The answer of a command that must succeed.
    #[track_caller]
    pub fn answer(&self, line: &str) -> Json {
        json(self.run(&format!("{line} --json")))
    }

    /// The same, and the answer must have the release's fields.
    #[track_caller]
    pub fn tool(&self, line: &str) -> Json {
        let answer = self.answer(line);
        self.has(&format!("{line} --json"), &fields(&answer));
        answer
    }

    /// Checks the state file, the commands, the routes and the metrics of a demo with a witness.
    pub fn is_served_by(&self, demo: &Demo) {
        let state = demo.read_state();
        self.has("the demo's state file", &fields(&state));
        for (line, exit_codes) in &self.json {
            let line = format!("{line} --json");
            self.has_soon(&line, || {
                let output = self.run(&line);
                let is_expected = output.status.code().is_some_and(|it| exit_codes.contains(&it));
                ensure(is_expected, output_text(&output))?;
                let mut found = fields_in(&output.stdout)?;
                found.insert("the exit code".into());
                Ok(found)
            });
        }
        for (role, routes) in &self.http {
            let clusters = state["clusters"].as_array().unwrap().iter();
            let members = match role.as_str() {
                "witness" => vec![&state["demo"]["witness"]],
                _ => clusters.flat_map(|it| it[role].as_array().unwrap()).collect(),
            };
            for (route, media_type) in routes {
                let what = format!("GET {route} of {role}");
                if media_type == "application/json" {
                    self.has_soon(&what, || fields_in(get(members[0], route)?.as_bytes()));
                } else {
                    eventually(&what, || get(members[0], route));
                }
            }
            self.has_soon(&format!("metrics of {role}"), || {
                let texts = members.iter().map(|member| get(member, "/metrics"));
                Ok(metric_names(&texts.collect::<Result<String, _>>()?))
            });
        }
    }
}

fn get(member: &Json, route: &str) -> Result<String, String> {
    let (status, body) = http_get(member["http"].as_str().expect("an address"), route)?;
    if status == 200 { Ok(body) } else { Err(format!("{status} {body}")) }
}

/// Paths such as `.clusters[].name`.
pub fn fields(value: &Json) -> Names {
    fn collect(value: &Json, path: &str, depth: usize, found: &mut Names) {
        for item in value.as_array().into_iter().flatten() {
            collect(item, &format!("{path}[]"), depth, found);
        }
        for (name, inner) in value.as_object().filter(|_| depth > 0).into_iter().flatten() {
            let path = format!("{path}.{name}");
            collect(inner, &path, depth - 1, found);
            found.insert(path);
        }
    }
    let mut found = Names::new();
    collect(value, "", JSON_DEPTH, &mut found);
    found
}

fn fields_in(text: &[u8]) -> Result<Names, String> {
    serde_json::from_slice(text).map(|value| fields(&value)).map_err(|error| error.to_string())
}

/// `NAME TYPE` of each metric, and `NAME{LABEL}` of each label.
fn metric_names(text: &str) -> Names {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned);
    let labels = text.lines().filter_map(|line| line.split_once('{')).flat_map(|(name, rest)| {
        let labels = rest.split(',').filter_map(|pair| pair.split_once('='));
        labels.map(move |(label, _)| format!("{name}{{{label}}}"))
    });
    types.chain(labels).collect()
}
