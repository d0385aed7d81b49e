//! The progress of running imports and resends. It is separate from their responses, which are all or nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use axum::Json;
use axum::extract::State;
use parking_lot::Mutex;
use selvedge_api::invitations::ImportProgress;
use selvedge_broker_context::auth::Caller;
use selvedge_domain::Id;

use crate::Context;

/// Returns the progress of the caller's running import or resend at this broker.
#[utoipa::path(get, operation_id = "import_progress", path = "/api/v1/users/import/progress", tag = "identity",
    responses((status = 200, body = ImportProgress)))]
pub(crate) async fn show(State(context): State<Arc<Context>>, caller: Caller) -> Json<ImportProgress> {
    Json(context.imports.of(caller.id).map_or_else(ImportProgress::default, |progress| progress.0.lock().clone()))
}

/// Each administrator's latest import, for as long as its request holds the [`Progress`].
#[derive(Default)]
pub struct Imports(Mutex<BTreeMap<Id, Weak<Progress>>>);

impl Imports {
    pub fn begin(&self, caller: Id) -> Arc<Progress> {
        let progress = Arc::new(Progress::default());
        progress.step("reading the list", 0);
        let mut running = self.0.lock();
        running.retain(|_, other| other.strong_count() > 0);
        running.insert(caller, Arc::downgrade(&progress));
        progress
    }

    fn of(&self, caller: Id) -> Option<Arc<Progress>> {
        self.0.lock().get(&caller)?.upgrade()
    }
}

#[derive(Default)]
pub struct Progress(Mutex<ImportProgress>);

impl Progress {
    pub fn step(&self, step: &str, total: usize) {
        *self.0.lock() = ImportProgress { step: step.to_owned(), done: 0, total };
    }

    /// Begins a step that advances as its rows are taken.
    pub fn count<T>(&self, step: &str, rows: Vec<T>) -> impl Iterator<Item = T> {
        self.step(step, rows.len());
        rows.into_iter().inspect(move |_| self.0.lock().done += 1)
    }
}
