use super::*;
use crate::plan::Deployment;
use proptest::prelude::*;

const TWO_REGIONS: &str = include_str!("../../../../deploy/examples/two-regions.toml");
const STRETCHED: &str = include_str!("../../../../deploy/examples/stretched.toml");

fn parsed(text: &str) -> Deployment {
    Deployment::parse(text).unwrap_or_else(|problems| panic!("{problems}"))
}

#[test]
fn cluster_addresses_follow_from_the_hosts() {
    let text = TWO_REGIONS
        .replace("\"10.0.1.12\"", "\"10.0.1.12\"\npublic_address = \"2001:db8::1\"")
        .replace("\"10.0.1.11\"", "\"pd.example.com\"\nports.pd_rpc = 8400")
        .replace("id = 2", "id = 2\nsyncers = [\"nat.example.com:9000\"]");
    let Deployment { topology, hosts, .. } = parsed(&text);
    assert_eq!(topology.clusters[0].pd, ["pd.example.com:8400"]);
    assert_eq!(topology.clusters[0].syncers, ["[2001:db8::1]:7601"]);
    assert_eq!(topology.clusters[1].syncers, ["nat.example.com:9000"]);
    assert_eq!([&hosts.all[0].listen, &hosts.all[1].listen], ["0.0.0.0", "10.0.1.12"]);
    assert_eq!(hosts.all[1].ssh_host, "2001:db8::1");
    assert_eq!(topology.file.check().unwrap().clusters, topology.clusters);
}

#[test]
fn a_host_overrides_its_cluster_and_the_cluster_overrides_the_file() {
    let text = STRETCHED
        .replace(
            "[cluster.settings.pd",
            "[cluster.settings.node]\nthreads = 4\n[cluster.settings.pd",
        )
        .replace("[settings.node]", "[settings.node]\nthreads = 8\nscripts = false")
        + "settings.node.limits.arguments_max = 9\n";
    let hosts = parsed(&text).hosts.all;
    let node = |host: &Host| host.processes.last().unwrap().settings.clone();
    let table = |text: &str| text.parse::<toml::Table>().unwrap();
    let shared = "protected_mode = true\nscripts = false\nlimits.connections_max = 5000\n";
    assert_eq!(node(&hosts[0]), table(&format!("{shared}threads = 4")));
    assert_eq!(node(&hosts[2]), table(&format!("{shared}threads = 2\nlimits.arguments_max = 9")));
    assert_eq!((hosts[0].dir.as_str(), hosts[0].ports.resp), ("/srv/flotilla", 6379));
    assert_eq!((hosts[2].dir.as_str(), hosts[2].ports.resp), (DIR_DEFAULT, 6390));
}

#[test]
fn each_mistake_is_reported_once_with_its_cause() {
    let (name, address) = ("name = \"paris-3\"", "address = \"10.0.1.13\"");
    let added = |line: &str| (address, format!("{address}\n{line}"));
    let cases = [
        ((name, "name = \"{{ 7 * 7 }}\"".to_owned()), "host name \"{{ 7 * 7 }}\" is not allowed"),
        ((name, "name = \"all\"".to_owned()), "reserved in the Ansible inventory"),
        ((name, "name = \"paris-2\"".to_owned()), "host paris-2 is already on line"),
        ((address, "address = \"10.0.1.12\"".to_owned()), "address 10.0.1.12 is already"),
        ((address, "address = \"10.0.2.12\"".to_owned()), "SSH address 10.0.2.12:22 is already"),
        ((address, "address = \"a:22\"".to_owned()), "without a port"),
        ((address, "address = \"0.0.0.0\"".to_owned()), "is not allowed"),
        ((address, String::new()), "host without an address"),
        (added("ssh_host = \"-oPort=1\""), "ssh_host \"-oPort=1\" is not allowed"),
        (added("ssh_user = \"$(id)\""), "ssh_user \"$(id)\" is not allowed"),
        (added("dir = \"/srv/%n\""), "absolute path"),
        (added("dir = \"/srv/../etc\""), "absolute path"),
        (added("dir = \"/\""), "absolute path"),
        (added("dir = \"/tmp/data\""), "outside /home, /root and /tmp"),
        (added("listen = \"eth0\""), "give an IP address"),
        (added("cluster = \"virginia\""), "datacenter paris has no cluster \"virginia\""),
        (added("ports.resp = 7500"), "the ports resp and node_rpc are both 7500"),
        (added("ports.resp = 80"), "from 1024 to 65535"),
        (added("ports.redis = 7000"), "port \"redis\" is unknown"),
        (added("ports.replica = 0"), "only some nodes"),
        (added("ports.sentinel = 0"), "only some nodes of cluster paris have a sentinel port"),
        (added("ports.sentinel = 6379"), "the ports resp and sentinel are both 6379"),
        (added("ports.sentinel = 80"), "from 1024 to 65535"),
        (added("settings.node.sentinel_port = 26379"), "deploy.ports.sentinel"),
        (added("ports.forwarding = 0"), "only some nodes of cluster paris have a forwarding port"),
        (added("ports.forwarding = 6379"), "the ports resp and forwarding are both 6379"),
        (added("settings.node.forwarding_port = 6390"), "deploy.ports.forwarding"),
        (added("files = [\"tls/ca.pem\"]"), "not the name of a generated file"),
        (added("settings.node.name = \"x\""), "host.settings.node.name cannot be set"),
        (added("settings.node.requirepass = \"x\""), "deploy.password_file"),
        (("[\"node\"]", "[\"proxy\"]".to_owned()), "role \"proxy\" does not exist"),
        (("[\"node\"]", "[]".to_owned()), "cluster paris has 2 nodes for 3 replicas"),
        ((", \"pd\"]", "]".to_owned()), "cluster paris has no pd"),
        ((", \"syncer\"]", "]".to_owned()), "cluster paris has no syncer"),
        (("datacenter = \"paris\"", "datacenter = \"rome\"".to_owned()), "\"rome\" is unknown"),
    ];
    for ((from, to), cause) in cases {
        let problems = Deployment::parse(&TWO_REGIONS.replacen(from, &to, 1)).unwrap_err();
        assert!(problems.to_string().contains(cause), "{to}: {problems}");
        assert_eq!(problems.all().len(), 1, "{to}: {problems}");
    }
    let moved = STRETCHED.replace("datacenter = \"amsterdam\"", "datacenter = \"paris\"");
    let problems = Deployment::parse(&moved).unwrap_err().to_string();
    assert!(problems.contains("no node in datacenter amsterdam"), "{problems}");
    let problems = Deployment::parse("[[datacenter]]\nname = \"a\"").unwrap_err().to_string();
    assert!(problems.contains("no hosts"), "{problems}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_accepted_value_has_a_character_that_another_tool_interprets(
        line in any::<prop::sample::Index>(),
        value in "/?[a-z]{0,3}[ -~\n]{0,2}[a-z]{0,3}",
    ) {
        let mut lines: Vec<String> = STRETCHED.lines().map(str::to_owned).collect();
        let mut strings: Vec<_> = lines.iter_mut().filter(|it| it.contains(" = \"")).collect();
        let index = line.index(strings.len());
        let key = strings[index].split(" = ").next().unwrap().to_owned();
        *strings[index] = format!("{key} = {}", toml::Value::String(value));
        for host in Deployment::parse(&lines.join("\n")).map_or(Vec::new(), |it| it.hosts.all) {
            let Host { name, address, public_address, listen, ssh_host, ssh_user, dir, .. } = host;
            let user = ssh_user.unwrap_or_default();
            for text in [name, address, public_address, listen, ssh_host, user, dir] {
                let plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
                prop_assert!(text.chars().all(plain) && !text.starts_with('-'), "{text:?}");
            }
        }
    }
}
