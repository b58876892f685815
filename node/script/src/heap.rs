//! Charges a Lua heap to the [pool](crate::pool), before each allocation.
//!
//! One Lua instruction can allocate a whole heap's worth, so the instruction hook would be too
//! late. `build.rs` makes Lua's allocation routine call [`flotilla_lua_heap_grows`] instead.

use crate::limits::{BUFFER_BYTES_MAX, MEMORY_BYTES_MAX, Stop};
use crate::native::Shared;
use crate::pool::{Account, Pool};
use mlua::{Lua, WeakLua};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The size up to which a heap takes nothing from the pool.
const UNCHARGED_BYTES: usize = 2 << 20;
/// Memory is taken in steps of this size. A heap keeps one in hand between calls, so that a call
/// that allocates less never waits.
const STEP_BYTES: usize = 1 << 20;
/// A call that took more than this is followed by [`AFTER_LARGE_CALL`].
const LARGE_BYTES: usize = 32 << 20;

static AFTER_LARGE_CALL: OnceLock<fn()> = OnceLock::new();

/// Sets a function that returns this thread's freed memory to the system. It runs before the memory
/// of a large call goes to the next one, whose thread may not get the same pages from the allocator.
pub fn after_large_call(release: fn()) {
    AFTER_LARGE_CALL.get_or_init(|| release);
}

thread_local! {
    /// The heap that this thread is using.
    static CURRENT: RefCell<Option<Arc<Heap>>> = const { RefCell::new(None) };
    /// The size that it may reach without asking the pool.
    static ALLOWED_BYTES: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// A Lua state's account in the pool. It should be dropped after that state.
pub(crate) struct Heap {
    lua: WeakLua,
    shared: Arc<Shared>,
    account: Mutex<Account>,
}

/// Charges this thread's Lua allocations to a heap, until it is dropped.
pub(crate) struct Charging(());

impl Drop for Charging {
    fn drop(&mut self) {
        CURRENT.set(None);
        ALLOWED_BYTES.set(usize::MAX);
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        self.rest(0);
    }
}

impl Heap {
    pub(crate) fn new(lua: &Lua, shared: &Arc<Shared>, pool: &'static Pool) -> Arc<Heap> {
        let account = Mutex::new(pool.account());
        Arc::new(Heap { lua: lua.weak(), shared: shared.clone(), account })
    }

    /// Begins a call on this thread. Calls do not nest.
    pub(crate) fn charge(self: &Arc<Heap>) -> Charging {
        ALLOWED_BYTES.set(self.allowed_bytes());
        CURRENT.set(Some(self.clone()));
        Charging(())
    }

    /// Gives back what the last call took, except for a heap of `bytes`. Returns false if the pool
    /// has no room to keep such a heap between calls.
    pub(crate) fn rest(&self, bytes: usize) -> bool {
        let charged = (bytes + STEP_BYTES).saturating_sub(UNCHARGED_BYTES);
        let mut account = self.account.lock();
        if account.bytes() > charged + LARGE_BYTES {
            AFTER_LARGE_CALL.get().into_iter().for_each(|release| release());
        }
        account.rest(charged.next_multiple_of(STEP_BYTES))
    }

    fn allowed_bytes(&self) -> usize {
        UNCHARGED_BYTES + self.account.lock().bytes()
    }

    /// Waits until the call may use `bytes` in all, or is stopped.
    #[cold]
    fn grow(&self, bytes: usize) -> Result<(), Stop> {
        let bytes = bytes.min(MEMORY_BYTES_MAX).next_multiple_of(STEP_BYTES);
        let (account, charged) = (&mut *self.account.lock(), bytes - UNCHARGED_BYTES);
        let budget = &self.shared.budget;
        budget.stopped().map_or(Ok(()), Err)?;
        if !account.grow(charged, Duration::ZERO) {
            let waited = budget.wait_for_memory(|timeout| account.grow(charged, timeout));
            waited.inspect_err(|_| account.stop_waiting())?;
        }
        ALLOWED_BYTES.set(UNCHARGED_BYTES + account.bytes());
        Ok(())
    }
}

/// Waits until the current call may build a buffer of `bytes` outside its heap. Otherwise each
/// waiting call could hold a large buffer that the pool knows nothing of.
pub(crate) fn reserve_buffer(bytes: usize) -> Result<(), Stop> {
    if bytes < STEP_BYTES {
        return Ok(());
    }
    let Some(heap) = CURRENT.with_borrow(Option::clone) else { return Ok(()) };
    let total = bytes + heap.lua.try_upgrade().map_or(0, |lua| lua.used_memory());
    if total > ALLOWED_BYTES.get() { heap.grow(total) } else { Ok(()) }
}

/// Appends to a buffer outside the Lua heap, within [`BUFFER_BYTES_MAX`].
pub(crate) fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Stop> {
    let len = buffer.len() + bytes.len();
    if len > BUFFER_BYTES_MAX {
        return Err(Stop::Memory);
    }
    if len / STEP_BYTES > buffer.len() / STEP_BYTES {
        reserve_buffer(len)?;
    }
    buffer.extend_from_slice(bytes);
    Ok(())
}

/// Called before any Lua heap of this process grows to `bytes`.
// SAFETY: no other symbol has this name, and `build.rs` declares it with this signature.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
extern "C" fn flotilla_lua_heap_grows(bytes: usize) {
    // The allocator refuses what exceeds the limit of one heap, so waiting would be in vain.
    if bytes <= ALLOWED_BYTES.get() || bytes > MEMORY_BYTES_MAX {
        return;
    }
    if let Some(heap) = CURRENT.with_borrow(Option::clone)
        && heap.grow(bytes).is_err()
        && let Some(lua) = heap.lua.try_upgrade()
    {
        // The allocator refuses it then. It knows where Lua could not handle that, and this
        // function does not. Setting the limit fails only for a state that `mlua` did not create.
        let _ = lua.set_memory_limit(heap.allowed_bytes());
    }
}
