//! Memory allocation: mimalloc for Rust code, the system allocator for RocksDB.

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{mi_malloc, mi_zalloc};
use mimalloc::MiMalloc;

/// mimalloc aligns every block to at least a word.
const WORD_BYTES: usize = size_of::<usize>();
/// The system allocator returns freed blocks of at least this size to the kernel.
#[cfg(target_env = "gnu")]
const RETURNED_BYTES: libc::c_int = 256 << 10;

/// mimalloc, with an explicit alignment only where word alignment is not enough: an aligned request takes a slow path
/// and a larger block unless its size is a power of two.
pub(crate) struct Allocator;

#[expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]
// SAFETY: as for [`MiMalloc`], which owns every block; `mi_malloc` and `mi_zalloc` align theirs to a word.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        unsafe { if layout.align() <= WORD_BYTES { mi_malloc(layout.size()).cast() } else { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        unsafe {
            if layout.align() <= WORD_BYTES { mi_zalloc(layout.size()).cast() } else { MiMalloc.alloc_zeroed(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: guaranteed by the caller.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: guaranteed by the caller.
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}

/// RocksDB gets its memory from the system allocator, in blocks of 1 MiB. By default glibc stops returning such blocks
/// to the kernel after the first one is freed, which costs a busy broker nearly 100 MiB.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "`mallopt` has no safe wrapper")]
pub(crate) fn set_up_system() {
    // SAFETY: changes one allocator setting, before any other thread runs. On failure the default stays.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, RETURNED_BYTES) };
}

/// Turns off transparent huge pages, for this process and those that it starts. Over hours the kernel would otherwise
/// fill in the memory that mimalloc has returned, wherever 4 KiB of a 2 MiB page are still in use.
pub(crate) fn avoid_huge_pages() {
    // On failure the process only takes more memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
