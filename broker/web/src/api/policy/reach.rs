//! Who can reach an application, and what a user or workload can reach.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::explain::{PrincipalView, ReachableView, WhatCan, WhoCan};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Params;
use selvedge_broker_context::read::Seen;
use selvedge_domain::name::{Host, Pattern};
use selvedge_domain::policy::{self, Context as Circumstances, Outlook, Principal};
use selvedge_domain::rows::{Directory, PortRange, PortalToken, Segment, Transport, User, WebApplication, Workload};
use selvedge_domain::segment::{Endpoint, parse_network, transport_name};
use selvedge_domain::{Id, State as Applied};
use serde::Deserialize;
use utoipa::IntoParams;

use super::exits::exit_named;
use super::explain::{Asked, behind_portal, endpoint, principal};
use super::situation::{circumstances, in_each_browser, of_program, on_each_device, outlook};
use crate::Context;
use crate::api::ROWS_MAX;
use crate::api::audit::past;

/// The application in question.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Application {
    /// Host name or address.
    host: String,
    /// Port.
    port: u16,
    /// `tcp` (default) or `udp`.
    transport: Option<String>,
    /// An account on the server. Ignored unless the application has a `credential`.
    account: Option<String>,
    /// Name of the connector group whose exit the connection goes through.
    exit: Option<String>,
    /// As of this time: RFC 3339, or a day for its end in UTC. By default now.
    at: Option<String>,
}

/// Lists who can reach an application, and what that depends on.
#[utoipa::path(get, path = "/api/v1/reach/who", tag = "policy", params(Application),
    responses((status = 200, body = WhoCan), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn who_can(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
    Params(application): Params<Application>,
) -> Result<Json<WhoCan>, Problem> {
    let Application { host, port, transport, account, exit, at } = application;
    let state = past::state(&context, caller.scope.as_ref(), state, at.as_deref()).await?;
    let endpoint =
        endpoint(&behind_portal(&state, Asked { host: Some(host), port: Some(port), transport, ..Asked::default() }))?;
    let task = tokio::task::spawn_blocking(move || {
        crate::api::people::leads::check_endpoint(&context, &state, &caller, &endpoint)?;
        let indexes = context.decider.indexes(&state);
        let exit = exit.filter(|name| !name.is_empty()).map(|name| exit_named(&state, &name)).transpose()?;
        let segments = indexes.segments.for_request(&Circumstances { exit, ..Circumstances::default() });
        if segments.matched(&endpoint).is_empty() {
            return Err(Problem::not_found("no application matches this host and port"));
        }
        let account = super::explain::account(&context, &state, &endpoint, &Asked { account, ..Asked::default() })?;
        let is_published = exit.is_none() && account.is_none() && published(&state).contains(&endpoint);
        let mut answer = WhoCan { count: 0, principals: Vec::new() };
        for principal in policy::might_reach(&state, &segments, &indexes.policies, &endpoint) {
            let on = |known| {
                outlook(
                    &context,
                    &state,
                    principal,
                    &endpoint,
                    &Circumstances { exit, account: account.clone(), ..known },
                )
            };
            let browser = if is_published { in_each_browser(&context, &state, principal) } else { Vec::new() };
            let program = as_program(&context, &state, principal, &endpoint);
            let devices = on_each_device(&context, &state, principal)?;
            let Outlook { allowed_in, depends_on } =
                Outlook::best(devices.iter().cloned().chain(browser).chain(program).map(on));
            if let Some(allowed) = allowed_in {
                answer.count += 1;
                if answer.principals.len() < ROWS_MAX {
                    let allowed = Circumstances { account: None, ..allowed };
                    let each = Vec::from_iter(devices.into_iter().chain(has_client(&allowed).then_some(allowed)));
                    let accounts = accounts(&context, &state, principal, &endpoint, &each);
                    answer.principals.push(PrincipalView { accounts, depends_on, ..view(&state, principal) });
                }
            }
        }
        Ok(Json(answer))
    });
    task.await.map_err(|error| Problem::internal(&error))?
}

/// Browsers get no credentials for servers.
fn has_client(circumstances: &Circumstances) -> bool {
    circumstances.client_type != "browser"
}

/// The accounts that a principal has in any of these circumstances, and then those that depend on what these leave open.
pub(crate) fn accounts(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    each: &[Circumstances],
) -> Vec<String> {
    let granted = granted(context, state, principal, endpoint, each);
    let mut conditional = BTreeSet::new();
    for known in each {
        let withheld = accounts_in(context, state, principal, endpoint, known).into_iter().flat_map(|own| own.withheld);
        conditional.extend(withheld.filter(|account| !granted.contains(account)).filter(|account| {
            let asking = Circumstances { account: Some(account.clone()), ..known.clone() };
            outlook(context, state, principal, endpoint, &asking).allowed_in.is_some()
        }));
    }
    let conditional = policy::Accounts::describe(&conditional).into_iter().map(|name| format!("{name} (conditional)"));
    policy::Accounts::describe(&granted).into_iter().chain(conditional).collect()
}

/// None if the principal may not connect, or the application has no accounts.
pub(super) fn accounts_in(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    circumstances: &Circumstances,
) -> Option<policy::Accounts> {
    let indexes = context.decider.indexes(state);
    indexes.segments.matched(endpoint).iter().find_map(|matched| policy::server_kind(state, matched.segment))?;
    let request = policy::Request { principal, endpoint: endpoint.clone(), context: circumstances.clone() };
    policy::Accounts::of(state, &indexes.segments, &indexes.policies, &request)
}

pub(crate) fn granted(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    each: &[Circumstances],
) -> BTreeSet<policy::Account> {
    let all = each.iter().filter_map(|known| accounts_in(context, state, principal, endpoint, known));
    all.flat_map(|accounts| accounts.granted).collect()
}

/// The circumstances of an anonymous caller, or of a workload that has a token for this endpoint.
fn as_program(context: &Context, state: &Applied, principal: Principal, endpoint: &Endpoint) -> Option<Circumstances> {
    let is_for_it = |token: &PortalToken| {
        state.by_id::<WebApplication>(token.application).is_some_and(|row| row.endpoint(state).as_ref() == Ok(endpoint))
    };
    let is_program = match principal {
        Principal::Workload(id) => {
            let tokens = state.portal_tokens_of(id, past::now_ms(context, state));
            tokens.iter().filter(|token| token.departed_maker(state).is_none()).any(is_for_it)
        }
        other => matches!(other, Principal::Anonymous(_)),
    };
    is_program.then(|| of_program(context, state, principal, endpoint))
}

/// What browsers can reach through portals.
pub(crate) fn published(state: &Applied) -> BTreeSet<Endpoint> {
    state.rows::<WebApplication>().filter_map(|application| application.endpoint(state).ok()).collect()
}

pub(crate) fn view(state: &Applied, principal: Principal) -> PrincipalView {
    let (id, name, directory) = match principal {
        Principal::User(id) => {
            let user = state.by_id::<User>(id).unwrap_or_default();
            let directory = user.directory.and_then(|id| state.by_id::<Directory>(id)).map(|row| row.name);
            (principal.to_string(), user.user_name, directory)
        }
        Principal::Anonymous(id) => {
            let name = state.by_id::<WebApplication>(id).map(|row| row.spec.name).unwrap_or_default();
            (principal.to_string(), format!("anonymous ({name})"), None)
        }
        Principal::Workload(id) | Principal::Device(id) => {
            (format!("workload/{id}"), state.by_id::<Workload>(id).map(|row| row.name).unwrap_or_default(), None)
        }
    };
    PrincipalView { id, name, directory, accounts: Vec::new(), depends_on: BTreeSet::new() }
}

/// Whose access is in question.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Whose {
    /// User, as `userName` or `directory/userName`.
    user: Option<String>,
    /// Name of a workload.
    workload: Option<String>,
    /// ID of the user's device; if omitted, any on which the user is signed in.
    device: Option<String>,
    /// As of this time: RFC 3339, or a day for its end in UTC. By default now.
    at: Option<String>,
}

/// Lists what a user or workload can reach, and what that depends on.
#[utoipa::path(get, path = "/api/v1/reach/what", tag = "policy", params(Whose),
    responses((status = 200, body = WhatCan), (status = 404, body = Problem)))]
pub(crate) async fn what_can(
    State(context): State<Arc<Context>>,
    Seen(state): Seen,
    caller: Caller,
    Params(whose): Params<Whose>,
) -> Result<Json<WhatCan>, Problem> {
    let Whose { user, workload, device, at } = whose;
    let state = past::state(&context, caller.scope.as_ref(), state, at.as_deref()).await?;
    let principal = principal(&state, &Asked { user, workload, ..Asked::default() })?;
    let browser = if device.is_none() { in_each_browser(&context, &state, principal) } else { Vec::new() };
    let each = match device {
        Some(device) => vec![circumstances(&context, &state, principal, Some(&device))?],
        None => on_each_device(&context, &state, principal)?,
    };
    let task = tokio::task::spawn_blocking(move || {
        let published = published(&state);
        let reaches = |host: &Host, range: &PortRange, exit: Option<Id>| {
            let (transport, port) = (Transport::try_from(range.transport).ok()?, u16::try_from(range.first).ok()?);
            let endpoint = Endpoint { host: host.clone(), port, transport };
            let program =
                published.contains(&endpoint).then(|| as_program(&context, &state, principal, &endpoint)).flatten();
            let each = each.iter().chain(browser.iter().filter(|_| published.contains(&endpoint))).chain(&program);
            let on = |known: &Circumstances| {
                outlook(&context, &state, principal, &endpoint, &Circumstances { exit, ..known.clone() })
            };
            let best = Outlook::best(each.map(on));
            Some((endpoint, best.allowed_in?, best.depends_on))
        };
        let mut applications = Vec::new();
        for segment in state.rows::<Segment>() {
            let (mut hosts, mut ports) = (BTreeSet::new(), BTreeSet::new());
            let mut own = Vec::new();
            let mut depends_on = BTreeSet::new();
            let exit = segment.connector_groups.first().copied().filter(|_| segment.exit);
            let mut samples = samples(&segment);
            if samples.is_empty() {
                samples.extend(policy::sample_hosts(&segment).into_iter().map(|host| ("*".to_owned(), host)));
            }
            for (written, host) in samples {
                for range in &segment.ports {
                    let Some((endpoint, allowed, conditions)) = reaches(&host, range, exit) else { continue };
                    if own.is_empty() && segment.credential != 0 {
                        let each = Vec::from_iter(each.iter().cloned().chain(has_client(&allowed).then_some(allowed)));
                        own = accounts(&context, &state, principal, &endpoint, &each);
                    }
                    depends_on.extend(conditions);
                    hosts.insert(written.clone());
                    ports.insert((range.first, range.last, range.transport));
                }
            }
            if !hosts.is_empty() {
                let (hosts, ports) = (hosts.into_iter().collect(), ports.into_iter().map(port_text).collect());
                applications.push(ReachableView { segment: segment.name, hosts, ports, accounts: own, depends_on });
            }
        }
        applications.sort_by(|a, b| a.segment.cmp(&b.segment));
        Json(WhatCan { applications })
    });
    task.await.map_err(|error| Problem::internal(&error))
}

/// A host for each pattern and network of a segment.
pub(crate) fn samples(segment: &Segment) -> Vec<(String, Host)> {
    let host = |written: &String| match Pattern::parse(written).ok()? {
        Pattern::Exact(name) => Some((written.clone(), Host::Name(name))),
        _ => Some((written.clone(), Host::parse(&written.replacen('*', "any", 1)).ok()?)),
    };
    let network = |written: &String| Some((written.clone(), Host::Address(parse_network(written)?.addr())));
    segment.hosts.iter().filter_map(host).chain(segment.networks.iter().filter_map(network)).collect()
}

fn port_text((first, last, transport): (u32, u32, i32)) -> String {
    let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
    match Transport::try_from(transport) {
        Ok(Transport::Udp) => format!("{ports}/{}", transport_name(Transport::Udp)),
        _ => ports,
    }
}
