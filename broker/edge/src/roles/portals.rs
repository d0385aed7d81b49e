//! On whose behalf a portal asks, and what it is told.
//!
//! **Invariant:** a portal has no permissions of its own. It speaks for a user only with a grant from that user's browser,
//! and only at the application of its group that the grant names.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use selvedge_broker_audit::{AdminChange, Record};
use selvedge_domain::command::{LogOut, PublishSigningKey};
use selvedge_domain::rows::{self, Directory, Portal, PortalGroup, User};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Body, Id, State, policy, sha256};
use selvedge_proto::browser_grant::Unverified;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{PortalSettings, Visit, VisitAnswer, VisitPurpose, Visitor, WebApplication, Why};
use selvedge_proto::frame::SessionCode;
use serde_json::Value;

use crate::caller::standing::{Caller, Login, Visiting};
use crate::names::resolve;
use crate::registry::ends::End;
use crate::verdict::approval;
use crate::verdict::judge::Refusal;
use crate::{Edge, told};

/// Bytes of group names in an identity header: web servers limit a header to 8 KiB.
const GROUPS_BYTES_MAX: usize = 4_096;
/// Longest e-mail address in an identity header.
const EMAIL_BYTES_MAX: usize = 320;

impl Edge {
    /// Whose permissions apply to a portal's request. The login may have expired.
    pub(crate) fn visitor(&self, end: &End, source: &str, grant: &[u8]) -> Result<Caller, SessionCode> {
        let (state, invalid) = (self.ground.state(), SessionCode::Reauthenticate);
        let signed = Unverified::decode(grant).ok_or(invalid)?;
        let (id, source): (Id, IpAddr) = signed.grant.login.parse().ok().zip(source.parse().ok()).ok_or(invalid)?;
        let missing = if state.position() < id { SessionCode::Stale } else { invalid };
        let login = state.by_id::<rows::Login>(id).ok_or(missing)?;
        let browser = login.browser.as_ref().ok_or(invalid)?;
        let is_valid = state.by_id::<Portal>(end.subject).is_some_and(|portal| portal.group == browser.group)
            && verify_slices_are_equal(&sha256(&[signed.grant.code.as_bytes()]), &browser.code_sha256).is_ok()
            && signed.is_signed_by(&browser.key);
        if !is_valid {
            return Err(invalid);
        }
        let source = source.to_canonical();
        Ok(Caller {
            peer: end.peer.clone(),
            principal: policy::Principal::User(login.user.unwrap_or_default()),
            device: None,
            login: Some(Login::in_state(&login)),
            source,
            country: self.countries.load().of(source),
            platform: None,
            behind: None,
            visiting: Some(Visiting { group: browser.group, hostname: signed.grant.hostname, login: id }),
        })
    }
}

impl Caller {
    /// Returns false if the caller is a browser whose host name does not lead to this endpoint.
    pub(crate) fn is_presented(&self, state: &State, endpoint: &Endpoint) -> bool {
        let Some(Visiting { group, hostname, .. }) = &self.visiting else { return true };
        state.web_application_at(*group, hostname).is_some_and(|own| own.endpoint(state).as_ref() == Ok(endpoint))
    }
}

/// Answers a `Visit`.
pub(crate) async fn answer(edge: Arc<Edge>, end: Arc<End>, visit: Visit) {
    let answer = match end.in_flight.clone().try_acquire_owned() {
        Ok(_permit) if edge.ground.lease_open() => visited(&edge, &end, &visit).await,
        _ => Err(SessionCode::Busy),
    };
    let answer = answer.unwrap_or_else(|code| VisitAnswer {
        unsure: code == SessionCode::Busy,
        behind: code == SessionCode::Stale,
        ..VisitAnswer::default()
    });
    end.send(Out::VisitAnswer(VisitAnswer { request: visit.request, ..answer }));
}

async fn visited(edge: &Edge, end: &End, visit: &Visit) -> Result<VisitAnswer, SessionCode> {
    let caller = edge.visitor(end, &visit.source, &visit.grant)?;
    let (state, invalid) = (edge.ground.state(), SessionCode::Reauthenticate);
    let visiting = caller.visiting.as_ref().ok_or(invalid)?;
    caller.check(&state, edge.ground.now_ms())?;
    let login = state.by_id::<rows::Login>(visiting.login).ok_or(invalid)?;
    let user = state.user_in(&login).ok_or(invalid)?;
    let mut answer = VisitAnswer { visitor: Some(visitor(&state, &user, &login)), ..VisitAnswer::default() };
    let is_at_start =
        state.by_id::<PortalGroup>(visiting.group).is_some_and(|own| own.spec.hostname == visiting.hostname);
    match visit.purpose() {
        VisitPurpose::Identify => {}
        _ if !resolve::is_within_limit(edge, end, Some(&caller), Instant::now()) => return Err(SessionCode::Busy),
        VisitPurpose::Request => {
            answer.outcome = request(edge, &caller, visiting, &visit.reason).await.unwrap_or_default()
        }
        _ if !is_at_start => return Err(invalid),
        VisitPurpose::List => list(edge, &state, &caller, visiting.group, &mut answer),
        VisitPurpose::SignOut => sign_out(edge, &caller, &user, visiting.login).await?,
    }
    Ok(answer)
}

fn visitor(state: &State, user: &User, login: &rows::Login) -> Visitor {
    let groups: Vec<String> = state.groups_of(user).map(|group| group.display_name).collect();
    let groups_omitted = groups.iter().map(|name| name.len() + r#""","#.len()).sum::<usize>() > GROUPS_BYTES_MAX;
    let directory = user.directory.and_then(|id| state.by_id::<Directory>(id));
    Visitor {
        user: user.id().to_string(),
        user_name: user.user_name.clone(),
        display_name: user.display_name.clone(),
        email: email(&user.attributes).unwrap_or_default(),
        directory: directory.map(|directory| directory.name).unwrap_or_default(),
        groups: if groups_omitted { Vec::new() } else { groups },
        groups_omitted,
        login_ms: login.login_ms,
        expires_ms: login.expires_ms,
    }
}

/// The primary address among a user's SCIM attributes, or else the first.
fn email(attributes: &str) -> Option<String> {
    let attributes: Value = serde_json::from_str(attributes).ok()?;
    let emails = attributes["emails"].as_array()?;
    let email = emails.iter().find(|email| email["primary"] == true).or(emails.first())?;
    email["value"].as_str().filter(|email| email.len() <= EMAIL_BYTES_MAX).map(str::to_owned)
}

fn list(edge: &Edge, state: &State, caller: &Caller, group: Id, answer: &mut VisitAnswer) {
    for application in state.web_applications_of(group) {
        let Ok(endpoint) = application.endpoint(state) else { continue };
        match edge.decide(state, caller, &endpoint) {
            Ok(_) => answer.allowed.push(application.spec.hostname),
            Err(Refusal::OldLogin(_, needed)) => {
                let step_up = selvedge_proto::control::StepUp { methods: needed.methods, levels: needed.levels };
                answer.step_up.insert(application.spec.hostname.clone(), step_up);
                answer.too_old.push(application.spec.hostname);
            }
            Err(Refusal::Unapproved(_)) => answer.unapproved.push(application.spec.hostname),
            Err(_) => {}
        }
    }
}

async fn request(edge: &Edge, caller: &Caller, visiting: &Visiting, reason: &str) -> Option<String> {
    let state = edge.ground.state();
    let endpoint = state.web_application_at(visiting.group, &visiting.hostname)?.endpoint(&state).ok()?;
    approval::request(edge, caller, &endpoint, &Why { reason: reason.to_owned(), ..Why::default() }).await
}

async fn sign_out(edge: &Edge, caller: &Caller, user: &User, login: Id) -> Result<(), SessionCode> {
    edge.ground.propose(Body::LogOutBrowser(LogOut { login })).await.map_err(|error| {
        tracing::warn!(%error, "cannot end a login at a portal");
        SessionCode::Busy
    })?;
    let change = AdminChange {
        actor: caller.principal.to_string(),
        actor_name: user.user_name.clone(),
        action: "logout".to_owned(),
        target: "portal".to_owned(),
        outcome: "done".to_owned(),
        source: caller.source.to_string(),
        ..AdminChange::default()
    };
    edge.audit.note(&Record::AdminChange(change));
    Ok(())
}

/// Commits a portal's signing key. The portal sends it again if that fails.
pub(crate) async fn publish(edge: Arc<Edge>, portal: Id, key: Vec<u8>) {
    if edge.reports.begin(portal, Instant::now())
        && let Err(error) = edge.ground.propose(Body::PublishSigningKey(PublishSigningKey { portal, key })).await
    {
        tracing::warn!(%portal, %error, "cannot publish the signing key of a portal");
    }
}

/// The revision of the configuration and the signing keys that a portal was last sent.
pub(crate) type Sent = (u64, Vec<Vec<u8>>);

/// Sends a portal its settings, if they have changed.
pub(crate) fn tell(edge: &Edge, end: &End, sent: &mut Option<Sent>) {
    let state = edge.ground.state();
    let group = state.by_id::<Portal>(end.subject).and_then(|portal| state.by_id::<PortalGroup>(portal.group));
    let Some(group) = group else { return };
    let keys = state.portals_of(group.id()).into_iter().map(|portal| portal.signing_key);
    let now: Sent = (policy::revision(&state), keys.filter(|key| !key.is_empty()).collect());
    if sent.as_ref() == Some(&now) {
        return;
    }
    let applications = state.web_applications_of(group.id()).into_iter();
    end.send(Out::PortalSettings(PortalSettings {
        position: Some(told::position(state.position())),
        login_url: format!("{}/login/portal?group={}", edge.public_url, group.id()),
        applications: applications.filter_map(|application| presented(&state, application)).collect(),
        signing_keys: now.1.clone(),
        hostname: group.spec.hostname,
        port: group.spec.port,
    }));
    *sent = Some(now);
}

fn presented(state: &State, application: rows::WebApplication) -> Option<WebApplication> {
    let (endpoint, spec) = (application.endpoint(state).ok()?, application.spec);
    Some(WebApplication {
        hostname: spec.hostname,
        host: endpoint.host.to_string(),
        port: endpoint.port.into(),
        tls: spec.tls || endpoint.port == 443,
        title: if spec.title.is_empty() { spec.name } else { spec.title },
        description: spec.description,
        private_host_header: spec.private_host_header,
        raw_paths: spec.raw_paths,
        trusted_origins: spec.trusted_origins,
    })
}
