//! Lets a test stop the command in a state, with `FLOTILLA_SPLIT_STOP_AT`.

use crate::error::blocking;
use std::sync::atomic::{AtomicBool, Ordering};

/// With the feature `lab`, waits for standard input the first time that the chosen state is
/// reached.
pub(super) async fn stop_at(state: &str) {
    static STOPPED: AtomicBool = AtomicBool::new(false);
    if cfg!(feature = "lab")
        && std::env::var("FLOTILLA_SPLIT_STOP_AT").is_ok_and(|chosen| chosen == state)
        && !STOPPED.swap(true, Ordering::Relaxed)
    {
        println!("stopped at {state}");
        // An unreadable input is as good as its end.
        let _ = blocking(|| std::io::stdin().read_line(&mut String::new())).await;
    }
}
