//! Reads the HTTP ports of servers.

use serde_json::Value as Json;
use std::time::Duration;

/// The values of a metric, one per label set. `process` is an entry of the demo's state file.
pub fn metric(process: &Json, name: &str) -> Vec<f64> {
    let address = process["http"].as_str().expect("an address");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let asked = flotilla_net::http_client::get(address, "/metrics", Duration::from_secs(5));
    let answer = runtime.expect("a runtime").block_on(asked).expect("metrics");
    let text = String::from_utf8_lossy(&answer.body);
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
}

/// The status code and body of a process's HTTP route.
pub fn http_get(process: &Json, path: &str) -> Result<(u16, String), String> {
    let address = process["http"].as_str().expect("an address");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let asked = flotilla_net::http_client::get(address, path, Duration::from_secs(10));
    let answer = runtime.expect("a runtime").block_on(asked).map_err(|e| e.to_string())?;
    Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
}

/// The status code and body of a process's HTTP route.
pub fn http_json(process: &Json, path: &str) -> Result<(u16, Json), String> {
    let address = process["http"].as_str().expect("an address");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let asked = flotilla_net::http_client::get(address, path, Duration::from_secs(5));
    let answer = runtime.expect("a runtime").block_on(asked).map_err(|e| e.to_string())?;
    Ok((answer.status, serde_json::from_slice(&answer.body).map_err(|e| e.to_string())?))
}
