//! The steps before policy: the caller's sign-in or token, and their client, portal or gateway.

use selvedge_api::explain::{AccessStep, StepKind};
use selvedge_broker_context::names::some_of;
use selvedge_broker_jobs::health::phones;
use selvedge_domain::name::Host;
use selvedge_domain::phone::PhoneStatus;
use selvedge_domain::policy::{Context as Circumstances, Principal};
use selvedge_domain::rows::{Device, Login, Placement, Portal, WebApplication, Workload};
use selvedge_domain::segment::{Endpoint, parse_network};
use selvedge_domain::state::IndexKey;
use selvedge_domain::words::span;
use selvedge_domain::{Id, State};

use crate::Context;
use crate::api::policy::situation::as_signed_in;

const NO_EDGE: &str = "not known to this broker, which does not have the role `edge`";

/// A caller who wants to reach an endpoint.
pub(crate) struct CallerSteps<'a> {
    pub context: &'a Context,
    pub state: &'a State,
    pub principal: Principal,
    pub endpoint: &'a Endpoint,
    /// The circumstances of the verdict, which assume a new sign-in.
    pub circumstances: &'a Circumstances,
    pub is_allowed: bool,
    pub has_token: bool,
}

impl CallerSteps<'_> {
    /// `refusal` says why the token or open path does not work, if that is already known.
    pub(crate) fn steps(&self, refusal: Option<String>) -> Vec<AccessStep> {
        let is_for_it = |row: &WebApplication| row.endpoint(self.state).as_ref() == Ok(self.endpoint);
        let published: Vec<WebApplication> = self.state.rows().filter(is_for_it).collect();
        match (self.principal, refusal) {
            (Principal::Anonymous(_), Some(why)) => vec![AccessStep::failed(StepKind::Portal, why)],
            (Principal::Anonymous(_), None) => vec![self.portal(&published)],
            (_, Some(why)) => vec![AccessStep::failed(StepKind::Token, why), self.portal(&published)],
            _ if self.has_token => vec![self.token(&published), self.portal(&published)],
            (Principal::User(_), _) if self.circumstances.client_type == "browser" => {
                let is_there = |login: &Login| {
                    login.browser.as_ref().is_some_and(|browser| published.iter().any(|it| it.group == browser.group))
                };
                vec![self.sign_in("at the portal", is_there), self.portal(&published)]
            }
            (Principal::User(_), _) => match self.circumstances.device.and_then(|id| self.state.by_id::<Device>(id)) {
                Some(device) if device.revoked => {
                    vec![AccessStep::failed(StepKind::SignIn, format!("not signed in on `{}`", device.name))]
                }
                Some(device) => vec![
                    self.sign_in(&format!("on `{}`", device.name), |login| login.device == device.id),
                    self.device(&device),
                ],
                None => vec![self.sign_in("on any device", |_| false)],
            },
            (Principal::Workload(id) | Principal::Device(id), _) => vec![self.workload(id)],
        }
    }

    fn sign_in(&self, place: &str, is_there: impl Fn(&Login) -> bool) -> AccessStep {
        let Self { context, state, principal, endpoint, circumstances, .. } = *self;
        let logins = state.logins_of(principal.id()).into_iter();
        let valid = logins.filter(|login| is_there(login) && state.user_in(login).is_some());
        let Some(login) = valid.max_by_key(|login| login.login_ms) else {
            return AccessStep::failed(StepKind::SignIn, format!("not signed in {place}"))
                .with_details(["The results below apply once the user signs in".to_owned()]);
        };
        let text = format!("signed in {place} {} ago", span(circumstances.now_ms.saturating_sub(login.login_ms)));
        let actual = as_signed_in(state, principal.id(), circumstances, login);
        if self.is_allowed && !context.decider.decide(state, principal, endpoint, &actual).allowed {
            let text = format!("{text}, but policy requires a newer or stronger sign-in");
            return AccessStep::failed(StepKind::SignIn, text).with_next("ask the user to sign in again");
        }
        AccessStep::ok(StepKind::SignIn, text)
    }

    fn token(&self, published: &[WebApplication]) -> AccessStep {
        let tokens = self.state.portal_tokens_of(self.principal.id(), self.circumstances.now_ms);
        let mut valid = tokens.iter().filter(|token| token.valid_until_ms(self.state) > self.circumstances.now_ms);
        match valid.find(|token| published.iter().any(|it| it.id() == token.application)) {
            Some(token) => AccessStep::ok(StepKind::Token, format!("portal token `{}` is valid", token.name)),
            None => AccessStep::failed(StepKind::Token, "the caller has no valid portal token for this application"),
        }
    }

    /// The client of a device, or the configuration and portals of a phone.
    fn device(&self, device: &Device) -> AccessStep {
        let Some(phone) = &device.phone else { return self.client("client", device.id()) };
        let is_routed = match &self.endpoint.host {
            Host::Address(address) => {
                phone.networks.iter().filter_map(|text| parse_network(text)).any(|network| network.contains(address))
            }
            Host::Name(_) => true,
        };
        let outdated = match self.state.phone_status(device, self.circumstances.now_ms) {
            PhoneStatus::NeedsConfiguration => Some("the phone's configuration has the portals' previous key"),
            _ => (self.is_allowed && !is_routed).then_some("the phone's configuration has no route to this address"),
        };
        if let Some(why) = outdated {
            return AccessStep::failed(StepKind::Client, why).with_next("ask the user to add the phone again");
        }
        if let Some(why) = phones::problem(&self.context.jobs, self.state, phone.group) {
            return AccessStep::failed(StepKind::Portal, why).with_next("see `selvedge phone status`");
        }
        let all = self
            .state
            .portals_of(phone.group)
            .into_iter()
            .map(|row| (selvedge_broker_jobs::health::machines::is_portal_up(&self.context.jobs, &row), row.name));
        self.machines(StepKind::Portal, "the phone's portal group", all.collect())
    }

    /// A client that is not connected is no failure: many run only for one command.
    fn client(&self, kind: &str, id: Id) -> AccessStep {
        let spiffe = format!("spiffe://{}/{kind}/{id}", self.context.anchors.trust_domain());
        match self.context.routing.as_ref().map(|routing| routing.is_attached(&spiffe)) {
            Some(true) => AccessStep::ok(StepKind::Client, "connected"),
            Some(false) => AccessStep::unknown(StepKind::Client, "not connected to a broker at the moment"),
            None => AccessStep::unknown(StepKind::Client, NO_EDGE),
        }
    }

    fn workload(&self, id: Id) -> AccessStep {
        let client = self.client("workload", id);
        let row = self.state.by_id::<Workload>(id);
        if client.has_passed() || row.and_then(|row| self.state.find::<Placement>(IndexKey::name(&row.name))).is_none()
        {
            return client;
        }
        let all = self
            .state
            .gateways_of(id)
            .into_iter()
            .map(|row| (selvedge_broker_jobs::health::machines::is_gateway_up(&self.context.jobs, &row), row.name));
        self.machines(StepKind::Gateway, "the workload's site", all.collect())
    }

    fn portal(&self, published: &[WebApplication]) -> AccessStep {
        let each = published.iter().map(|application| self.portal_of(application));
        each.min_by_key(AccessStep::has_failed).unwrap_or_else(|| {
            AccessStep::failed(StepKind::Portal, "no web application is configured for this host and port")
        })
    }

    fn portal_of(&self, application: &WebApplication) -> AccessStep {
        let hostname = format!("`{}`", application.spec.hostname);
        let rows = self.state.portals_of(application.group);
        let attached = self.context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
        // Portals report their first certificate problem, and only as text.
        let reports: Vec<&str> =
            rows.iter().filter_map(|row| Some(attached.get(&row.id())?.trouble.as_str())).collect();
        if let Some(report) = reports.first()
            && reports.iter().all(|report| report.contains(&hostname) && !report.contains("expires soon"))
        {
            return AccessStep::failed(StepKind::Portal, format!("the portal reports: {report}"))
                .with_next("correct the portal's certificates or the application's TLS settings, then open it again");
        }
        let with_status =
            |row: Portal| (selvedge_broker_jobs::health::machines::is_portal_up(&self.context.jobs, &row), row.name);
        self.machines(StepKind::Portal, &hostname, rows.into_iter().map(with_status).collect())
    }

    /// `all` has each gateway or portal that serves `served`: whether it is online, and its name.
    fn machines(&self, kind: StepKind, served: &str, all: Vec<(bool, String)>) -> AccessStep {
        let noun = kind.label().to_lowercase();
        if all.is_empty() {
            return AccessStep::failed(kind, format!("{served} has no {noun}")).with_next(format!("add a {noun}"));
        }
        if self.context.routing.is_none() {
            return AccessStep::unknown(kind, NO_EDGE);
        }
        if let Some((_, name)) = all.iter().find(|(is_online, _)| *is_online) {
            return AccessStep::ok(kind, format!("{noun} `{name}` is online"));
        }
        let names = some_of(&Vec::from_iter(all.into_iter().map(|(_, name)| name)), "machines");
        AccessStep::failed(kind, format!("no {noun} of {served} is online ({names})"))
            .with_next(format!("start the {noun} and check its log"))
    }
}
