//! The private zones, names and networks that a client last received, for a start without a broker.
//!
//! **Invariant:** they only keep names and traffic off the local network. Brokers decide every lookup and session.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_proto::control::Zones;
use selvedge_proto::{private_file, state_file};
use serde::{Deserialize, Serialize};

pub(crate) const FILE_NAME: &str = "zones.json";

pub(crate) struct Store {
    path: PathBuf,
    newest: Mutex<Option<Zones>>,
    /// Held while the file is written, so that older zones cannot overtake newer ones.
    writing: Mutex<()>,
}

/// [`Zones`] without the exits, which stop no leak.
#[derive(Serialize, Deserialize)]
struct Stored {
    zones: Vec<String>,
    names: Vec<String>,
    pass: Vec<String>,
    wildcards: Vec<String>,
    networks: Vec<String>,
    search: Vec<String>,
    internet: Vec<String>,
    sign_in_hosts: Vec<String>,
}

impl Store {
    /// A damaged file does not stop the client: the next broker's zones replace it.
    pub(crate) fn open(dir: &Path) -> Arc<Self> {
        let path = dir.join(FILE_NAME);
        let stored = state_file::or_report(state_file::json::<Stored>(&path, state_file::REBUILT));
        Arc::new(Self { path, newest: Mutex::new(stored.map(Zones::from)), writing: Mutex::new(()) })
    }

    /// Replaces the zones, and saves them in the background if they have changed.
    pub(crate) fn keep(self: &Arc<Self>, zones: &Zones) {
        let zones = Some(Zones { exits: Vec::new(), awaits_approval: false, ..zones.clone() });
        let mut newest = self.newest.lock();
        if *newest == zones {
            return;
        }
        *newest = zones;
        let store = self.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = store.save() {
                tracing::warn!(%error, "cannot save the private zones, which a start without a broker needs");
            }
        });
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Zones) -> T) -> Option<T> {
        self.newest.lock().as_ref().map(read)
    }

    fn save(&self) -> std::io::Result<()> {
        let _writing = self.writing.lock();
        let Some(zones) = self.read(Zones::clone) else { return Ok(()) };
        private_file::replace(&self.path, &serde_json::to_vec(&Stored::from(zones))?)
    }
}

impl From<Zones> for Stored {
    fn from(zones: Zones) -> Self {
        let Zones {
            zones,
            names,
            pass,
            wildcards,
            networks,
            search,
            internet,
            sign_in_hosts,
            exits: _,
            awaits_approval: _,
        } = zones;
        Self { zones, names, pass, wildcards, networks, search, internet, sign_in_hosts }
    }
}

impl From<Stored> for Zones {
    fn from(stored: Stored) -> Self {
        let Stored { zones, names, pass, wildcards, networks, search, internet, sign_in_hosts } = stored;
        Self { zones, names, pass, wildcards, networks, search, internet, sign_in_hosts, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use selvedge_proto::control::Exit;

    use super::*;
    use crate::state::State;

    #[test]
    fn zones_outlast_a_restart_but_not_the_enrolment() {
        let dir = tempfile::tempdir().unwrap();
        let stored = || Store::open(dir.path()).read(Zones::clone);
        assert_eq!(stored(), None);
        let zones = Zones {
            zones: vec!["internal".into()],
            names: vec!["hr.corp.test".into()],
            wildcards: vec!["lab.test".into()],
            networks: vec!["10.1.0.0/16".into()],
            ..Zones::default()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let store = Store::open(dir.path());
        runtime.block_on(async { store.keep(&Zones { exits: vec![Exit::default()], ..zones.clone() }) });
        store.save().unwrap();
        // Waits for the write in the background.
        drop(runtime);
        assert_eq!(stored(), Some(zones));
        State::forget(dir.path()).unwrap();
        assert_eq!(stored(), None);
    }
}
