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
    /// `"async"`, `"stretched"` or `"mixed"`. It must agree with the listed clusters, and `"mixed"`
    /// needs such a list. Default: derived.
    pub mode: Option<Spanned<String>>,
    /// List of region names. Default: none.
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
    #[serde(default, rename = "namespace")]
    pub namespaces: Vec<Spanned<RawNamespace>>,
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
    /// Recovery point objective: the longest span of acknowledged writes that may be lost with a
    /// datacenter. The dashboard compares the lag with it, unless it [selects an automatic
    /// home](../operate/automatic-failover.md#require-an-rpo-of-0), as 0 does with two clusters and
    /// a witness. A `write_latency` below that of a waiting write is then refused, and so is a
    /// region in `survive` that has half of the voters or more. Two stretched clusters that meet
    /// the objective by themselves get no home. Default: not checked.
    #[serde(default, deserialize_with = "typed::text")]
    pub rpo: Option<Spanned<String>>,
    /// Longest acceptable write latency while nothing has failed. Default: not checked.
    #[serde(default, deserialize_with = "typed::text")]
    pub write_latency: Option<Spanned<String>>,
    /// List of failures after which all data must still be served: names of datacenters or regions,
    /// or `"datacenter"`, `"region"` or `"link"` for any one of that kind. Default: not checked.
    #[serde(default, deserialize_with = "typed::list")]
    pub survive: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawDatacenter {
    /// Name of a failure domain. A file has 1 to 64. The name cannot be that of a region, nor
    /// `datacenter`, `region` or `link`. Required.
    pub name: Option<Spanned<String>>,
    /// Region of the datacenter, from `regions`. Default: none.
    pub region: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawRtt {
    /// Two datacenter names. Every pair needs exactly one `[[rtt]]`. Required.
    #[serde(default, deserialize_with = "typed::list")]
    pub between: Vec<Spanned<String>>,
    /// Round-trip time of that pair, as `ping` shows it; at most 10 s. Required.
    #[serde(default, deserialize_with = "typed::text")]
    pub rtt: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawCluster {
    /// Cluster id, 1 to 255. Never change or reuse one: it is part of every timestamp and
    /// certificate. Required.
    #[serde(default, deserialize_with = "typed::integer")]
    pub id: Option<Spanned<i64>>,
    /// Cluster name. Required.
    pub name: Option<Spanned<String>>,
    /// List of 1 to 12 datacenters. More than one makes the cluster stretched. If clusters are
    /// listed, every datacenter must have a cluster or a witness. Required.
    #[serde(default, deserialize_with = "typed::list")]
    pub datacenters: Vec<Spanned<String>>,
    /// List of the RPC addresses at which other clusters reach its PDs. Default: those of its
    /// hosts; else required.
    #[serde(default, deserialize_with = "typed::list")]
    pub pd: Vec<Spanned<String>>,
    /// List of the UDP addresses at which other clusters reach its syncers. Default: those of its
    /// hosts; else required with several clusters.
    #[serde(default, deserialize_with = "typed::list")]
    pub syncers: Vec<Spanned<String>>,
    /// Replicas per group that the check assumes: 1, 3 or 5. Rendering makes it
    /// `bootstrap.replicas`. Default: 3.
    #[serde(default, deserialize_with = "typed::integer")]
    pub replicas: Option<Spanned<i64>>,
    /// Settings of this cluster's processes.
    ///
    /// * `node`: Overrides `settings.node` for one cluster, key by key. Default: none.
    /// * `pd`: Overrides `settings.pd`. Several PDs need `store.etcd` here. Default: none.
    /// * `syncer`: Overrides `settings.syncer`. Default: none.
    #[serde(default)]
    pub settings: RawSettings,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawWitness {
    /// Id of a [witness](../operate/automatic-failover.md#the-witness), 1 to 255, which no cluster
    /// has ever had. Witnesses need at least two clusters. There may be up to 4, and no more than
    /// clusters. Required.
    #[serde(default, deserialize_with = "typed::integer")]
    pub id: Option<Spanned<i64>>,
    /// Its name, which no cluster has. Required.
    pub name: Option<Spanned<String>>,
    /// Its datacenter, which has no cluster and no other witness. Required.
    pub datacenter: Option<Spanned<String>>,
    /// The address at which the nodes and PDs of all clusters reach it. Default: that of its host;
    /// else required.
    pub rpc: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawNamespace {
    /// Name of a [declared namespace](../operate/playbooks.md#namespaces). Database 0 is `default`.
    /// Required.
    #[serde(default, deserialize_with = "typed::name")]
    pub name: Option<Spanned<String>>,
    /// 1 to 1024. Default: 8, or 1 if colocated.
    #[serde(default, deserialize_with = "typed::integer")]
    pub partitions: Option<Spanned<i64>>,
    /// Whether the clusters replicate it. Default: true with several clusters.
    #[serde(default, deserialize_with = "typed::text")]
    pub synced: Option<Spanned<String>>,
    /// Whether any keys may be used together. Default: false.
    #[serde(default, deserialize_with = "typed::text")]
    pub colocated: Option<Spanned<String>>,
    /// `"local"` or `"mesh"`. Default: `"local"`.
    #[serde(default, deserialize_with = "typed::text")]
    pub publish: Option<Spanned<String>>,
    /// Size limit in each cluster, such as `"50GiB"`. Default: `"none"`.
    #[serde(default, deserialize_with = "typed::text")]
    pub max_size: Option<Spanned<String>>,
    /// Name of the cluster that is its first home. Default: none.
    #[serde(default, deserialize_with = "typed::name")]
    pub home: Option<Spanned<String>>,
    /// `"automatic"` or `"manual"`. Needs `home`. Default: `"manual"`.
    #[serde(default, deserialize_with = "typed::text")]
    pub failover: Option<Spanned<String>>,
    /// As `namespace home --max-loss`. Default: `"60s"`.
    #[serde(default, deserialize_with = "typed::text")]
    pub max_loss: Option<Spanned<String>>,
    /// As `--wait-regions`. Default: 0.
    #[serde(default, deserialize_with = "typed::integer")]
    pub wait_regions: Option<Spanned<i64>>,
    /// As `--strict`. Default: false.
    #[serde(default, deserialize_with = "typed::text")]
    pub strict: Option<Spanned<String>>,
    /// As `--alone-after`. Default: none.
    #[serde(default, deserialize_with = "typed::text")]
    pub alone_after: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawLink {
    /// Name of the sending cluster. With no `[[link]]`, all clusters are linked. Otherwise the file
    /// must list every pair in both directions, because links do not relay. Required.
    pub from: Option<Spanned<String>>,
    /// Name of the receiving cluster. A link has no other options; it always uses mutual TLS.
    /// Required.
    pub to: Option<Spanned<String>>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawDeploy {
    /// User on the hosts: root, or one who may use `sudo`. Default: as in SSH's configuration.
    pub ssh_user: Option<Spanned<String>>,
    /// SSH port of the hosts. Default: as in SSH's configuration.
    #[serde(default, deserialize_with = "typed::integer")]
    pub ssh_port: Option<Spanned<i64>>,
    /// Parent of the data directories `node`, `pd`, `syncer` and `witness`. An absolute path of
    /// `a-z A-Z 0-9 . _ -`, outside `/home`, `/root` and `/tmp`, which the units hide.
    /// Default: `/var/lib/flotilla`.
    pub dir: Option<Spanned<String>>,
    /// File on the control machine with the [password](../operate/security.md#the-password) of the
    /// user `default`. Default: none.
    pub password_file: Option<Spanned<String>>,
    /// Validity of new process certificates, 1 to 3,650 days. Default: 365.
    #[serde(default, deserialize_with = "typed::integer")]
    pub certificate_days: Option<Spanned<i64>>,
    /// List of files on the control machine, up to 1 MiB each, that every host gets in
    /// `/etc/flotilla/`. Settings can name them there, as for `client_tls` or an etcd password.
    /// Default: none.
    #[serde(default, deserialize_with = "typed::list")]
    pub files: Vec<Spanned<String>>,
    /// Port numbers from 1024. `<port>` is one of `resp`, `cluster_resp`, `replica` (0 for none),
    /// `sentinel`, `sentinel_replica` and `forwarding` (0 for none, the default), `node_rpc`,
    /// `node_http`, `pd_rpc`, `pd_http`, `syncer_rpc`, `link`, `syncer_http`, `witness_rpc` and
    /// `witness_http`. Default: [these](../operate/deployment.md#prepare-the-machines).
    #[serde(default, deserialize_with = "typed::integers")]
    pub ports: BTreeMap<String, Spanned<i64>>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawSettings {
    /// Table with keys of `node.toml` for all nodes. Names, addresses, `dir`, `tls` and
    /// `requirepass` follow from the other keys and are refused. Default: none.
    #[serde(default)]
    pub node: toml::Table,
    /// The same for `pd.toml`. Default: none.
    #[serde(default)]
    pub pd: toml::Table,
    /// The same for `syncer.toml`. Default: none.
    #[serde(default)]
    pub syncer: toml::Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawHost {
    /// Name of the machine and of its processes. Not `all`, `ungrouped`, `localhost`, `flotilla` or
    /// `cluster_*`. Required.
    pub name: Option<Spanned<String>>,
    /// IP address or DNS name at which clients and its own cluster reach it. Required.
    pub address: Option<Spanned<String>>,
    /// Its datacenter. Each datacenter of a cluster needs a node. Required.
    pub datacenter: Option<Spanned<String>>,
    /// Its cluster, if the datacenter has several. Default: that of the datacenter.
    pub cluster: Option<Spanned<String>>,
    /// List of `node`, `pd` and `syncer`. Empty for a machine that is [being
    /// removed](../operate/playbooks.md#remove-a-node). The one host in the datacenter of a witness
    /// has only the role `witness`, and no `cluster`, `settings` or `files`. Default: `["node"]`.
    #[serde(default, deserialize_with = "roles")]
    pub roles: Option<Vec<Spanned<String>>>,
    /// IP address that its processes bind. Default: the address, or `0.0.0.0` for a DNS name.
    pub listen: Option<Spanned<String>>,
    /// Where other clusters and the command line reach it. Default: the address.
    pub public_address: Option<Spanned<String>>,
    /// Address or alias for SSH. Default: the public address.
    pub ssh_host: Option<Spanned<String>>,
    /// User on this host. Default: `deploy.ssh_user`.
    pub ssh_user: Option<Spanned<String>>,
    /// SSH port of this host. Default: `deploy.ssh_port`.
    #[serde(default, deserialize_with = "typed::integer")]
    pub ssh_port: Option<Spanned<i64>>,
    /// Parent of its data directories. Default: `deploy.dir`.
    pub dir: Option<Spanned<String>>,
    /// Further files for this host. Each replaces one of the same name in `deploy.files`.
    /// Default: none.
    #[serde(default, deserialize_with = "typed::list")]
    pub files: Vec<Spanned<String>>,
    /// The number of each `<port>` on this host. Default: as in `deploy.ports`.
    #[serde(default, deserialize_with = "typed::integers")]
    pub ports: BTreeMap<String, Spanned<i64>>,
    /// Settings of this host's processes.
    ///
    /// * `node`: Overrides the node settings of the file and the cluster. Default: none.
    /// * `pd`: The same for its PD. Default: none.
    /// * `syncer`: The same for its syncer. Default: none.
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
