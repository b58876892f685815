//! Writes events to the log, in one form for all processes.

use flotilla_topology::api::{CallResult, Event};

/// Logs an event whose texts are [clean](Event::cleaned).
pub fn log(event: &Event) {
    let (kind, result) = (event.kind.word(), event.result.map(CallResult::word));
    match event.caller.as_deref() {
        Some(caller) => tracing::info!(
            action = event.text,
            detail = Some(&caller.detail).filter(|it| !it.is_empty()),
            by = caller.name,
            from = caller.address,
            result,
            "an administrative call has ended"
        ),
        None => tracing::info!(kind, "{}", event.text),
    }
}
