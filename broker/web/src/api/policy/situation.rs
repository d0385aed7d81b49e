//! What a broker knows about a caller's circumstances, and which of them a question leaves open.

use std::collections::BTreeSet;

use selvedge_broker_context::Problem;
use selvedge_domain::policy::{self, Circumstance, Context as Circumstances, Fact, Outlook, Principal, Request};
use selvedge_domain::rows::{Device, Login, Posture, WebApplication};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State as Applied};

use crate::Context;
use crate::api::audit::past;
use crate::api::id_of;

/// Whether a principal may reach an endpoint, whatever `known` does not say about the connection.
pub(crate) fn outlook(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    known: &Circumstances,
) -> Outlook {
    outlook_with(context, state, principal, endpoint, known, left_open(principal, known))
}

/// For a caller who is always denied: circumstances in which a rule would allow access, so that only a deny stands in the way.
pub(crate) fn allowed_without_denies(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    known: &Circumstances,
) -> Option<Circumstances> {
    let indexes = context.decider.indexes(state);
    let request = Request { principal, endpoint: endpoint.clone(), context: known.clone() };
    let permits = indexes.policies.only_permits();
    Outlook::of(state, &indexes.segments, &permits, &request, &left_open(principal, known)).allowed_in
}

/// What `known` does not say, apart from the sign-in.
fn left_open(principal: Principal, known: &Circumstances) -> BTreeSet<Circumstance> {
    let has_client = ["client", "workload"].contains(&known.client_type.as_str());
    let mut open = BTreeSet::new();
    if known.source.is_none() {
        open.extend([Circumstance::Address, Circumstance::Country, Circumstance::Broker]);
        open.extend(has_client.then_some(Circumstance::Platform));
    }
    if has_client && !known.unknown.contains(&Fact::Program) {
        open.insert(Circumstance::Program);
    }
    if matches!(principal, Principal::Workload(_)) && known.source.is_none() && known.claims.is_empty() {
        open.insert(Circumstance::Claims);
    }
    if known.client_type == "client" && known.device.is_none() {
        open.insert(Circumstance::Device);
    }
    open
}

/// The same if only these circumstances are open, and perhaps the sign-in.
pub(crate) fn outlook_with(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
    known: &Circumstances,
    mut open: BTreeSet<Circumstance>,
) -> Outlook {
    let indexes = context.decider.indexes(state);
    let of = |circumstances: Circumstances, open: &BTreeSet<Circumstance>| {
        let request = Request { principal, endpoint: endpoint.clone(), context: circumstances };
        Outlook::of(state, &indexes.segments, &indexes.policies, &request, open)
    };
    if !matches!(principal, Principal::User(_)) || known.auth_time_ms.is_none() {
        return of(known.clone(), &open);
    }
    let is_there = |login: &Login| match known.device {
        Some(_) => login.device == known.device,
        None => login.browser.is_some() && known.client_type == "browser",
    };
    let Some(login) = valid_logins(state, principal.id()).filter(is_there).max_by_key(|login| login.login_ms) else {
        open.extend([Circumstance::SignIn, Circumstance::Claims]);
        return of(known.clone(), &open);
    };
    let mut outlook = of(known.clone(), &open);
    // `known` assumes a new sign-in, which the user may not have made.
    if let Some(allowed) = &outlook.allowed_in
        && of(as_signed_in(state, principal.id(), allowed, login), &BTreeSet::new()).allowed_in.is_none()
    {
        outlook.depends_on.insert(Circumstance::SignIn);
    }
    outlook
}

/// These circumstances with the age and strength of a real sign-in.
pub(crate) fn as_signed_in(state: &Applied, user: Id, circumstances: &Circumstances, login: Login) -> Circumstances {
    let actual = Circumstances {
        auth_time_ms: Some(login.login_ms),
        auth_methods: Vec::new(),
        auth_levels: Vec::new(),
        ..circumstances.clone()
    };
    actual.with_login(state, user, Some(login))
}

/// A user's sign-ins that have not been ended, on devices that have access.
pub(crate) fn valid_logins(state: &Applied, user: Id) -> impl Iterator<Item = Login> {
    let has_access =
        |id| state.by_id::<Device>(id).is_some_and(|device| !(device.revoked || device.disabled || device.unapproved));
    state
        .logins_of(user)
        .into_iter()
        .filter(move |login| state.user_in(login).is_some() && login.device.is_none_or(has_access))
}

/// The circumstances of a principal on each device on which they are logged in; if none of them has the client,
/// also on one that does and satisfies every posture profile.
pub(crate) fn on_each_device(
    context: &Context,
    state: &Applied,
    principal: Principal,
) -> Result<Vec<Circumstances>, Problem> {
    let user = match principal {
        Principal::User(user) => user,
        Principal::Anonymous(_) => return Ok(Vec::new()),
        Principal::Workload(_) | Principal::Device(_) => {
            return Ok(vec![circumstances(context, state, principal, None)?]);
        }
    };
    let devices = Vec::from_iter(valid_logins(state, user).filter_map(|login| login.device));
    let mut each = Vec::new();
    for device in &devices {
        // The user can sign in again at any time.
        let strongest = context.decider.indexes(state).policies.strongest_login();
        let on_device = circumstances(context, state, principal, Some(&device.to_string()))?;
        each.push(on_device.with_new_login().with_strength(strongest));
    }
    if devices.iter().all(|device| is_phone(state, *device)) {
        let posture = state.rows::<Posture>().map(|row| row.profile.name).collect();
        each.push(Circumstances { posture, ..circumstances(context, state, principal, None)? });
    }
    Ok(each)
}

/// Assumes that the principal has just logged in.
pub(crate) fn circumstances(
    context: &Context,
    state: &Applied,
    principal: Principal,
    device: Option<&str>,
) -> Result<Circumstances, Problem> {
    let device = match (principal, device) {
        (Principal::User(_), Some(id)) => {
            let device = state.by_id::<Device>(id_of(id)?).map(|device| device.id());
            Some(device.ok_or_else(|| Problem::not_found(format!("device `{id}` not found")))?)
        }
        _ => None,
    };
    let end = device.or(match principal {
        Principal::Workload(id) => Some(id),
        _ => None,
    });
    let edge = context.edge.as_ref().filter(|_| state.past_ms().is_none());
    let seen = end.zip(edge).and_then(|(end, edge)| edge.circumstances(state, end));
    let login = device.and_then(|device| state.login_on(device));
    let login = login.filter(|login| login.user.map(Principal::User) == Some(principal));
    let client_type = if matches!(principal, Principal::Workload(_)) { "workload" } else { "client" }.to_owned();
    let country = Some(policy::ELSEWHERE.to_owned());
    let circumstances = Circumstances { country, client_type, ..logged_in(context, state, principal, login) };
    let circumstances = match seen {
        Some(seen) => arriving_like(seen, circumstances),
        None => circumstances,
    };
    Ok(match device {
        Some(id) if is_phone(state, id) => {
            let client_type = selvedge_domain::phone::CLIENT_TYPE.to_owned();
            Circumstances { client_type, ..circumstances }.with_device(state, device).with_unreported()
        }
        Some(_) => circumstances.with_device(state, device),
        None => circumstances,
    })
}

pub(crate) fn is_phone(state: &Applied, device: Id) -> bool {
    state.by_id::<Device>(device).is_some_and(|device| device.phone.is_some())
}

/// `circumstances` for a caller who comes from where `seen` came, with the same program, to the same address.
pub(crate) fn arriving_like(seen: Circumstances, mut circumstances: Circumstances) -> Circumstances {
    let Circumstances { source, country, claimed, resolved, forwarded, exit, unknown, client_type, claims, .. } = seen;
    if !seen.broker_region.is_empty() {
        circumstances.broker_region = seen.broker_region;
    }
    if client_type == "workload" {
        circumstances.claims = claims;
    }
    let is_arrival = |fact: &Fact| matches!(fact, Fact::Program | Fact::Platform | Fact::Country | Fact::Address);
    circumstances.unknown.retain(|fact| !is_arrival(fact));
    circumstances.unknown.extend(unknown.into_iter().filter(is_arrival));
    Circumstances { source, country, claimed, resolved, forwarded, exit, ..circumstances }
}

/// The circumstances of a user at a portal, with the claims of their last login there; `None` for other principals.
pub(crate) fn in_browser(context: &Context, state: &Applied, principal: Principal) -> Option<Circumstances> {
    in_each_browser(context, state, principal).pop()
}

/// The same for each of the user's logins at portals, whose claims may differ; without any, for a new one.
pub(crate) fn in_each_browser(context: &Context, state: &Applied, principal: Principal) -> Vec<Circumstances> {
    let Principal::User(user) = principal else { return Vec::new() };
    let mut logins: Vec<_> = valid_logins(state, user).filter(|login| login.browser.is_some()).map(Some).collect();
    logins.resize(logins.len().max(1), None);
    let with = |login| {
        let (country, client_type) = (Some(policy::ELSEWHERE.to_owned()), "browser".to_owned());
        let circumstances = Circumstances { country, client_type, ..logged_in(context, state, principal, login) };
        circumstances.with_device(state, None).with_unreported()
    };
    logins.into_iter().map(with).collect()
}

/// The circumstances of a program at a portal. An anonymous one comes from a network of an open path: if possible, one that
/// is allowed.
pub(crate) fn of_program(
    context: &Context,
    state: &Applied,
    principal: Principal,
    endpoint: &Endpoint,
) -> Circumstances {
    let (now_ms, country) = (past::now_ms(context, state), Some(policy::ELSEWHERE.to_owned()));
    let broker_region = state.broker(context.cluster.node()).map(|broker| broker.region).unwrap_or_default();
    let usual =
        Circumstances { now_ms, broker_region, country, ..Circumstances::default() }.with_token(state, principal);
    let open = state.by_id::<WebApplication>(principal.id()).into_iter().flat_map(|row| row.spec.open_paths);
    let networks = open.flat_map(|open| open.from).filter_map(|text| selvedge_domain::segment::parse_network(&text));
    let mut each = networks.map(|network| Circumstances { source: Some(network.addr()), ..usual.clone() });
    each.find(|one| context.decider.decide(state, principal, endpoint, one).allowed).unwrap_or(usual)
}

/// The circumstances of a principal who has just logged in like `login` or, without one, in the strongest way.
pub(crate) fn logged_in(
    context: &Context,
    state: &Applied,
    principal: Principal,
    login: Option<Login>,
) -> Circumstances {
    let now_ms = past::now_ms(context, state);
    let broker_region = state.broker(context.cluster.node()).map(|broker| broker.region).unwrap_or_default();
    let circumstances = Circumstances { now_ms, broker_region, auth_time_ms: Some(now_ms), ..Circumstances::default() };
    let Principal::User(user) = principal else { return circumstances };
    let circumstances = Circumstances { approvals: state.approvals_of(user, now_ms), ..circumstances };
    match login {
        Some(_) => circumstances.with_login(state, user, login),
        None => circumstances.with_strength(context.decider.indexes(state).policies.strongest_login()),
    }
}
