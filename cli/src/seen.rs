//! The log position of this user's latest change. Later reads, from any broker, must be at least as recent.
//!
//! Stored in `positions/PIN` beside the contexts, because it belongs to the cluster and not to one endpoint.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use selvedge_domain::Id;
use selvedge_proto::identity::Pin;
use selvedge_proto::{private_file, state_file};

use crate::context;

const DIR: &str = "positions";

/// The latest position that this user has seen in one cluster. Shared between clones.
#[derive(Clone)]
pub struct Seen {
    /// `None` if there is no directory for settings.
    path: Option<PathBuf>,
    at: Arc<Mutex<Option<Id>>>,
}

impl Seen {
    /// Loads the position for the cluster with this pin.
    pub fn of(pin: Pin) -> Self {
        let path = context::home().ok().map(|home| home.join(DIR).join(pin.to_string()));
        let kept = Self::read(path.as_ref());
        Self { path, at: Arc::new(Mutex::new(kept)) }
    }

    /// Returns the position, if there is one.
    pub fn position(&self) -> Option<Id> {
        *self.at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the position of a change, unless a later one is known.
    pub fn note(&self, position: Id) {
        let mut at = self.at.lock().unwrap_or_else(PoisonError::into_inner);
        // Another process may have stored a later position.
        let kept = Self::read(self.path.as_ref());
        let newest = (*at).max(kept).max(Some(position));
        *at = newest;
        if let (Some(path), Some(newest)) = (&self.path, newest)
            && kept != Some(newest)
            && let Err(error) = Self::write(path, newest)
        {
            tracing::warn!(%error, "cannot store the position of this change; later reads may not include it");
        }
    }

    /// Deletes the position, because a restored cluster counts in a new epoch.
    pub fn forget(&self) {
        *self.at.lock().unwrap_or_else(PoisonError::into_inner) = None;
        if let Some(path) = &self.path {
            // Ignored: the file may not exist.
            let _ = std::fs::remove_file(path);
        }
    }

    fn read(path: Option<&PathBuf>) -> Option<Id> {
        let parse = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().parse().map_err(|_| "not a log position");
        state_file::or_report(state_file::read(path?, "delete it", parse))
    }

    fn write(path: &Path, position: Id) -> std::io::Result<()> {
        if let Some(dir) = path.parent() {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        private_file::replace(path, position.to_string().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_position_is_stored_until_it_is_forgotten() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join(DIR).join("pin");
        let seen = Seen { path: Some(path.clone()), at: Arc::default() };
        seen.note(Id::new(1, 7));
        seen.note(Id::new(1, 5));
        assert_eq!((seen.position(), Seen::read(Some(&path))), (Some(Id::new(1, 7)), Some(Id::new(1, 7))));
        let other = Seen { path: Some(path.clone()), at: Arc::default() };
        other.note(Id::new(1, 9));
        seen.note(Id::new(1, 8));
        assert_eq!(Seen::read(Some(&path)), Some(Id::new(1, 9)), "another process stored a later position");
        seen.forget();
        assert_eq!((seen.position(), Seen::read(Some(&path))), (None, None));
    }
}
