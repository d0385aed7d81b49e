//! A user's applications, and how to reach them from the device that they are using.
//!
//! **Invariant:** only applications that policy allows for this sign-in are named. Its device is unknown.

use std::sync::Arc;

use askama::Template;
use axum::http::HeaderMap;
use selvedge_broker_context::Problem;
use selvedge_broker_context::route::Source;
use selvedge_broker_core::overload::Work;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Principal};
use selvedge_domain::rows::{Login, PortalGroup, Segment, WebApplication};
use selvedge_domain::segment::{Endpoint, parse_network};

use crate::IdentityContext;

/// Applications of each kind whose policies are evaluated for one page.
const EXAMINED_MAX: usize = 100;

#[derive(Template)]
#[template(path = "applications.html")]
pub(super) struct Applications {
    /// `None` during overload, which must not keep users from ending a sign-in on the same page.
    list: Option<List>,
    /// URLs and host names of start pages, which also list what needs an approval or a stronger sign-in.
    portals: Vec<(String, String)>,
    setup: ClientSetup,
    serves_phones: bool,
    public_url: String,
}

#[derive(Default)]
struct List {
    /// Titles and URLs.
    web: Vec<(String, String)>,
    /// Names and hosts of those that need the client.
    private: Vec<(String, String)>,
    is_partial: bool,
}

impl Applications {
    pub(super) async fn of(
        context: &Arc<IdentityContext>,
        login: Option<Login>,
        source: Source,
        headers: &HeaderMap,
    ) -> Result<Self, Problem> {
        let mut list = None;
        if let Some(login) =
            login.filter(|login| selvedge_broker_context::limit::admit(context, Work::Api, login.id()).is_ok())
        {
            let context = context.clone();
            let task = tokio::task::spawn_blocking(move || allowed(&context, login, source));
            list = task.await.map_err(|error| Problem::internal(&error))?;
        }
        let setup = context.services.client_setup(headers).await;
        let state = context.cluster.state();
        let portals =
            state.rows::<PortalGroup>().filter_map(|row| Some((row.spec.start_page()?, row.spec.hostname))).collect();
        let serves_phones = super::phones::is_enabled(&state);
        Ok(Self { list, portals, setup, serves_phones, public_url: context.public_url.clone() })
    }
}

fn allowed(context: &IdentityContext, login: Login, Source(source): Source) -> Option<List> {
    let state = context.cluster.state();
    let now_ms = context.cluster.now_ms();
    let user = login.user?;
    let known = policy::Context {
        now_ms,
        broker_region: state.broker(context.cluster.node())?.region,
        auth_time_ms: Some(login.login_ms),
        source: Some(source.ip().to_canonical()),
        approvals: state.approvals_of(user, now_ms),
        ..policy::Context::default()
    };
    let known = known.with_login(&state, user, Some(login)).with_device(&state, None).with_unreported();
    let decide = |endpoint: &Endpoint, client_type: &str| {
        let known = policy::Context { client_type: client_type.to_owned(), ..known.clone() };
        context.decider.decide(&state, Principal::User(user), endpoint, &known)
    };
    let permitted = policy::might_be_reached(&state, &context.decider.indexes(&state).policies, Principal::User(user));
    let is_candidate = |row: &Segment| {
        let is_named = permitted.as_ref().is_none_or(|ids| row.id.iter().chain(&row.groups).any(|id| ids.contains(id)));
        is_named && !row.internet
    };
    let mut list = List::default();
    let mut in_browser = Vec::new();
    let mut web = state
        .rows::<WebApplication>()
        .filter(|row| state.by_id::<Segment>(row.segment).is_some_and(|it| is_candidate(&it)));
    for row in web.by_ref().take(EXAMINED_MAX) {
        if row.endpoint(&state).is_ok_and(|endpoint| decide(&endpoint, "browser").allowed) {
            let url = state.by_id::<PortalGroup>(row.group)?.spec.origin(&row.spec.hostname);
            in_browser.push(row.segment);
            list.web.push((if row.spec.title.is_empty() { row.spec.name } else { row.spec.title }, url));
        }
    }
    let mut private = state.rows::<Segment>().filter(|row| is_candidate(row) && !in_browser.contains(&row.id()));
    for row in private.by_ref().take(EXAMINED_MAX) {
        let Some((host, endpoint)) = first_endpoint(&row) else { continue };
        let verdict = decide(&endpoint, "client");
        if verdict.allowed && verdict.matched.iter().any(|matched| matched.segment == row.id()) {
            list.private.push((row.name, host));
        }
    }
    list.is_partial = web.next().is_some() || private.next().is_some();
    list.web.sort();
    list.private.sort();
    Some(list)
}

/// An application's first host or network as it is written, and an endpoint within that.
fn first_endpoint(segment: &Segment) -> Option<(String, Endpoint)> {
    let written = segment.hosts.first().or(segment.networks.first())?;
    let host = match parse_network(written) {
        Some(network) => Host::Address(network.network()),
        None => Host::parse(&written.replacen('*', "any-other-name", 1)).ok()?,
    };
    let range = segment.ports.first()?;
    Some((written.clone(), Endpoint { host, port: range.first.try_into().ok()?, transport: range.transport() }))
}

/// How to get the client on a device.
pub enum ClientSetup {
    /// Phones and tablets have no client.
    Unsupported,
    /// From the download page.
    Download,
    /// With this shell command.
    Command(String),
}
