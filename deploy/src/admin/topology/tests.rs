use super::render::{RenderArgs, Report, render};
use crate::admin::state::StateFile;
use crate::serve::witness::WitnessConfig;
use flotilla_net::tls::Tls;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_node::config::{Settings, password_from_file};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::{Site, Topology};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const TWO_REGIONS: &str = include_str!("../../../examples/two-regions.toml");
const STRETCHED: &str = include_str!("../../../examples/stretched.toml");

/// A directory with `topology.toml`, which is rendered into `site`.
struct Folder(tempfile::TempDir);

impl Folder {
    fn with(topology: &str) -> Folder {
        let folder = Folder(tempfile::tempdir().unwrap());
        folder.write("topology.toml", topology);
        folder
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("site").join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.read(name)).unwrap()
    }

    fn try_render(&self, flags: &str) -> Result<Report, String> {
        let dir = self.0.path().display();
        let words = format!("{dir}/topology.toml --out {dir}/site {flags}");
        let args: RenderArgs = crate::parsed(words.trim_end()).unwrap();
        let lines = |all: Vec<_>| all.iter().map(|it| format!("{it}\n")).collect::<String>();
        render(&args).map_err(|error| format!("{error:#}"))?.map_err(lines)
    }

    fn render(&self, flags: &str) -> Report {
        self.try_render(flags).unwrap()
    }

    /// The content of every rendered file.
    fn all(&self) -> BTreeMap<PathBuf, String> {
        fn walk(dir: &Path) -> Vec<PathBuf> {
            let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
            paths.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
        }
        let read = |path: PathBuf| (path.clone(), fs::read_to_string(path).unwrap());
        walk(&self.path("")).into_iter().map(read).collect()
    }

    /// The CA bundle and the certificate of one node.
    fn credentials(&self) -> (String, String) {
        (self.read("hosts/paris-1/ca.pem"), self.read("hosts/paris-1/node.pem"))
    }
}

fn trusts((bundle, _): &(String, String), (_, pem): &(String, String)) -> bool {
    Tls::from_pem(bundle, pem, pem).is_ok()
}

#[test]
fn two_regions_get_files_that_their_servers_and_tools_accept() {
    let folder = Folder::with(TWO_REGIONS);
    assert!(folder.render("").changed);
    let node = Settings::load(&folder.path("hosts/virginia-3/node.toml")).unwrap().config;
    assert_eq!((node.cluster, node.replica_port), (ClusterId(2), Some(6381)));
    assert_eq!(node.pd, ["10.0.2.11:7400"]);
    assert_eq!(node.advertised().resp, "10.0.2.13:6379");
    let file = folder.path("hosts/paris-1/pd.toml");
    let settings = flotilla_pd::Settings::load(&file).unwrap();
    let pd = &settings.config;
    let warns = |settings| crate::serve::report::pd(settings).text().contains("DNS rebinding");
    let unset = flotilla_pd::Settings::from(pd.clone());
    assert_eq!([warns(&settings), warns(&unset)], [false, true]);
    assert_eq!((pd.bootstrap.nodes, pd.bootstrap.colocated, pd.bootstrap.databases), (3, true, 16));
    let topology = Topology::parse(&folder.read("hosts/paris-1/topology.toml")).unwrap();
    assert_eq!(topology.peers_of(ClusterId(1))[0].syncers, ["10.0.2.12:7601"]);

    let state = StateFile::load(&folder.path("clusters.json")).unwrap();
    let pem = fs::read_to_string(&state.clusters[1].client.as_ref().unwrap().key).unwrap();
    let tls = Tls::from_pem(&folder.credentials().0, &pem, &pem).unwrap();
    assert_eq!(tls.identity().to_string(), "flotilla://2/client/operator");
    let targets = folder.json("prometheus-targets.json");
    assert_eq!(targets.as_array().unwrap().len(), 10);
    assert_eq!(targets[0]["targets"], json!(["10.0.1.11:7401"]));
    assert_eq!(targets[0]["labels"]["cluster"], "paris");

    let ca_key = folder.read("authority/ca.key");
    let keys: Vec<_> = folder.all().into_iter().filter(|it| it.1.contains("PRIVATE KEY")).collect();
    assert_eq!(keys.len(), 10 + 2 + 1);
    for (path, text) in keys {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
        assert_eq!(text.contains(&ca_key), path.ends_with("authority/ca.key"), "{path:?}");
    }
}

#[test]
fn nodes_have_sentinel_and_forwarding_ports_only_if_the_file_names_them() {
    let node = |topology: &str| {
        let folder = Folder::with(topology);
        folder.render("");
        folder.read("hosts/paris-1/node.toml")
    };
    for example in [TWO_REGIONS, STRETCHED] {
        assert!(node(example).contains("\nsentinel_port = 26379\n"));
        assert!(node(example).contains("\nsentinel_replica_port = 26380\n"));
    }
    assert!(node(TWO_REGIONS).contains("\nforwarding_port = 6390\n"));
    for line in ["", "ports.forwarding = 0"] {
        let text = node(&TWO_REGIONS.replace("ports.forwarding = 6390", line));
        assert!(!text.contains("forwarding"), "{line}: {text}");
    }
    for line in ["", "ports.sentinel = 0", "ports.replica = 0", "ports.resp = 26379"] {
        let text = node(
            &TWO_REGIONS
                .replace("ports.sentinel = 26379", line)
                .replace("ports.sentinel_replica = 26380", ""),
        );
        assert!(!text.contains("sentinel") && !text.contains("follows_home"), "{line}: {text}");
    }
    let text = node(&TWO_REGIONS.replace("# cluster_follows_home", "cluster_follows_home"));
    assert!(text.contains("\ncluster_follows_home = true\n"), "{text}");
}

#[test]
fn a_witness_gets_its_files_and_only_the_topology_changes_on_other_hosts() {
    let folder = Folder::with(TWO_REGIONS);
    folder.render("");
    let site = include_str!("../../../examples/witness-site.toml");
    folder.write("topology.toml", &format!("{TWO_REGIONS}{site}dir = \"/srv/flotilla\""));
    let written = folder.render("").written;
    let of_hosts: Vec<&str> = written.iter().filter_map(|it| it.strip_prefix("hosts/")).collect();
    let own = ["ca.pem", "witness.conf", "witness.pem", "witness.toml"]
        .map(|it| format!("london-1/{it}"));
    assert_eq!(of_hosts[..4], own);
    assert_eq!(of_hosts[4..], ["paris-1/topology.toml", "virginia-1/topology.toml"]);

    let config = WitnessConfig::load(&folder.path("hosts/london-1/witness.toml")).unwrap();
    let pem = folder.read("hosts/london-1/witness.pem");
    let tls = Tls::from_pem(&folder.credentials().0, &pem, &pem).unwrap();
    assert_eq!(*tls.identity(), config.identity());
    let topology = folder.read("hosts/paris-1/topology.toml");
    assert_eq!(Site::parse(&topology).unwrap().witnesses[0].rpc, config.listen.rpc);
    assert_eq!(folder.json("prometheus-targets.json")[10]["targets"], json!(["10.0.9.11:7701"]));
    let host = &folder.json("inventory.json")["all"]["children"]["flotilla"]["hosts"]["london-1"];
    assert_eq!(host["flotilla_processes"]["witness"]["rpc"], 7700);
}

#[test]
fn an_rpo_of_zero_puts_the_home_into_the_inventory() {
    let text = TWO_REGIONS.to_owned() + include_str!("../../../examples/witness-site.toml");
    let folder = Folder::with(&text);
    folder.render("");
    assert!(folder.json("inventory.json")["all"]["vars"]["flotilla_home"].is_null());
    folder.write("topology.toml", &(text + include_str!("../../../examples/zero-rpo.toml")));
    folder.render("");
    assert_eq!(folder.json("inventory.json")["all"]["vars"]["flotilla_home"], "paris");
    assert!(Site::parse(&folder.read("hosts/virginia-1/topology.toml")).unwrap().home.is_some());
}

#[test]
fn a_stretched_cluster_gets_its_round_trip_time_and_all_its_pds() {
    let folder = Folder::with(STRETCHED);
    folder.render("");
    let node = Settings::load(&folder.path("hosts/amsterdam-1/node.toml")).unwrap().config;
    assert_eq!((node.raft.rtt_ms, node.threads, node.limits.connections_max), (9.0, Some(2), 5000));
    assert_eq!(node.pd, ["10.0.1.11:7400", "10.0.2.11:7400"]);
    assert_eq!([node.advertised().resp, node.listen.resp], ["10.0.3.11:6390", "0.0.0.0:6390"]);
    let file = folder.path("hosts/frankfurt-1/pd.toml");
    let settings = flotilla_pd::Settings::load(&file).unwrap();
    let pd = &settings.config;
    assert!(settings.checks_hosts());
    assert_eq!((pd.bootstrap.colocated, pd.bootstrap.partitions), (false, 8));
    assert!(folder.read("hosts/paris-1/pd.conf").contains("ReadWritePaths=/srv/flotilla/pd\n"));
    assert!(!folder.path("hosts/amsterdam-1/node.conf").exists());
}

#[test]
fn a_rendered_dashboard_on_loopback_checks_host_names() {
    let hosts = |setting: &str, listen: &str| {
        let address = "address = \"10.0.1.11\"";
        let text = TWO_REGIONS.replace("http_hosts = [\"localhost\"]", setting);
        let folder =
            Folder::with(&text.replace(address, &format!("{address}\nlisten = '{listen}'")));
        folder.render("");
        let file = folder.path("hosts/paris-1/pd.toml");
        flotilla_pd::Settings::load(&file).unwrap().options.http_hosts
    };
    assert_eq!(hosts("", "127.0.0.1"), ["localhost"]);
    assert_eq!(hosts("http_hosts = ['pd.example']", "127.0.0.1"), ["pd.example"]);
    assert!(hosts("", "0.0.0.0").is_empty());
}

#[test]
fn a_second_run_and_a_dry_run_change_nothing() {
    let folder = Folder::with(TWO_REGIONS);
    let planned = folder.render("--dry-run");
    assert!(planned.changed && !folder.path("").exists());
    assert_eq!(folder.render("").written, planned.written);
    let before = folder.all();
    assert!(!folder.render("").changed);
    assert!(folder.render("--dry-run --renew").changed);
    assert!(folder.render("--dry-run --replace-ca add").changed);
    assert_eq!(folder.all(), before);
}

#[test]
fn only_the_files_that_an_edit_concerns_are_changed() {
    let folder = Folder::with(TWO_REGIONS);
    folder.render("");
    folder.write("site/notes.txt", "mine");
    let host = "[[host]]\nname = \"no\"\naddress = \"10.0.1.14\"\ndatacenter = \"paris\"\n";
    folder.write("topology.toml", &format!("{TWO_REGIONS}{host}"));
    let written = folder.render("").written;
    let added = ["hosts/no/ca.pem", "hosts/no/node.pem", "hosts/no/node.toml"];
    let lists = ["inventory.json", "prometheus-targets.json", "rendered.json"];
    assert_eq!(written, [&added[..], &["hosts/paris-1/pd.toml"], &lists].concat());
    folder.write("topology.toml", TWO_REGIONS);
    assert_eq!(folder.render("").removed, added);
    assert!(!folder.path("hosts/no").exists() && folder.path("notes.txt").exists());
}

#[test]
fn a_certificate_is_issued_again_if_it_is_unusable_or_on_request() {
    let folder = Folder::with(TWO_REGIONS);
    folder.render("");
    let name = "hosts/paris-3/node.pem";
    let other_ca = Authority::create("other", 1).unwrap();
    let foreign =
        other_ca.issue(&Request::of("flotilla://1/node/paris-3".parse().unwrap())).unwrap();
    let of_another_host = folder.read("hosts/paris-2/node.pem");
    for unusable in [String::new(), of_another_host, foreign.cert_pem + &foreign.key_pem] {
        fs::write(folder.path(name), &unusable).unwrap();
        assert_eq!(folder.render("").written, [name]);
        assert_ne!(folder.read(name), unusable);
    }
    let before = folder.credentials();
    fs::set_permissions(folder.path(name), fs::Permissions::from_mode(0o644)).unwrap();
    assert_eq!(folder.render("").written, [name]);
    assert_eq!(folder.render("--renew").written.len(), 12);
    let after = folder.credentials();
    assert!(before.0 == after.0 && before.1 != after.1);
    let changed = ["a", "a", "b"].map(|label| folder.render(&format!("--renew --once {label}")));
    assert_eq!(changed.map(|report| report.changed), [true, false, true]);
}

#[test]
fn processes_one_step_apart_trust_each_other_while_the_ca_is_replaced() {
    let folder = Folder::with(TWO_REGIONS);
    folder.render("");
    let first = folder.credentials();
    for step in ["add", "switch", "drop"] {
        let (before, flags) = (folder.credentials(), format!("--replace-ca {step} --once a"));
        assert!(folder.render(&flags).changed && !folder.render(&flags).changed, "{step}");
        assert!(!folder.render("").changed, "{step}");
        let after = folder.credentials();
        assert!(
            trusts(&before, &after) && trusts(&after, &before) && before.1 != after.1,
            "{step}"
        );
    }
    assert!(!trusts(&folder.credentials(), &first));
    assert!(!folder.render("--replace-ca add --once a").changed);

    folder.render("--replace-ca add");
    assert!(folder.try_render("--replace-ca drop").unwrap_err().contains("switch first"));
    let before = folder.credentials();
    fs::rename(folder.path("authority"), folder.path("authority.previous")).unwrap();
    assert!(folder.render("").changed, "an interrupted switch is completed");
    assert!(trusts(&before, &folder.credentials()) && !folder.path("authority.next").exists());
}

#[test]
fn passwords_and_settings_stay_text() {
    let secret = "{{ 7 * 7 }} $(id) %n \"a\" 'b' \\ # [x] = é";
    let settings = format!(
        "[settings.node.client_tls]\ncert = {0}\nkey = {0}\n",
        toml::Value::String(format!("/{secret}\n[listen]"))
    );
    let text = TWO_REGIONS.replace("# password_file", "files = [\"extra.key\"]\npassword_file");
    let folder = Folder::with(&(text + &settings));
    let missing = folder.try_render("").unwrap_err();
    assert!(missing.contains("password.txt") && missing.lines().count() == 2, "{missing}");
    folder.write("password.txt", secret);
    folder.write("extra.key", "extra");
    folder.render("");
    assert_eq!(password_from_file(&folder.path("hosts/paris-1/password")).unwrap(), secret);
    assert_eq!(folder.read("hosts/virginia-2/extra.key"), "extra");
    let node = Settings::load(&folder.path("hosts/paris-1/node.toml")).unwrap().config;
    assert_eq!(node.requirepass_file.unwrap(), Path::new("/etc/flotilla/password"));
    assert_eq!(node.client_tls.unwrap().cert, Path::new(&format!("/{secret}\n[listen]")));
    assert!(!folder.read("inventory.json").contains("{{"));
}

#[test]
fn settings_that_a_server_would_refuse_are_refused_before_anything_is_written() {
    let two_pds = TWO_REGIONS.replacen("[\"node\"]", "[\"node\", \"pd\"]", 1);
    let partitioned = "id = 2\nsettings.pd.bootstrap.partitions = 4";
    for (text, cause) in [
        (format!("{TWO_REGIONS}settings.node.memroy = 1"), "unknown field `memroy`"),
        (format!("{TWO_REGIONS}settings.node.memory = 1"), "virginia-3: memory must be at least"),
        (format!("{TWO_REGIONS}[settings.syncer]\nmemory = 1"), "syncer.toml of host paris-2"),
        (two_pds, "paris-1 and paris-3 do not share one etcd"),
        (TWO_REGIONS.replace("id = 2", partitioned), "would create different databases"),
    ] {
        let folder = Folder::with(&text);
        let problems = folder.try_render("").unwrap_err();
        assert!(problems.contains(cause), "{problems}");
        assert!(!folder.path("").exists());
    }
}

#[test]
fn a_directory_that_was_not_left_by_rendering_is_refused() {
    let folder = Folder::with(
        "[[datacenter]]\nname = 'a'\n[[cluster]]\nid = 1\nname = 'a'\n\
        datacenters = ['a']\nreplicas = 1\n[[host]]\nname = 'h'\naddress = 'h'\n\
        datacenter = 'a'\nroles = ['node', 'pd']",
    );
    fs::create_dir(folder.path("")).unwrap();
    folder.write("site/clusters.json", "mine");
    assert!(folder.try_render("").unwrap_err().contains("was not written by"));
    assert_eq!(folder.all().len(), 1);
    fs::remove_file(folder.path("clusters.json")).unwrap();

    folder.render("--renew --once first");
    let manifest = folder.read("rendered.json");
    let golden = r#"{"version":1,"source":"../topology.toml","renewal":"first","files":[
        "client/ca.pem","client/cluster-1.pem","clusters.json","hosts/h/ca.pem","hosts/h/node.pem",
        "hosts/h/node.toml","hosts/h/pd.pem","hosts/h/pd.toml","hosts/h/topology.toml",
        "inventory.json","prometheus-targets.json"]}"#;
    assert_eq!(manifest.replace([' ', '\n'], ""), golden.replace([' ', '\n'], ""));
    for (from, to, cause) in [
        ("\"version\": 1", "\"version\": 2", "version 2"),
        ("clusters.json", "../topology.toml", "outside the directory"),
    ] {
        folder.write("site/rendered.json", &manifest.replace(from, to));
        assert!(folder.try_render("").unwrap_err().contains(cause), "{cause}");
    }
    folder.write("site/rendered.json", &manifest);
    fs::remove_dir_all(folder.path("authority")).unwrap();
    assert!(folder.try_render("").unwrap_err().contains("put it back"));
}

#[test]
fn partitions_that_pd_will_not_create_are_named_with_their_setting() {
    let warnings = |more: &str| {
        let text =
            format!("{TWO_REGIONS}\n[[namespace]]\nname = 'default'\npartitions = 2\n{more}");
        super::configs::unmet_partitions(&super::Deployment::parse(&text).unwrap()).concat()
    };
    assert!(warnings("").contains("with 1 partition, and not the declared 2: set `bootstrap.part"));
    assert_eq!(warnings("[settings.pd.bootstrap]\npartitions = 2"), "");
}

#[test]
fn more_partitions_than_a_cluster_holds_get_a_warning_with_their_sum() {
    let warning = |count: usize| {
        let tables =
            (0..count).map(|it| format!("[[namespace]]\nname = 'n{it}'\npartitions = 1024\n"));
        let text = TWO_REGIONS.to_owned() + &String::from_iter(tables);
        super::excess_groups(&flotilla_topology::plan::Deployment::parse(&text).unwrap())
    };
    assert_eq!(warning(1), None);
    assert!(warning(5).unwrap().contains("5120 partitions"));
}

#[test]
fn more_members_than_a_cluster_can_have_get_a_warning() {
    let warnings = |count: usize| {
        let host = |it| {
            format!(
                "[[host]]\nname = 'h{it}'\naddress = 'h{it}.example'\ndatacenter = 'paris'\n\
                 roles = ['node', 'syncer']\n"
            )
        };
        let text = TWO_REGIONS.to_owned() + &String::from_iter((0..count).map(host));
        super::excess_members(&flotilla_topology::plan::Deployment::parse(&text).unwrap())
    };
    assert_eq!([50, 100, 300].map(|count| warnings(count).len()), [0, 1, 2]);
    assert!(warnings(300)[0].starts_with("cluster 1 has 303 nodes, but can have at most 256"));
}
