//! Turns phone access on and off.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::phones::{DisablePhones, EnablePhones, PhoneAccessView, PhonesEnabled};
use selvedge_api::publish::BuiltInPortal;
use selvedge_broker_audit::clipped;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_context::{Problem, spelling};
use selvedge_broker_core::phones::new_key;
use selvedge_broker_jobs::health::phones::outdated_note;
use selvedge_domain::command::{Apply, ApplyPut, Body, SetPhoneAccess};
use selvedge_domain::name::Host;
use selvedge_domain::rows::{PhoneAccess, PortalGroup, Segment, SegmentGroup};
use selvedge_domain::state::{IndexKey, Unnamed};
use selvedge_domain::words::host_and_port;
use selvedge_domain::{Asker, Id, State as Applied, spec};
use selvedge_types::phone::PORT;

use super::{find_access, not_found, several_groups, status, url};
use crate::Context;

/// Turns on phone access through a portal group, or replaces its settings.
#[utoipa::path(post, operation_id = "enable_phones", path = "/api/v1/phones/enable", tag = "identity",
    request_body = EnablePhones,
    responses((status = 200, body = PhonesEnabled), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn enable(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<EnablePhones>,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let built_in = context.built_in_portal.lock().clone();
    let group = choose_group(&state, request.portal_group.as_deref(), built_in.as_ref())?;
    let built_in = built_in.filter(|portal| portal.group.eq_ignore_ascii_case(&group.spec.name));
    let previous = group.id.and_then(|id| state.phone_access(id));
    let endpoint = parse_endpoint(match (&request.endpoint, &previous, &built_in) {
        (Some(endpoint), ..) => endpoint,
        (_, Some(previous), _) => &previous.endpoint,
        (.., Some(portal)) => &portal.server,
        _ => &group.spec.hostname,
    })?;
    let selection = select(&state, &request, previous)?;

    let group = match group.id {
        Some(_) => group,
        None => create_group(&context, &caller, group.spec).await?,
    };
    let set = SetPhoneAccess { group: group.id(), enabled: true, endpoint, ..selection };
    let target = format!("portal_group/{}", group.id());
    let changed = context.change(&caller, &wanted, "phone.enable", &target, Body::SetPhoneAccess(set)).await?;
    if let Err(problem) = create_key(&context, group.id()).await {
        tracing::debug!(detail = %problem.detail, "left the key for phones to the background task");
    }
    let state = context.newest().await?;
    let mut notes = Vec::new();
    if built_in.is_none() && state.portals_of(group.id()).is_empty() {
        notes.push(format!("portal group `{}` has no portal: add one with `selvedge portal create`", group.spec.name));
    }
    let access = status::views(&context, state).await?.into_iter().find(|it| it.portal_group == group.spec.name);
    let access = access.ok_or_else(|| not_found("portal group", &group.spec.name))?;
    notes.extend(advice(&access));
    let answer = PhonesEnabled { access, url: url(&context), notes, changed: changed.info(&context) };
    Ok(changed.answer(StatusCode::OK, answer))
}

/// Turns off phone access and closes the phones' sessions. Their configurations work again once it is turned on.
#[utoipa::path(post, operation_id = "disable_phones", path = "/api/v1/phones/disable", tag = "identity",
    request_body = DisablePhones,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn disable(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<DisablePhones>,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let access = find_access(&state, request.portal_group.as_deref())?;
    let target = format!("portal_group/{}", access.group);
    let set = SetPhoneAccess { enabled: false, replace_key: request.replace_key, ..current(access) };
    let changed = context.change(&caller, &wanted, "phone.disable", &target, Body::SetPhoneAccess(set)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// The group has no ID if it has yet to be created.
fn choose_group(state: &Applied, name: Option<&str>, built_in: Option<&BuiltInPortal>) -> Result<PortalGroup, Problem> {
    let is_meant = |own: &str| name.is_none_or(|name| own.eq_ignore_ascii_case(name));
    let mut groups = Vec::from_iter(state.rows::<PortalGroup>().filter(|group| is_meant(&group.spec.name)));
    if groups.len() > 1 {
        groups.retain(|group| state.phone_access(group.id()).is_some());
        if groups.len() != 1 {
            return Err(several_groups());
        }
    }
    let new = built_in.filter(|portal| is_meant(&portal.group)).map(BuiltInPortal::new_group);
    groups.pop().or(new.map(|spec| PortalGroup { id: None, spec })).ok_or_else(|| match name {
        Some(name) => not_found("portal group", name),
        None => Problem::conflict(selvedge_api::publish::NO_PORTAL),
    })
}

/// Returns `HOST:PORT`.
fn parse_endpoint(text: &str) -> Result<String, Problem> {
    let invalid = || Problem::invalid("set `endpoint` to the portals' public address, such as vpn.example.com:51820");
    let (host, port) = host_and_port(text).map_err(|_| invalid())?;
    // A URL would imply a TCP port.
    if text.contains(['/', '\\', '@', '?', '#']) || port == Some(0) {
        return Err(invalid());
    }
    let port = port.unwrap_or(PORT);
    Ok(match Host::parse(&host).map_err(|_| invalid())? {
        Host::Address(address) if address.is_unspecified() => return Err(invalid()),
        Host::Address(IpAddr::V6(address)) => format!("[{address}]:{port}"),
        host => format!("{host}:{port}"),
    })
}

/// A command with the requested groups and applications.
fn select(state: &Applied, request: &EnablePhones, previous: Option<PhoneAccess>) -> Result<SetPhoneAccess, Problem> {
    let names_applications = !request.applications.is_empty() || !request.application_groups.is_empty();
    if request.groups.is_empty() {
        let kept = previous.filter(|_| !names_applications && !request.all_applications);
        let why = "name the `groups` whose members may use phones, and the applications that they may reach";
        return kept.map(current).ok_or_else(|| Problem::invalid(why));
    }
    if names_applications == request.all_applications {
        return Err(Problem::invalid("choose either some `applications` or `all_applications`"));
    }
    let application = |name: &String| {
        state.find::<Segment>(IndexKey::name(name)).map(|row| row.id()).ok_or_else(|| not_found("application", name))
    };
    let application_group = |name: &String| {
        let found = state.find::<SegmentGroup>(IndexKey::name(name));
        found.map(|row| row.id()).ok_or_else(|| not_found("application group", name))
    };
    Ok(SetPhoneAccess {
        groups: request.groups.iter().map(|name| group_id(state, name)).collect::<Result<_, _>>()?,
        all_applications: request.all_applications,
        applications: request.applications.iter().map(application).collect::<Result<_, _>>()?,
        application_groups: request.application_groups.iter().map(application_group).collect::<Result<_, _>>()?,
        ..SetPhoneAccess::default()
    })
}

fn group_id(state: &Applied, name: &str) -> Result<Id, Problem> {
    match state.group_named(&spelling::known(name, |form| state.group_named(form).is_ok())) {
        Ok(group) => Ok(group.id()),
        Err(Unnamed::Unknown) => Err(not_found("group", name)),
        Err(Unnamed::Ambiguous) => {
            Err(Problem::invalid(format!("several directories have the group `{}`: use directory/name", clipped(name))))
        }
    }
}

/// The stored settings as a command.
fn current(access: PhoneAccess) -> SetPhoneAccess {
    let PhoneAccess { group, enabled, endpoint, groups, all_applications, applications, application_groups, .. } =
        access;
    SetPhoneAccess {
        replace_key: false,
        group,
        enabled,
        endpoint,
        groups,
        all_applications,
        applications,
        application_groups,
    }
}

async fn create_group(
    context: &Arc<Context>,
    caller: &Caller,
    group: spec::PortalGroup,
) -> Result<PortalGroup, Problem> {
    let name = group.name.clone();
    let puts = vec![ApplyPut::new(spec::Object::PortalGroup(group), None)];
    let body = Body::Apply(Apply { puts, reason: "for phone access".to_owned(), ..Apply::default() });
    let changed = context.change(caller, &Wanted::default(), "apply", &format!("PortalGroup/{name}"), body).await?;
    let state = changed.state(context)?;
    state.find::<PortalGroup>(IndexKey::name(&name)).ok_or_else(|| not_found("portal group", &name))
}

/// Creates a missing key now, so that a phone can be added as soon as the request returns.
async fn create_key(context: &Context, group: Id) -> Result<(), Problem> {
    let state = context.cluster.state();
    if state.phone_access(group).is_some_and(|access| access.public_key.is_empty()) {
        let key = new_key(&context.secrets, &state, group)
            .map_err(|error| Problem::unavailable("no_phone_key", error.to_string()))?;
        context.cluster.propose(Asker::BROKER, Body::SetPhoneKey(key), None).await?;
    }
    Ok(())
}

fn advice(access: &PhoneAccessView) -> impl Iterator<Item = String> {
    let firewall = access.endpoint.rsplit_once(':').map(|(host, port)| {
        format!("open UDP port {port} of {host} in your firewall, and publish it if the portal runs in a container")
    });
    let trust = "encryption ends at the portal: its server can read phones' traffic, and act for any signed-in phone";
    [firewall, Some(trust.to_owned()), outdated_note(access)].into_iter().flatten()
}
