//! Reads the HTTP ports of servers. A `process` is an entry of a demo's state file.

use serde_json::Value as Json;
use std::time::Duration;

const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The status code and body of a route.
pub fn http_get(address: &str, path: &str) -> Result<(u16, String), String> {
    http_get_within(address, path, HTTP_TIMEOUT)
}

/// The same for a route that may take longer.
pub fn http_get_within(
    address: &str,
    path: &str,
    timeout: Duration,
) -> Result<(u16, String), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let request = flotilla_net::http_client::get(address, path, timeout);
    let answer = runtime.expect("a runtime").block_on(request).map_err(|it| it.to_string())?;
    Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
}

/// The status code and JSON body of a process's route.
pub fn http_json(process: &Json, path: &str) -> Result<(u16, Json), String> {
    let (status, body) = http_get(process["http"].as_str().expect("an address"), path)?;
    Ok((status, serde_json::from_str(&body).map_err(|error| error.to_string())?))
}

/// The values of a process's metric, one per label set.
pub fn metric(process: &Json, name: &str) -> Vec<f64> {
    let address = process["http"].as_str().expect("an address");
    let (_, text) = http_get(address, "/metrics").expect("metrics");
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
}
