//! jemalloc, the allocator of every process and of RocksDB, and its settings.

use std::ffi::{CString, c_uint};
use std::ptr::null_mut;
use tikv_jemalloc_sys::mallctl;
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Returns freed memory to the system after one second instead of ten. Otherwise the memory freed
/// after a flood of large requests would add to what the next ones hold. The environment variable
/// `MALLOC_CONF` overrides this.
// SAFETY: jemalloc defines `const char *malloc_conf` as a weak symbol for programs to replace. A
// reference to an array is a thin pointer, and this one points to a NUL-terminated string.
#[allow(unsafe_code)]
#[unsafe(export_name = "malloc_conf")]
static SETTINGS: &[u8; 20] = b"dirty_decay_ms:1000\0";

/// Returns the freed memory of this thread's arena to the system now. jemalloc reuses it only within
/// that arena, and lets it decay only while the arena is in use. A failure just leaves it there.
#[allow(unsafe_code)]
pub fn release_freed_memory() {
    let (mut arena, mut size): (c_uint, _) = (0, size_of::<c_uint>());
    let out = (&raw mut arena).cast();
    // SAFETY: the name is NUL-terminated, and its value is an `unsigned`, for which `out` has room.
    let is_known = unsafe { mallctl(c"thread.arena".as_ptr(), out, &mut size, null_mut(), 0) } == 0;
    if is_known && let Ok(purge) = CString::new(format!("arena.{arena}.purge")) {
        // SAFETY: the name is NUL-terminated, and this control neither reads nor writes a value.
        unsafe { mallctl(purge.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    }
}
