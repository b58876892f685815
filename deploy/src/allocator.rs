//! jemalloc, the allocator of every process and of RocksDB, and its settings.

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
