//! Lets RocksDB take a used-up disk quota for a full disk.
//!
//! RocksDB resumes by itself after `ENOSPC`, but after `EDQUOT` it refuses all writes until it is
//! opened again (its issue 10134). Its C interface has no way to change that. The executable
//! therefore defines the C functions with which RocksDB allocates space. Each calls the C library's
//! own, and replaces that one error.

#![allow(unsafe_code)]

use libc::{c_char, c_int, c_uint, c_void, mode_t, off_t, off64_t, size_t, ssize_t};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

fn replace_error() {
    // SAFETY: the C library returns the address of this thread's `errno`.
    let errno = unsafe { &mut *libc::__errno_location() };
    if *errno == libc::EDQUOT {
        flotilla_base::quota::note_refusal();
        *errno = libc::ENOSPC;
    }
}

/// Calls the C library's function with this name and type.
macro_rules! forward {
    ($name:ident($($argument:ident),*) as $function:ty) => {{
        static NEXT: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
        if NEXT.load(Ordering::Relaxed).is_null() {
            let name = concat!(stringify!($name), "\0").as_ptr().cast();
            // SAFETY: the name ends with NUL.
            NEXT.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name) }, Ordering::Relaxed);
        }
        // SAFETY: the C library has a function with this name and signature, and the caller meets
        // its requirements.
        let result = unsafe {
            let next = NEXT.load(Ordering::Relaxed);
            std::mem::transmute::<*mut c_void, $function>(next)($($argument),*)
        };
        if result < 0 {
            replace_error();
        }
        result
    }};
}

macro_rules! wrap_open {
    ($($name:ident),*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(path: *const c_char, flags: c_int, mut rest: ...) -> c_int {
            let creates = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
            // SAFETY: a caller that creates a file passes its mode.
            let mode = if creates { unsafe { rest.next_arg::<mode_t>() } } else { 0 };
            forward!($name(path, flags, mode) as unsafe extern "C" fn(*const c_char, c_int, ...) -> c_int)
        }
    )*};
}

macro_rules! wrap {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $kind),*) -> $result {
            forward!($name($($argument),*) as unsafe extern "C" fn($($kind),*) -> $result)
        }
    )*};
}

wrap_open!(open, open64);

wrap! {
    write(file: c_int, bytes: *const c_void, count: size_t) -> ssize_t;
    pwrite(file: c_int, bytes: *const c_void, count: size_t, at: off_t) -> ssize_t;
    pwrite64(file: c_int, bytes: *const c_void, count: size_t, at: off64_t) -> ssize_t;
    ftruncate(file: c_int, length: off_t) -> c_int;
    ftruncate64(file: c_int, length: off64_t) -> c_int;
    sync_file_range(file: c_int, at: off64_t, count: off64_t, flags: c_uint) -> c_int;
    fsync(file: c_int) -> c_int;
    fdatasync(file: c_int) -> c_int;
    mkdir(path: *const c_char, mode: mode_t) -> c_int;
    link(from: *const c_char, to: *const c_char) -> c_int;
    rename(from: *const c_char, to: *const c_char) -> c_int;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_error_of_a_quota_is_replaced() {
        for (error, seen) in [(libc::EDQUOT, libc::ENOSPC), (libc::EIO, libc::EIO)] {
            // SAFETY: as in `replace_error`.
            unsafe { *libc::__errno_location() = error };
            replace_error();
            assert_eq!(std::io::Error::last_os_error().raw_os_error(), Some(seen));
        }
    }
}
