//! Bugs that are planted on purpose, to show that the judges of `selvedge chaos` and the simulation find them.
//! `chaos/museum` and the simulation's `Bug` list them.
//!
//! **Invariant:** they exist only with the feature `planted-bugs`, which no release can be built with.

#[cfg(all(feature = "planted-bugs", not(debug_assertions)))]
compile_error!("the feature `planted-bugs` is only for the profile `dev`");

#[cfg(feature = "planted-bugs")]
thread_local! {
    static ON_THIS_THREAD: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

/// Plants a bug, or none, in the brokers that run on this thread: a simulation runs one cluster on each.
#[cfg(feature = "planted-bugs")]
pub fn set_on_this_thread(bug: Option<&'static str>) {
    ON_THIS_THREAD.set(bug);
}

/// Returns true if this bug is planted on this thread, or `SELVEDGE_PLANTED_BUG` names it.
#[cfg(feature = "planted-bugs")]
pub fn is(bug: &str) -> bool {
    static PLANTED: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    let in_process = PLANTED.get_or_init(|| std::env::var("SELVEDGE_PLANTED_BUG").ok());
    ON_THIS_THREAD.get().or(in_process.as_deref()) == Some(bug)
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
