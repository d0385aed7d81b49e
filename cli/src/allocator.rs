//! Memory allocation: mimalloc for Rust code, the system allocator for RocksDB.

/// The system allocator returns freed blocks of at least this size to the kernel.
#[cfg(target_env = "gnu")]
const RETURNED_BYTES: libc::c_int = 256 << 10;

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
