//! The progress of running imports and resends. It is separate from their responses, which are all or nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use axum::Json;
use axum::extract::State;
use parking_lot::Mutex;
use selvedge_api::invitations::ImportProgress;
use selvedge_domain::Id;

use crate::Context;
use crate::auth::Caller;

/// Returns the progress of the caller's running import or resend at this broker.
#[utoipa::path(get, operation_id = "import_progress", path = "/api/v1/users/import/progress", tag = "identity",
    responses((status = 200, body = ImportProgress)))]
pub(super) async fn show(State(context): State<Arc<Context>>, caller: Caller) -> Json<ImportProgress> {
    Json(context.imports.of(caller.id).map_or_else(ImportProgress::default, |progress| progress.0.lock().clone()))
}

/// Each administrator's latest import, for as long as its request holds the [`Progress`].
#[derive(Default)]
pub(crate) struct Imports(Mutex<BTreeMap<Id, Weak<Progress>>>);

impl Imports {
    pub(super) fn begin(&self, caller: Id) -> Arc<Progress> {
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
pub(super) struct Progress(Mutex<ImportProgress>);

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

#[cfg(test)]
mod tests {
    use selvedge_domain::rows::Token;
    use selvedge_domain::state::IndexKey;
    use serde_json::json;

    use crate::testing::{OWNER, Server};

    #[tokio::test(flavor = "multi_thread")]
    async fn only_its_caller_sees_the_progress_of_an_import_and_only_while_it_runs() {
        let server = Server::new().await;
        let admin = server.token("admin").await;
        let seen =
            async |token: &str| server.call("GET", "/api/v1/users/import/progress", token, None).await.expect(200);
        let owner = server.context.cluster.state().find::<Token>(IndexKey::name("owner")).unwrap();
        let progress = server.context.imports.begin(owner.id());
        assert_eq!(progress.count("checking rows", vec![1, 2, 3]).nth(1), Some(2));
        assert_eq!(seen(OWNER).await, json!({ "step": "checking rows", "done": 2, "total": 3 }));
        assert_eq!(seen(&admin).await["step"], "");
        server.call("POST", "/api/v1/users/import", OWNER, json!({ "list": "a@x.test" })).await.expect(200);
        assert_eq!(seen(OWNER).await["step"], "");
    }
}
