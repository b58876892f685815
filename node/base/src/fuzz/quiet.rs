//! Catches panics during fuzzing and returns them to the caller instead of printing to stderr.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// Whether this thread's panics are being captured.
    static LOOKED_FOR: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
}

static HOOK: Once = Once::new();

/// Calls `run`, and returns a panic's message and location as the error. Other threads' panics are
/// printed as usual.
pub fn caught<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    HOOK.call_once(|| {
        let tell = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if LOOKED_FOR.get() {
                LAST.set(Some(panic.to_string().replace('\n', " ")));
            } else {
                tell(panic);
            }
        }));
    });
    LOOKED_FOR.set(true);
    // Unwinding is safe: a decoder's partial state is dropped with its input.
    let ended = panic::catch_unwind(AssertUnwindSafe(run));
    LOOKED_FOR.set(false);
    ended.map_err(|_| LAST.take().unwrap_or_default())
}
