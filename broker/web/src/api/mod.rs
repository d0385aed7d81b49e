//! The administrators' API: one file per resource, one table of routes.

pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod machines;
pub(crate) mod people;
pub(crate) mod policy;

use std::sync::Arc;

use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Need;
use selvedge_cluster::Mode;
use selvedge_domain::{Id, Permission};
use utoipa::openapi::RefOr;
use utoipa::openapi::path::Paths;
use utoipa::openapi::schema::Schema;
use utoipa_axum::router::UtoipaMethodRouter;
use utoipa_axum::routes;

use super::Context;
use crate::Route;
pub use audit::{activity, flows, review, top};
use audit::{channels, events, receivers, totals};
pub use cluster::health;
pub(crate) use cluster::server_keys;
use cluster::{backups, brokers, ca, certificate, secret_keys, votes};
use machines::{
    agents, deleting, ends, gateways, join_rules, phones, portals, posture, readmissions, sessions, updates,
};
pub use people::group_names::mistyped_group;
pub use people::user_export;
use people::{
    access, accounts, directories, disabling, end_dates, import_progress, invitations, keys, logins, made,
    portal_tokens, requests, sync, whoami,
};
use policy::{config, explain, reach, revisions, simulate, talk};
pub use policy::{steps, usage};

/// An API route with its OpenAPI description.
pub struct Described {
    /// The route.
    pub route: Route,
    /// Its schemas.
    pub schemas: Vec<(String, RefOr<Schema>)>,
    /// Its paths.
    pub paths: Paths,
}

/// All routes of the API with the permission that each requires. A handler missing from this list is not served.
#[doc(hidden)]
pub fn routes() -> Vec<Described> {
    use Permission::{Disable, Enrol, ListKeys, Manage, Own, Read, Report};
    vec![
        for_leads(local(entry(Read, routes!(openapi)))),
        for_leads(cut_off(local(entry(Read, routes!(brokers::show))))),
        cut_off(local(entry(Read, routes!(health::health)))),
        local(entry(Read, routes!(certificate::show))),
        entry(Own, routes!(brokers::settings)),
        entry(Own, routes!(brokers::set_limit)),
        entry(Own, routes!(brokers::raise_version)),
        entry(Manage, routes!(brokers::drain)),
        entry(Own, routes!(brokers::promote)),
        entry(Own, routes!(votes::demote)),
        entry(Own, routes!(votes::autopilot)),
        entry(Own, routes!(brokers::remove)),
        entry(Own, routes!(brokers::transfer)),
        entry(Own, routes!(brokers::set_time)),
        local(entry(Read, routes!(backups::show))),
        local(entry(Read, routes!(backups::list))),
        entry(Manage, routes!(backups::create)),
        entry(Own, routes!(backups::set_key)),
        entry(Read, routes!(updates::status::show)),
        entry(Manage, routes!(updates::start)),
        entry(Manage, routes!(updates::configure)),
        entry(Manage, routes!(updates::pause)),
        entry(Manage, routes!(updates::resume)),
        entry(Manage, routes!(updates::turn_off)),
        entry(Read, routes!(ca::show)),
        entry(Read, routes!(ca::export)),
        entry(Read, routes!(ca::csr)),
        entry(Own, routes!(ca::import)),
        entry(Own, routes!(ca::renew)),
        entry(Own, routes!(ca::rotate)),
        entry(Own, routes!(ca::finish)),
        entry(Own, routes!(ca::roll_back)),
        entry(Read, routes!(secret_keys::list)),
        entry(Own, routes!(secret_keys::rotate)),
        entry(Read, routes!(server_keys::list)),
        entry(Manage, routes!(server_keys::add)),
        entry(Manage, routes!(server_keys::switch)),
        entry(Manage, routes!(server_keys::drop_key)),
        for_leads(entry(Read, routes!(config::list))),
        for_leads(entry(Manage, routes!(config::apply))),
        entry(Read, routes!(policy::applications::list)),
        entry(Read, routes!(revisions::list)),
        for_anybody(entry(Read, routes!(whoami::whoami))),
        entry(Own, routes!(access::list_tokens)),
        entry(Own, routes!(access::create_token)),
        entry(Own, routes!(access::revoke_token)),
        entry(Read, routes!(access::list_directories)),
        entry(Manage, routes!(access::put_directory)),
        entry(Manage, routes!(directories::test)),
        entry(Manage, routes!(people::provisioning::disconnect)),
        entry(Manage, routes!(people::provisioning::dismiss)),
        entry(Manage, routes!(people::provisioning::set_silence_limit)),
        entry(Read, routes!(sync::show)),
        entry(Manage, routes!(sync::confirm)),
        entry(Manage, routes!(sync::stop)),
        entry(Read, routes!(join_rules::list)),
        entry(ListKeys, routes!(keys::list)),
        entry(Enrol, routes!(keys::create)),
        entry(Enrol, routes!(keys::revoke)),
        entry(Read, routes!(people::users)),
        entry(Read, routes!(people::user)),
        entry(Disable, routes!(people::users_preview::preview)),
        entry(Manage, routes!(accounts::add)),
        entry(Manage, routes!(invitations::import)),
        local(entry(Manage, routes!(import_progress::show))),
        entry(Manage, routes!(invitations::resend)),
        entry(Read, routes!(user_export::export)),
        entry(Read, routes!(end_dates::list)),
        entry(Manage, routes!(end_dates::set)),
        entry(Manage, routes!(accounts::reset)),
        entry(Manage, routes!(accounts::regroup)),
        entry(Manage, routes!(accounts::rename)),
        entry(Own, routes!(accounts::set_owner)),
        entry(Manage, routes!(accounts::merge)),
        entry(Disable, routes!(accounts::unlock)),
        entry(Manage, routes!(accounts::delete)),
        for_leads(entry(Read, routes!(people::groups))),
        entry(Own, routes!(people::set_role)),
        entry(Read, routes!(people::names::list)),
        entry(Manage, routes!(people::names::settle)),
        entry(ListKeys, routes!(made::list)),
        entry(Enrol, routes!(made::revoke)),
        entry(Enrol, routes!(made::adopt)),
        entry(Read, routes!(logins::list)),
        entry(Disable, routes!(logins::sign_out)),
        shuts_out(entry(Disable, routes!(disabling::disable))),
        entry(Disable, routes!(disabling::enable)),
        entry(Read, routes!(machines::devices::devices)),
        entry(Disable, routes!(machines::devices::approve)),
        entry(Read, routes!(posture::device_posture)),
        entry(Report, routes!(posture::report_posture)),
        entry(Report, routes!(posture::serials)),
        entry(Read, routes!(ends::workloads)),
        entry(Read, routes!(ends::connectors)),
        entry(Read, routes!(gateways::list)),
        entry(Read, routes!(portals::list)),
        entry(Read, routes!(phones::status::show)),
        entry(Manage, routes!(phones::settings::enable)),
        entry(Manage, routes!(phones::settings::disable)),
        entry(Enrol, routes!(phones::profile::create)),
        entry(ListKeys, routes!(portal_tokens::list)),
        entry(Enrol, routes!(portal_tokens::create)),
        entry(Enrol, routes!(portal_tokens::revoke)),
        entry(Read, routes!(agents::list)),
        entry(Manage, routes!(agents::set_mode)),
        entry(Manage, routes!(agents::confirm)),
        shuts_out(entry(Manage, routes!(ends::revoke))),
        entry(Manage, routes!(ends::move_connector)),
        entry(Manage, routes!(deleting::delete_connector)),
        entry(Manage, routes!(deleting::delete_gateway)),
        entry(Manage, routes!(deleting::delete_agent)),
        entry(Manage, routes!(deleting::delete_portal)),
        entry(Manage, routes!(deleting::delete_workload)),
        entry(Manage, routes!(deleting::delete_device)),
        entry(Manage, routes!(ends::release)),
        entry(Read, routes!(readmissions::list_readmissions)),
        entry(Manage, routes!(readmissions::readmit)),
        for_leads(entry(Read, routes!(explain::explain))),
        entry(Read, routes!(talk::explain)),
        for_anybody(entry(Read, routes!(requests::list, requests::create))),
        for_anybody(entry(Read, routes!(requests::answer))),
        for_anybody(entry(Read, routes!(people::requestable::list))),
        local(entry(Manage, routes!(simulate::simulate))),
        local(entry(Read, routes!(usage::usage))),
        local(entry(Read, routes!(usage::discover))),
        local(entry(Read, routes!(usage::suggest))),
        local(entry(Read, routes!(usage::of_policies))),
        local(entry(Read, routes!(flows::recorded))),
        local(entry(Read, routes!(flows::list))),
        for_leads(entry(Read, routes!(reach::who_can))),
        entry(Read, routes!(reach::what_can)),
        local(entry(Read, routes!(explain::path))),
        for_leads(local(entry(Read, routes!(sessions::sessions)))),
        for_leads(entry(Manage, routes!(sessions::cut_sessions))),
        for_leads(local(entry(Read, routes!(audit::tail)))),
        for_leads(local(entry(Read, routes!(audit::streams)))),
        for_leads(local(entry(Read, routes!(audit::search)))),
        local(entry(Read, routes!(totals::totals))),
        local(entry(Read, routes!(activity::show))),
        local(entry(Read, routes!(top::show))),
        entry(Read, routes!(review::create)),
        entry(Read, routes!(review::create_past)),
        local(entry(Read, routes!(receivers::list))),
        entry(Manage, routes!(receivers::test)),
        entry(Manage, routes!(receivers::resend)),
        entry(Manage, routes!(receivers::dismiss)),
        local(entry(Read, routes!(channels::list))),
        entry(Manage, routes!(channels::test)),
        local(entry(Read, routes!(events::watch))),
        entry(Read, routes!(events::snapshot)),
    ]
}

/// A route that requires a permission. Reads are linearizable by default.
fn entry(permission: Permission, (schemas, paths, handlers): UtoipaMethodRouter<Arc<Context>>) -> Described {
    let path = paths.paths.keys().next().cloned().unwrap_or_default();
    Described {
        route: Route { path, need: Need::Permission(permission), read: Some(Mode::Linearizable), handlers },
        schemas,
        paths,
    }
}

/// Makes reads local by default, for routes about the answering broker itself.
fn local(mut described: Described) -> Described {
    described.route.read = Some(Mode::Local);
    described
}

/// Also serves users who have no role.
fn for_anybody(mut described: Described) -> Described {
    described.route.need = Need::Anybody;
    described
}

/// Also serves team leads. The handler must limit what it reads and does to `Caller::scope`.
fn for_leads(mut described: Described) -> Described {
    described.route.need = match described.route.need {
        Need::Permission(permission) => Need::PermissionOrLead(permission),
        Need::PermissionWhenCutOff(permission) => Need::PermissionOrLeadWhenCutOff(permission),
        other => other,
    };
    described
}

/// Also serves the route on a broker that has lost contact with the cluster.
fn cut_off(mut described: Described) -> Described {
    if let Need::Permission(permission) = described.route.need {
        described.route.need = Need::PermissionWhenCutOff(permission);
    }
    described
}

/// Also serves the route without a quorum. The handler must use `BrokerContext::shutting_out`.
fn shuts_out(mut described: Described) -> Described {
    if let Need::Permission(permission) = described.route.need {
        described.route.need = Need::PermissionToShutOut(permission);
    }
    described
}

/// Returns this OpenAPI document.
#[utoipa::path(get, path = "/api/v1/openapi.json", tag = "api",
    responses((status = 200, description = "OpenAPI 3.1", body = Object)))]
async fn openapi() -> axum::Json<utoipa::openapi::OpenApi> {
    axum::Json(super::openapi::document())
}

/// Most rows in one response.
const ROWS_MAX: usize = 1_000;

/// Parses an ID from a path or query.
fn id_of(text: &str) -> Result<Id, Problem> {
    text.parse().map_err(|error: selvedge_domain::id::ParseError| Problem::invalid(error.to_string()))
}

/// Parses a node ID from a path.
fn node_of(text: &str) -> Result<u64, Problem> {
    text.parse().map_err(|_| Problem::invalid("the node ID must be a decimal number"))
}

fn no_randomness() -> Problem {
    Problem::unavailable("no_randomness", "the system random number generator failed")
}
