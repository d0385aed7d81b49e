//! Keeps RocksDB from being closed while the process exits.
//!
//! `exit` destroys RocksDB's global objects. A thread that drops the last reference to a database at that moment would use
//! them and abort the process. Leaving a database open loses nothing: it is recovered as after a crash.

use std::ops::Deref;
use std::sync::Once;
use std::time::Duration;

use parking_lot::RwLock;
use rocksdb::DB;

/// How long an exit waits for databases that are being closed. The disk may hang.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Shared while a database closes; held exclusively, and for good, once the process exits.
static CLOSING: RwLock<()> = RwLock::new(());

/// An open database, which is closed when dropped unless the process is exiting.
pub(super) struct Database(Option<DB>);

impl Database {
    #[expect(unsafe_code, reason = "the standard library cannot run a function at exit")]
    pub(super) fn new(db: DB) -> Self {
        static REGISTER: Once = Once::new();
        // Only now, so that it runs before the destructors of the objects that opening the database has created.
        // SAFETY: the function lives as long as the process, and does not unwind.
        REGISTER.call_once(|| _ = unsafe { libc::atexit(forbid_closing) });
        Self(Some(db))
    }
}

extern "C" fn forbid_closing() {
    std::mem::forget(CLOSING.try_write_for(CLOSE_TIMEOUT));
}

impl Deref for Database {
    type Target = DB;

    fn deref(&self) -> &DB {
        self.0.as_ref().expect("it is taken only when dropped")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _closing = CLOSING.read();
        self.0 = None;
    }
}
