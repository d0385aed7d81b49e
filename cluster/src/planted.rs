//! Bugs that are planted on purpose, to show that the judges of `selvedge chaos` find them. `chaos/museum` lists them.
//!
//! **Invariant:** they exist only with the feature `planted-bugs`, which no release can be built with.

#[cfg(all(feature = "planted-bugs", not(debug_assertions)))]
compile_error!("the feature `planted-bugs` is only for the profile `dev`");

/// Returns true if `SELVEDGE_PLANTED_BUG` names this bug.
#[cfg(feature = "planted-bugs")]
pub fn is(bug: &str) -> bool {
    static PLANTED: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    PLANTED.get_or_init(|| std::env::var("SELVEDGE_PLANTED_BUG").ok()).as_deref() == Some(bug)
}

/// Returns false: this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub const fn is(_bug: &str) -> bool {
    false
}

/// Panics in a drain, in this crate's unit tests.
pub(crate) fn panic_in(command: &selvedge_domain::Command) {
    assert!(!(cfg!(test) && matches!(command.body, selvedge_domain::Body::DrainBroker(_))), "a planted bug");
}
