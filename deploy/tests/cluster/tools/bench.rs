//! `flotilla bench --sections`, with the smallest sizes: every section produces its figures.

use crate::harness::{alone, flotilla, output_text};
use serde_json::Value as Json;

/// Runs the sections, and returns the printed report and the JSON sections.
fn bench(sections: &str, setups: &str, more: &[&str]) -> (String, Vec<Json>) {
    let dir = tempfile::tempdir().unwrap();
    let (data, json) = (dir.path().join("data"), dir.path().join("result.json"));
    let sizes = "--rounds 1 --seconds 1 --keys 1000 --large-keys 2000 --catch-up-mib 1 \
                 --sample-seconds 1 --backlog-mib 20 --backlog-syncer-mib 16 --ingest-keys 2000 \
                 --operations 1000 --growth-from 1000 --growth-to 3000 --ycsb-memory 64";
    let mut args = vec!["bench", "--no-cases", "--sections", sections, "--setups", setups];
    args.extend(sizes.split(' ').chain(["--memory", "128"]));
    args.extend(["--dir", data.to_str().unwrap(), "--json", json.to_str().unwrap()]);
    args.extend(more);
    let output = flotilla(&args);
    assert!(output.status.success(), "{}", output_text(&output));
    let report = String::from_utf8(output.stdout).unwrap();
    println!("{report}");
    let json: Json = serde_json::from_slice(&std::fs::read(json).unwrap()).unwrap();
    assert_eq!((&json["schema"], &json["rounds"]), (&3.into(), &1.into()));
    (report, json["sections"].as_array().unwrap().clone())
}

fn figures(section: &Json) -> &[Json] {
    section["figures"].as_array().unwrap()
}

/// The median of one column of a figure.
fn median(section: &Json, id: &str, column: &str) -> f64 {
    let figure = figures(section).iter().find(|figure| figure["id"] == id);
    let median = figure.and_then(|figure| figure[column][0].as_f64());
    median.unwrap_or_else(|| panic!("{id} has no {column}: {section}"))
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_restart_of_a_syncer_makes_few_maps_whatever_the_number_of_groups() {
    let _machine = alone();
    for groups in ["300", "1200"] {
        let size = ["--simulated-nodes", "5", "--simulated-groups", groups];
        let (_, sections) = bench("control-plane", "pair", &size);
        assert!(median(&sections[0], "restart_maps", "measured") <= 30.0, "{groups} groups");
        assert_eq!(median(&sections[0], "false_silences", "measured"), 0.0, "{groups} groups");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn every_benchmark_section_has_its_controls_and_targets() {
    let _machine = alone();
    let (report, sections) = bench("all", "pair", &["--workloads", "hgetall,del"]);
    let [
        peers,
        linked,
        lag,
        link_bytes,
        catch_up,
        stretched,
        waiting,
        forwarding,
        idle,
        ingest,
        ycsb,
        types,
        large,
    ] = &sections[..]
    else {
        panic!("{sections:?}")
    };
    let all = sections.iter().flat_map(figures);
    let with_target: Vec<&Json> = all.filter(|figure| !figure["target"].is_null()).collect();
    assert_eq!(with_target.len(), 38);
    // Only the lag may be missing, on a machine that is too slow for its load.
    for figure in with_target.iter().filter(|figure| figure["target"]["at_most"].is_null()) {
        assert!(figure["ratio"][0].as_f64().is_some_and(|ratio| ratio > 0.0), "{figure}");
    }
    assert!(median(peers, "set_p16_valkey", "control") > 0.0);
    assert!(median(linked, "cpu_receiving_syncer_p1", "measured") > 0.0);
    assert!(median(lag, "lag_p50", "control") >= 30.0, "the echo crosses the relay");
    assert!(median(lag, "link_mean", "measured") >= 20.0, "so do batches");
    for stage in ["to_syncer", "queue", "learn", "commit_there"] {
        assert!(median(lag, &format!("{stage}_mean"), "measured") >= 0.0);
    }
    assert!(median(link_bytes, "link_bytes", "control") < 1.0, "JSON is compressible");
    assert!(median(catch_up, "catch_up", "measured") < 35.0, "1 MiB takes 30 ms at least");
    assert!(median(stretched, "east_c1_p50", "measured") >= 20.0);
    assert!(median(stretched, "north_c1_p50", "measured") >= 60.0);
    assert!(median(waiting, "latency_p50", "measured") >= 60.0);
    assert!(median(waiting, "set_p128", "control") > 0.0);
    assert!(median(forwarding, "latency_p50", "measured") >= 60.0);
    assert!(median(forwarding, "set", "ratio") > 0.0);
    assert!(median(idle, "node", "measured") < 100.0);
    assert!(median(ingest, "fill_synced", "control") > 0.0);
    assert!(median(ingest, "resident", "measured") > 1.0);
    assert_eq!(median(ycsb, "data", "ratio"), 4.0);
    for id in ["a", "a_synced", "b", "b_synced"] {
        assert!(median(ycsb, id, "ratio") > 0.0);
    }
    assert!(median(types, "del_synced_cpu", "measured") > 0.0 && report.contains("| hgetall | "));
    assert!(median(large, "rename_synced", "ratio") > 0.0);
    assert!(median(large, "xtrim_wait", "measured") > 0.0);
    assert!(report.contains("### catch-up, pair") && report.contains("| ratio >= 0.42 |"));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn benchmark_sections_run_on_large_data_and_on_a_mesh_without_targets() {
    let _machine = alone();
    let (_, sections) = bench("linked,lag,catch-up", "large,mesh", &[]);
    let setups: Vec<&str> = sections.iter().filter_map(|one| one["setup"].as_str()).collect();
    assert_eq!(setups, ["large", "large", "large", "mesh", "mesh", "mesh"]);
    assert!(sections.iter().flat_map(figures).all(|figure| figure["target"].is_null()));
    for linked in [&sections[0], &sections[3]] {
        assert!(median(linked, "cpu_receiving_nodes_p16", "ratio") > 0.0);
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn benchmark_lag_with_one_node_and_catch_up_from_the_log_have_their_own_targets() {
    let _machine = alone();
    let (report, sections) = bench("lag,catch-up", "one-node,backlog", &[]);
    let [lag, catch_up] = &sections[..] else { panic!("{sections:?}") };
    assert!(median(lag, "probes", "measured") > 0.0);
    for id in ["catch_up_60ms", "catch_up_200ms"] {
        assert!(median(catch_up, id, "ratio") > 0.0);
    }
    for target in ["| <= 34 |", "| <= 42 |", "| ratio >= 0.8 |"] {
        assert!(report.contains(target), "{target}");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn benchmark_nodes_grow_and_restart_and_take_settings() {
    let _machine = alone();
    let (_, standalone) = bench("growth", "pair", &[]);
    let (report, configured) = bench("ingest,growth", "pair", &["--set", "memory=200MiB"]);
    assert_eq!(median(&configured[0], "resident", "control"), 200.0);
    assert!(report.contains("Measured with --set 'memory=\"200MiB\"'"));
    for growth in [&standalone[0], &configured[1]] {
        for id in ["restart_kill", "restart_stop", "disk"] {
            assert!(median(growth, id, "ratio") > 0.0);
        }
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn benchmark_applications_complete_their_work_beside_both_controls() {
    let _machine = alone();
    let (report, sections) = bench("applications", "pair", &[]);
    let [section] = &sections[..] else { panic!("{sections:?}") };
    for workload in ["bullmq", "sidekiq", "limiter", "transactions", "del_recent"] {
        assert!(median(section, &format!("{workload}_cpu_valkey"), "ratio") > 0.0);
        assert!(median(section, &format!("{workload}_ceiling"), "measured") > 0.0);
    }
    assert!(median(section, "transactions_spread_rate_kvrocks", "ratio") > 0.0);
    assert!(median(section, "expiry_removed_valkey", "measured") > 0.0);
    assert!(median(section, "shared_connection", "measured") > 0.9, "each write crosses the link");
    assert!(report.contains("ceiling per second (computed)"));
}
