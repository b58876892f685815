//! The file as parsed from TOML, with the line of every value, before validation.
//!
//! Every field is optional, and numbers and names are not checked, so that `validate` can report
//! all their problems at once. Only invalid TOML, an unknown key or a value of the wrong type fails
//! here, at the first such error.

use super::problem::Problem;
use super::typed;
use serde::Deserialize;
use std::collections::BTreeMap;
use toml::Spanned;

/// A value and the line where it stands.
#[derive(Debug, Clone)]
pub(crate) struct At<T> {
    pub line: usize,
    pub value: T,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawFile {
    pub mode: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub regions: Vec<Spanned<String>>,
    #[serde(default)]
    pub wants: RawWants,
    #[serde(default, rename = "datacenter")]
    pub datacenters: Vec<Spanned<RawDatacenter>>,
    #[serde(default, rename = "rtt")]
    pub rtts: Vec<Spanned<RawRtt>>,
    #[serde(default, rename = "cluster")]
    pub clusters: Vec<Spanned<RawCluster>>,
    #[serde(default, rename = "witness")]
    pub witnesses: Vec<Spanned<RawWitness>>,
    #[serde(default, rename = "link")]
    pub links: Vec<Spanned<RawLink>>,
    #[serde(default)]
    pub deploy: RawDeploy,
    #[serde(default)]
    pub settings: RawSettings,
    #[serde(default, rename = "host")]
    pub hosts: Vec<Spanned<RawHost>>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawWants {
    #[serde(default, deserialize_with = "typed::text")]
    pub rpo: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::text")]
    pub write_latency: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub survive: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawDatacenter {
    pub name: Option<Spanned<String>>,
    pub region: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawRtt {
    #[serde(default, deserialize_with = "typed::list")]
    pub between: Vec<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::text")]
    pub rtt: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawCluster {
    #[serde(default, deserialize_with = "typed::integer")]
    pub id: Option<Spanned<i64>>,
    pub name: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub datacenters: Vec<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub pd: Vec<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub syncers: Vec<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::integer")]
    pub replicas: Option<Spanned<i64>>,
    #[serde(default)]
    pub settings: RawSettings,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawWitness {
    #[serde(default, deserialize_with = "typed::integer")]
    pub id: Option<Spanned<i64>>,
    pub name: Option<Spanned<String>>,
    pub datacenter: Option<Spanned<String>>,
    pub rpc: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawLink {
    pub from: Option<Spanned<String>>,
    pub to: Option<Spanned<String>>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawDeploy {
    pub ssh_user: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::integer")]
    pub ssh_port: Option<Spanned<i64>>,
    pub dir: Option<Spanned<String>>,
    pub password_file: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::integer")]
    pub certificate_days: Option<Spanned<i64>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub files: Vec<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::integers")]
    pub ports: BTreeMap<String, Spanned<i64>>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawSettings {
    #[serde(default)]
    pub node: toml::Table,
    #[serde(default)]
    pub pd: toml::Table,
    #[serde(default)]
    pub syncer: toml::Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawHost {
    pub name: Option<Spanned<String>>,
    pub address: Option<Spanned<String>>,
    pub datacenter: Option<Spanned<String>>,
    pub cluster: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "roles")]
    pub roles: Option<Vec<Spanned<String>>>,
    pub listen: Option<Spanned<String>>,
    pub public_address: Option<Spanned<String>>,
    pub ssh_host: Option<Spanned<String>>,
    pub ssh_user: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::integer")]
    pub ssh_port: Option<Spanned<i64>>,
    pub dir: Option<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::list")]
    pub files: Vec<Spanned<String>>,
    #[serde(default, deserialize_with = "typed::integers")]
    pub ports: BTreeMap<String, Spanned<i64>>,
    #[serde(default)]
    pub settings: RawSettings,
}

/// An empty list of roles is not the same as none.
fn roles<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<Vec<Spanned<String>>>, D::Error> {
    let mut roles = typed::list(from)?;
    roles.iter_mut().for_each(|role| role.get_mut().make_ascii_lowercase());
    Ok(Some(roles))
}

/// Turns byte positions into lines.
pub(crate) struct Lines {
    starts: Vec<usize>,
}

impl Lines {
    pub fn of(text: &str) -> Lines {
        let after = text.bytes().enumerate().filter(|(_, b)| *b == b'\n').map(|(i, _)| i + 1);
        Lines { starts: std::iter::once(0).chain(after).collect() }
    }

    /// The line, from 1, that holds byte `position`.
    pub fn at(&self, position: usize) -> usize {
        self.starts.partition_point(|start| *start <= position)
    }

    /// A spanned value with its line.
    pub fn locate<'a, T>(&self, spanned: &'a Spanned<T>) -> At<&'a T> {
        At { line: self.at(spanned.span().start), value: spanned.get_ref() }
    }
}

/// Reads the TOML.
pub(crate) fn read(text: &str, lines: &Lines) -> Result<RawFile, Problem> {
    toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(1, |span| lines.at(span.start));
        // The parser's text can run over several lines; a problem is one.
        let mut message = error.message().split('\n').collect::<Vec<_>>().join(" ");
        if text.parse::<toml::Table>().is_err() {
            message += crate::lenient::syntax_hint(text.lines().nth(line - 1).unwrap_or_default());
        }
        let remedy = if message.starts_with("unknown field") {
            "correct its spelling or delete it"
        } else {
            "see deploy/examples/topology.toml"
        };
        Problem { line, message, remedy: remedy.to_owned() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_no_break_space_is_named() {
        let text = "[[datacenter]]\nname\u{a0}= \"east\"\n";
        let Err(problem) = read(text, &Lines::of(text)) else { panic!("it was accepted") };
        assert_eq!(problem.line, 2);
        assert!(problem.message.ends_with("the line has a no-break space"), "{problem:?}");
    }

    #[test]
    fn positions_become_lines() {
        let lines = Lines::of("a\nbc\n\nd");
        let found: Vec<usize> = (0..8).map(|i| lines.at(i)).collect();
        assert_eq!(found, [1, 1, 2, 2, 2, 3, 4, 4]);
    }

    #[test]
    fn tables_know_the_line_of_their_header() {
        let text = "\n[[cluster]]\nid = 1\n\n[[cluster]]\n# nothing\n[[link]]\nfrom = \"a\"\n";
        let lines = Lines::of(text);
        let file = read(text, &lines).unwrap_or_else(|p| panic!("{p}"));
        let found: Vec<usize> = file.clusters.iter().map(|c| lines.locate(c).line).collect();
        assert_eq!(found, [2, 5]);
        assert_eq!(lines.locate(file.links[0].get_ref().from.as_ref().unwrap()).line, 8);
    }
}
