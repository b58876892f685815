//! Catches panics during fuzzing and returns them to the caller instead of printing to stderr.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// Whether this thread's panics are being captured.
    static CAPTURING: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
}

static HOOK: Once = Once::new();

/// Calls `run`, and returns a panic's message and location as the error. Other threads' panics are
/// printed as usual.
pub fn caught<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if CAPTURING.get() {
                LAST.set(Some(panic.to_string().replace('\n', " ")));
            } else {
                previous(panic);
            }
        }));
    });
    CAPTURING.set(true);
    // Unwinding is safe: a decoder's partial state is dropped with its input.
    let ended = panic::catch_unwind(AssertUnwindSafe(run));
    CAPTURING.set(false);
    ended.map_err(|_| LAST.take().unwrap_or_default())
}
