//! The console: pages for administrators, and one for every user, rendered from what every broker's admin API answers.
//!
//! **Invariant:** the console has no permissions of its own. It passes on the visitor's credential, and each broker checks
//! that.
//! **Invariant:** text from elsewhere is always rendered as text: the templates escape it.

mod access_map;
mod access_review;
mod act;
mod activity;
mod administrators;
mod agents;
mod applications;
mod assets;
mod attention;
mod audit;
mod bulk;
mod ca;
mod channels;
mod chart;
mod cluster;
mod connectors;
mod credentials;
mod days;
mod devices;
mod directories;
mod directory_sync;
mod discover;
mod editor;
mod end_dates;
mod find;
mod flow_map;
mod flows;
mod form;
mod frame;
mod group;
mod guides;
mod history;
mod input;
mod invitations;
mod joining;
mod keys;
mod lead;
mod lifecycle;
mod listing;
mod live;
mod made;
mod map;
mod map_labels;
mod meaning;
mod names;
mod navigation;
mod objects;
mod once;
mod outages;
mod overview;
mod people;
mod phones;
mod policies;
mod preview;
mod receivers;
mod recent;
mod recent_changes;
mod related_policies;
mod requests;
mod review;
mod session_path;
mod sessions;
mod shown_once;
mod start;
mod target;
mod tasks;
mod team;
#[doc(hidden)]
pub mod testing;
mod trials;
mod updates;
mod user_list;
mod visitor;
mod why;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{MethodRouter, get, post};
use selvedge_broker_web::{Console, Context, Need, Route};

/// The console's routes, for the web listener.
pub fn console() -> Console {
    let submissions = once::Submissions::new();
    let with_keys = |routes: Vec<Route>| {
        let layer = from_fn_with_state(submissions.clone(), once::layer);
        routes.into_iter().map(|route| Route { handlers: route.handlers.route_layer(layer.clone()), ..route }).collect()
    };
    Console { routes: with_keys(routes()), live: with_keys(live_pages()) }
}

/// All pages. Each checks the visitor's credential by asking the admin API.
fn routes() -> Vec<Route> {
    let mut routes = live_pages();
    routes.extend([
        route("/console/access-review", get(access_review::page)),
        route("/console/act", post(act::act)),
        route("/console/activity", get(activity::page)),
        route("/console/administrators", get(administrators::page)),
        route("/console/audit/export", get(audit::export::download)),
        route("/console/audit/record", get(audit::record)),
        route("/console/browser-access", get(objects::browser_access)),
        route(bulk::PATH, post(bulk::send)),
        route("/console/console.js", get(assets::script)),
        route("/console/credentials", get(credentials::page)),
        route("/console/devices", get(devices::page)),
        route("/console/devices/device", get(devices::one)),
        route("/console/discover/suggest", post(discover::suggest)),
        route("/console/edit", get(editor::open).post(editor::send)),
        route("/console/edit/preview", post(editor::preview)),
        route("/console/find", get(find::page)),
        route("/console/flows", get(flows::page)),
        route("/console/forms.js", get(assets::forms)),
        route("/console/groups", get(objects::groups)),
        route(group::PATH, get(group::open).post(group::send)),
        route(lifecycle::PATH, get(lifecycle::open).post(lifecycle::send)),
        route("/console/icon.svg", get(assets::icon)),
        route("/console/invitations.js", get(assets::invitations)),
        route("/console/keys", post(keys::create)),
        route("/console/land.svg", get(assets::land)),
        route("/console/live", get(live::follow)),
        route("/console/organisation", get(objects::organisation)),
        route("/console/names", get(form::names::suggest)),
        route("/console/people", get(user_list::page)),
        route("/console/people/export", get(user_list::export)),
        route(
            "/console/people/invite",
            get(invitations::open)
                .post(invitations::send)
                .layer(DefaultBodyLimit::max(selvedge_broker_web::ADMIN_BODY_BYTES_MAX)),
        ),
        route("/console/people/invite/progress", get(invitations::progress)),
        route(names::PATH, get(names::page).post(names::settle)),
        route("/console/people/user", get(people::user)),
        route("/console/people/workload", get(people::workload)),
        route(phones::PATH, get(phones::page)),
        route("/console/policies", get(policies::page)),
        route("/console/policies/apply", post(review::apply)),
        route("/console/policies/change", get(history::one)),
        route("/console/policies/edit", get(review::edit)),
        route("/console/policies/history", get(history::page)),
        route("/console/policies/review", post(review::review)),
        route("/console/policies/undo", post(history::undo)),
        route("/console/requests/answer", post(requests::answer)),
        route("/console/requests/new", post(requests::request)),
        route("/console/sessions/session", get(session_path::page)),
        route("/console/sign-in", get(visitor::form).post(visitor::sign_in)),
        route("/console/sign-in/organisation", get(visitor::through_provider)),
        route("/console/sign-out", post(visitor::sign_out)),
        route("/console/sites", get(objects::sites)),
        route("/console/style.css", get(assets::style)),
        route("/console/tables.js", get(assets::tables)),
        route("/console/task", get(tasks::open).post(tasks::send)),
        route(team::PATH, get(team::page)),
        route("/console/times.js", get(assets::times)),
        route("/console/why", get(why::page)),
    ]);
    routes
}

/// The pages that are kept up to date while they are open.
fn live_pages() -> Vec<Route> {
    vec![
        route("/console", get(overview::page).layer(axum::Extension(overview::Shared::default()))),
        route("/console/agents", get(agents::page)),
        route("/console/applications", get(applications::page)),
        route("/console/audit", get(audit::page)),
        route(ca::PATH, get(ca::page)),
        route("/console/cluster", get(cluster::page)),
        route("/console/connectors", get(connectors::page)),
        route("/console/directories", get(directories::page)),
        route("/console/discover", get(discover::page)),
        route("/console/joining", get(joining::part)),
        route("/console/receivers", get(receivers::page)),
        route(channels::PATH, get(channels::page)),
        route("/console/requests", get(requests::page)),
        route("/console/sessions", get(sessions::page)),
        route("/console/start", get(start::page)),
        route(updates::PATH, get(updates::page)),
    ]
}

fn route(path: &str, handlers: MethodRouter<Arc<Context>>) -> Route {
    let handlers = handlers.route_layer(from_fn(visitor::with_way_back));
    Route { path: path.to_owned(), need: Need::Nothing, read: None, handlers }
}
