//! Runs a target under libFuzzer, with the arguments in `SELVEDGE_FUZZ`: one per line, the corpus last.
//!
//! **Source** <https://llvm.org/docs/LibFuzzer.html#using-libfuzzer-as-a-library>
#![expect(unsafe_code, reason = "libFuzzer is a C++ library")]

use std::cell::Cell;
use std::ffi::{CString, c_char, c_int};
use std::path::Path;

type Target<'a> = &'a dyn Fn(&[u8]);

thread_local! {
    static TARGET: Cell<Option<Target<'static>>> = const { Cell::new(None) };
}

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(
        count: *mut c_int,
        arguments: *mut *const *const c_char,
        test: extern "C" fn(*const u8, usize) -> c_int,
    ) -> c_int;
}

/// A panic cannot leave this function: the process aborts, and libFuzzer saves the input.
extern "C" fn test(input: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer passes an allocation of this length, also for an empty input.
    TARGET.get().expect("set by `run`")(unsafe { std::slice::from_raw_parts(input, length) });
    0
}

pub(super) fn run(seeds: &[&[u8]], target: Target<'_>) {
    let Ok(given) = std::env::var("SELVEDGE_FUZZ") else { return };
    if let Some(corpus) = given.lines().last().map(Path::new).filter(|last| last.is_dir()) {
        for (number, seed) in seeds.iter().enumerate() {
            std::fs::write(corpus.join(format!("seed-{number}")), seed).expect("the corpus is writable");
        }
    }
    let owned: Vec<CString> = ["fuzz"].into_iter().chain(given.lines()).flat_map(CString::new).collect();
    let pointers: Vec<_> = owned.iter().map(|it| it.as_ptr()).chain([std::ptr::null()]).collect();
    let (mut count, mut arguments) = (owned.len() as c_int, pointers.as_ptr());
    // SAFETY: the process ends before the target and the arguments do.
    let status = unsafe {
        TARGET.set(Some(std::mem::transmute::<Target<'_>, Target<'static>>(target)));
        LLVMFuzzerRunDriver(&raw mut count, &raw mut arguments, test)
    };
    std::process::exit(status);
}
