//! What the library needs from the program that uses it.

use std::collections::BTreeMap;
use std::path::Path;

use futures::future::BoxFuture;

/// How a client learns about its device. Only users' devices need more than the default, which reports no facts.
#[derive(Clone, Copy, Debug)]
pub struct Platform {
    /// Collects the posture facts.
    pub facts: fn() -> BoxFuture<'static, BTreeMap<String, String>>,
    /// The command with which the user signs in again. If it needs a one-time code, it ends with `CODE`.
    pub sign_in_command: fn(state_dir: &Path, web: &str, needs_code: bool) -> String,
}

impl Default for Platform {
    fn default() -> Self {
        Self {
            facts: || Box::pin(async { BTreeMap::new() }),
            sign_in_command: |dir, _, _| format!("selvedge client login --state {}", dir.display()),
        }
    }
}
