//! `flotilla export --format rdb`: writes one file that Redis loads.

use crate::admin::backup::access::{Bars, Common, exit};
use crate::admin::pds::print_plan;
use flotilla_export::rdb::{self, Request, Summary};
use flotilla_topology::database::join_names;
use serde_json::json;

/// Writes the file, or prints the plan of a dry run.
pub(super) async fn run(common: &Common, request: &Request) -> anyhow::Result<()> {
    let cluster = common.open(false).await?;
    let (map, location) = (cluster.map(), request.file.display().to_string());
    let names: Vec<&str> =
        request.plan(&map).map_err(exit)?.iter().map(|it| &*it.spec.name).collect();
    let left_out = map.served_namespaces().filter(|it| request.leaves_out(it));
    let left_out: Vec<&str> = left_out.map(|it| &*it.spec.name).collect();
    for name in &left_out {
        eprintln!(
            "warning: namespace `{name}` is left out because it has no database number: export it \
             to a file of its own with --namespace {name}"
        );
    }
    let mut result = json!({
        "changed": true, "dry_run": common.dry_run(), "location": location, "format": "rdb",
        "cluster": map.name, "namespaces": names, "namespaces_left_out": left_out,
    });
    let what = format!("namespaces {} of {:?} to {location}", join_names(names), map.name);
    if !common.dry_run() {
        let bars = Bars::default();
        let report = |phase, done, total| bars.update(phase, done, total);
        let summary = rdb::export(&cluster, request, &report).await.map_err(exit)?;
        drop(bars);
        for (name, value) in serde_json::to_value(&summary)?.as_object().into_iter().flatten() {
            result[name] = value.clone();
        }
        if !common.json {
            show(&what, &summary);
        }
    }
    if common.json {
        println!("{result:#}");
    } else if common.dry_run() {
        print_plan(&[format!("would write {what}")], false);
    }
    Ok(())
}

fn show(what: &str, Summary { complete_until, written }: &Summary) {
    let (keys, libraries) = (written.databases.values().sum::<u64>(), written.libraries);
    println!("wrote {what}");
    println!("  {keys} keys and {libraries} function libraries, complete until {complete_until}");
    let readers = match written.rdb_version {
        ..10 => "Redis 4.0 or later, or Valkey",
        10..12 => "Redis 7.0 or later, or Valkey",
        12.. => {
            "Redis 7.4 or later, because hash fields have expiries; for an older Redis or for \
             Valkey, pass --drop-field-expiry"
        }
    };
    println!("  RDB version {}: it needs {readers}", written.rdb_version);
    if written.indexes_left_out > 0 {
        println!("  {} index definitions are left out: repeat FT.CREATE", written.indexes_left_out);
    }
}
