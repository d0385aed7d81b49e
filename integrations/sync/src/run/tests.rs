//! Whole runs between stand-ins for Google and for the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router};
use parking_lot::Mutex;
use selvedge_api::sync::{SyncOutcome, SyncRun, SyncState};
use serde_json::{Value, json};

use crate::config::{Config, Source};
use crate::google::stand_in::{StandIn, error, reply};
use crate::scim::Client;

/// Keeps users and groups, but no memberships.
#[derive(Default)]
struct Cluster {
    resources: BTreeMap<String, Vec<Value>>,
    denied: Vec<&'static str>,
    /// Requests for this path get a 429 that outlasts the retries.
    unavailable: &'static str,
    /// The next creation is made, but gets a 429.
    loses_outcome: bool,
    writes: Vec<String>,
}

struct Office {
    google: StandIn,
    cluster: Arc<Mutex<Cluster>>,
    client: Client,
}

impl Office {
    /// Google has the users `0` to `9`, of whom `1` is in the group `ops`.
    async fn start() -> Self {
        let user = |n| {
            json!({
                "id": format!("{n}"), "primaryEmail": format!("{n}@a.test"), "customerId": "C1",
                "orgUnitPath": "/Staff", "suspended": false,
            })
        };
        let lists = json!({
            "users": Vec::from_iter((0..10).map(user)),
            "groups": [{"id": "ops", "email": "ops@a.test"}],
            "groups/ops/members": [{"type": "USER", "id": "1"}],
        });
        let cluster = Arc::<Mutex<Cluster>>::default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::unencrypted(format!("http://{}", listener.local_addr().unwrap()));
        let routes: Router = Router::new().route("/{*path}", axum::routing::any(scim)).with_state(cluster.clone());
        selvedge_proto::spawn(async move { axum::serve(listener, routes).await });
        Self { google: StandIn::start(serde_json::from_value(lists).unwrap()).await, cluster, client }
    }

    async fn run(&self) -> SyncRun {
        self.cluster.lock().writes.clear();
        let source = Source::Google(self.google.settings("org_units = ['/Staff']"));
        let state = SyncState { scope: source.scope(), ..SyncState::default() };
        let config = Config { url: String::new(), pin: None, ca: None, token_file: "".into(), interval_s: 60, source };
        Box::pin(super::run(&self.client, &config, &state, 1)).await
    }

    /// The IDs of the active users, in order.
    fn active(&self) -> String {
        let cluster = self.cluster.lock();
        let active = cluster.resources["Users"].iter().filter(|user| user["active"] == true);
        let mut ids = Vec::from_iter(active.map(|user| user["externalId"].as_str().unwrap()));
        ids.sort_unstable();
        ids.concat()
    }

    fn edit_users(&self, edit: impl FnOnce(&mut Vec<Value>)) {
        edit(self.google.workspace.lock().lists.get_mut("users").unwrap());
    }
}

async fn scim(
    State(cluster): State<Arc<Mutex<Cluster>>>,
    method: Method,
    Path(path): Path<String>,
    Query(query): Query<BTreeMap<String, String>>,
    body: String,
) -> Response {
    let try_again = |seconds| (StatusCode::TOO_MANY_REQUESTS, [("retry-after", seconds)]).into_response();
    let cluster = &mut *cluster.lock();
    if path == cluster.unavailable {
        return try_again("3600");
    }
    if path == "Sync/denied-groups" {
        return Json(&cluster.denied).into_response();
    }
    let (kind, id) = path.split_once('/').unwrap_or((&path, ""));
    let resources = cluster.resources.entry(kind.to_owned()).or_default();
    if method == Method::GET {
        let is_match = |resource: &&Value| {
            query.get("filter").is_none_or(|filter| *filter == format!("externalId eq {}", resource["externalId"]))
        };
        return Json(json!({"Resources": Vec::from_iter(resources.iter().filter(is_match))})).into_response();
    }
    let mut body: Value = serde_json::from_str(&body).unwrap();
    cluster.writes.push(format!("{method} {kind}"));
    if let Some(resource) = resources.iter_mut().find(|resource| resource["id"] == id) {
        resource["active"] = json!(body["active"] == true);
        return Json(&*resource).into_response();
    }
    if resources.iter().any(|resource| resource["externalId"] == body["externalId"]) {
        return StatusCode::CONFLICT.into_response();
    }
    body["id"] = json!(format!("1-{}", resources.len()));
    body["meta"] = json!({"version": "W/\"1\""});
    body["members"] = json!([]);
    resources.push(body.clone());
    if std::mem::take(&mut cluster.loses_outcome) { try_again("0") } else { Json(body).into_response() }
}

#[tokio::test]
async fn a_deleted_user_is_disabled_whatever_else_fails_and_nothing_else_changes() {
    let office = Office::start().await;
    office.run().await;
    let untyped = reply(200, json!({"kind": "admin#directory#members", "members": [{"id": "1"}]}));
    // User `0` only leaves the selection.
    office.edit_users(|users| users[0]["orgUnitPath"] = "/".into());
    for (page, response, unavailable, active) in [
        ("groups/ops/members@0", untyped, "", "012345678"),
        ("groups@0", error(400, "badRequest"), "", "01234567"),
        ("", error(400, "unused"), "Groups", "0123456"),
        ("", error(400, "unused"), "Sync/denied-groups", "012345"),
        // Nothing shows that the user is not on the missing page.
        ("users@2", error(400, "badRequest"), "", "012345"),
    ] {
        office.edit_users(|users| drop(users.pop()));
        office.google.intercept(move |at, _| (at == page).then(|| response.clone()));
        office.cluster.lock().unavailable = unavailable;
        assert_eq!(office.run().await.outcome, SyncOutcome::Failed);
        assert_eq!(office.active(), active);
        assert!(office.cluster.lock().writes.iter().all(|write| write == "PATCH Users"));
    }
    office.google.intercept(|_, _| None);
    office.edit_users(|users| users[1]["suspended"] = Value::Null);
    assert_eq!(office.run().await.outcome, SyncOutcome::Failed);
    assert_eq!(office.active(), "01234");
}

#[tokio::test]
async fn a_failure_to_disable_one_user_delays_no_other() {
    let office = Office::start().await;
    office.run().await;
    let first = {
        let mut cluster = office.cluster.lock();
        cluster.unavailable = "Users/1-0";
        cluster.resources["Users"][0]["externalId"].clone()
    };
    office.edit_users(|users| users.iter_mut().for_each(|user| user["suspended"] = true.into()));
    let run = office.run().await;
    assert_eq!((run.outcome, run.changed), (SyncOutcome::Failed, 9));
    assert_eq!(first, office.active());
}

#[tokio::test]
async fn a_large_removal_holds_only_the_users_who_still_exist() {
    let office = Office::start().await;
    office.run().await;
    office.edit_users(|users| {
        users.truncate(8);
        users[2..].iter_mut().for_each(|user| user["orgUnitPath"] = "/".into());
    });
    let run = office.run().await;
    assert_eq!((run.outcome, run.pending_count), (SyncOutcome::Held, 6));
    assert_eq!(office.active(), "01234567");

    office.edit_users(|users| users.truncate(2));
    let run = office.run().await;
    assert_eq!(run.outcome, SyncOutcome::Applied);
    assert!(run.warnings[0].starts_with("6 of 8 active users no longer exist"), "{run:?}");
    assert_eq!(office.active(), "01");
}

#[tokio::test]
async fn an_import_writes_only_denied_users_twice_and_survives_an_unknown_outcome() {
    let office = Office::start().await;
    *office.cluster.lock() = Cluster { denied: vec!["1-0"], loses_outcome: true, ..Cluster::default() };
    let run = office.run().await;
    assert_eq!(run.outcome, SyncOutcome::Applied, "{run:?}");
    assert_eq!(office.active(), "0123456789");
    let expected = [&["POST Groups"; 2][..], &["POST Users"; 10], &["PATCH Groups", "PUT Users"]].concat();
    assert_eq!(office.cluster.lock().writes, expected);
}
