//! Lets a test stop the command in a state, with `FLOTILLA_SPLIT_STOP_AT`.

use flotilla_backup::blocking;
use std::sync::atomic::{AtomicBool, Ordering};

/// With the feature `lab`, waits for standard input the first time that the chosen state is
/// reached. `CLUSTER:STATE` chooses a state in one cluster.
pub async fn stop_at(cluster: &str, state: &str) {
    static STOPPED: AtomicBool = AtomicBool::new(false);
    if cfg!(feature = "lab")
        && let Ok(chosen) = std::env::var("FLOTILLA_SPLIT_STOP_AT")
        && (chosen == state || chosen.rsplit_once(':') == Some((cluster, state)))
        && !STOPPED.swap(true, Ordering::Relaxed)
    {
        println!("stopped at {chosen}");
        // An unreadable input is as good as its end.
        let _ = blocking(|| std::io::stdin().read_line(&mut String::new())).await;
    }
}
