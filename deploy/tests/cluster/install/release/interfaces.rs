//! The interfaces of release 0.5.0 that need none of its clusters.

use super::fixture::unpack;
use super::surface::{Names, Surface, fields};
use crate::harness::{
    Node, Process, Redis, TIMEOUT, ensure, eventually, free_ports, http_get, light, output_text,
    run,
};
use flotilla_net::http_client;
use serde_json::Value as Json;
use std::path::Path;

const RELEASE: &str = "0.5.0";
/// The configuration files use fewer ports.
const PORTS: u16 = 50;

#[test]
fn the_flags_of_the_fifth_release_stay_with_their_defaults() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (surface, mut defaults) = (Surface::of(RELEASE, temp.path()), Names::new());
    for (command, flags) in &surface.command_line {
        let output = surface.run(&format!("{} --help", command.trim_start_matches("flotilla")));
        let help = output_text(&output);
        // A packaged binary has no lab commands.
        if help.contains("Not in this build") && command != "flotilla" {
            continue;
        }
        assert!(output.status.success(), "{command}: {help}");
        let mut found = Vec::new();
        for line in help.lines() {
            if line.trim_start().starts_with('-') && !line.starts_with("       ") {
                found
                    .extend(line.split([' ', ',']).filter(|it| !it.is_empty()).take_while(is_flag));
            }
            if let (Some((_, rest)), Some(flag)) = (line.split_once("[default: "), found.last()) {
                defaults.insert(format!("{command} {flag} {}", rest.split(']').next().unwrap()));
            }
        }
        let missing = Vec::from_iter(flags.iter().filter(|flag| !found.contains(&flag.as_str())));
        assert!(missing.is_empty(), "{command} lacks {missing:?}");
    }
    surface.has("defaults of flags", &defaults);
}

fn is_flag(word: &&str) -> bool {
    word.starts_with('-')
}

#[test]
fn the_configuration_files_of_the_fifth_release_are_valid_and_start_a_cluster() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (surface, port) = (Surface::of(RELEASE, temp.path()), free_ports(PORTS));
    write_configurations(&surface, temp.path(), port);
    for name in surface.configurations.keys() {
        let answer = surface.answer(&format!("config check {name}"));
        if name.starts_with("least-") {
            let values = answer["values"].as_object().unwrap().iter();
            let lines = values.map(|(key, value)| format!("{key} = {value}")).collect();
            surface.has(&format!("defaults of {name}"), &lines);
        }
    }
    surface.tool("topology check topology.toml");
    surface.tool("topology check hosts.toml");
    surface.tool("topology render hosts.toml --out site");
    surface.tool("cert show n1/node-n1.pem");

    let in_directory = ["env", "-C", temp.path().to_str().unwrap()];
    let _servers = ["pd", "node", "syncer"].map(|role| {
        let args = [role, "--config", &format!("{role}.toml")];
        Process::start_under(&in_directory, &args, &temp.path().join(format!("{role}.log")))
    });
    eventually("the cluster is healthy, with its syncer", || {
        let output = surface.run("status --state clusters.json --json");
        let text = output_text(&output);
        ensure(output.status.success() && text.contains("\"s1\""), text)
    });
    let mut redis = Redis::new(&format!("127.0.0.1:{port}"));
    assert_eq!(run(&mut redis, "AUTH example; SET k v; GET k"), "OK; OK; v");
}

/// Also writes the certificates and the password that they name.
fn write_configurations(surface: &Surface, dir: &Path, port: u16) {
    for (name, keys) in &surface.configurations {
        let text = match name.ends_with(".json") {
            true => keys.to_string(),
            false => toml::to_string(keys).unwrap(),
        };
        let with_port =
            |text: String, n: u16| text.replace(&format!("<{n}>"), &(port + n).to_string());
        std::fs::write(dir.join(name), (0..PORTS).fold(text, with_port)).unwrap();
    }
    std::fs::write(dir.join("password"), "example\n").unwrap();
    surface.answer("cert authority --out authority");
    for (cluster, role, name) in [
        (1, "pd", "pd-1"),
        (1, "node", "n1"),
        (1, "syncer", "s1"),
        (1, "client", "ops"),
        (3, "witness", "witness"),
    ] {
        let subject = format!("--cluster {cluster} --role {role} --name {name}");
        surface.answer(&format!("cert issue --authority authority {subject} --out {name}"));
    }
}

#[test]
fn the_http_api_answers_as_in_the_fifth_release() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let _: Json = unpack("0.5.0/standalone", temp.path());
    let (surface, port) = (Surface::of(RELEASE, temp.path()), free_ports(4));
    let (api_port, api) = ((port + 3).to_string(), format!("127.0.0.1:{}", port + 3));
    let flags = ["--api-port", api_port.as_str()];
    let _node = Node::with(&flags).port(port).data(temp.path().join("standalone")).ready();
    eventually("all databases serve", || {
        let (status, body) = http_get(&api, "/health")?;
        ensure(status == 200, body)
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (route, body, status, values) in &surface.api {
        let answer = match body {
            Json::Null => runtime.block_on(http_client::get(&api, route, TIMEOUT)),
            _ => runtime.block_on(http_client::post(
                &api,
                route,
                body.to_string().as_bytes(),
                TIMEOUT,
            )),
        };
        let answer = answer.unwrap();
        let found: Json = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(answer.status, *status, "{route}: {found}");
        assert!(values.iter().all(|(name, value)| found[name] == *value), "{route}: {found}");
        surface.has(&format!("API {route} ({status})"), &fields(&found));
    }
}

#[test]
fn the_helm_values_playbooks_alerts_and_metrics_of_the_fifth_release_stay() {
    let surface = Surface::of(RELEASE, Path::new("."));
    let read = |file: &str| std::fs::read_to_string(file).unwrap();
    surface.has("Helm values", &yaml_keys(&read("helm/flotilla/values.yaml")));
    let playbooks = std::fs::read_dir("ansible").unwrap().map(|it| it.unwrap().file_name());
    surface.has("playbooks", &playbooks.map(|name| name.into_string().unwrap()).collect());
    let alerts = read("monitoring/alerts.yml");
    let alerts = alerts.lines().filter_map(|line| Some(line.split_once("alert: ")?.1.to_owned()));
    surface.has("alerts", &alerts.collect());
    // These are served only after an event, so the generated page stands in.
    let page = read("../docs/reference/metrics.md");
    for name in &surface.metrics_after_events {
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}

/// The dotted keys of nested tables, and of tables on one line.
fn yaml_keys(text: &str) -> Names {
    let (mut keys, mut parents) = (Names::new(), Vec::<(usize, &str)>::new());
    for line in text.lines().filter_map(|line| line.split('#').next()) {
        let Some((name, rest)) = line.split_once(':') else { continue };
        let indent = name.len() - name.trim_start().len();
        parents.retain(|(parent, _)| *parent < indent);
        parents.push((indent, name.trim_start()));
        let key = Vec::from_iter(parents.iter().map(|(_, name)| *name)).join(".");
        let inline = rest.split(['{', ',']).filter_map(|pair| pair.split_once(':'));
        keys.extend(inline.map(|(name, _)| format!("{key}.{}", name.trim())));
        keys.insert(key);
    }
    keys
}
