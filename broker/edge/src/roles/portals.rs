//! On whose behalf a portal asks.
//!
//! **Invariant:** a portal has no permissions of its own. It speaks for a user or workload only with a grant from that
//! user's browser or with a token, for anybody else only at an open path, and only at that application of its group.
//! Phones are the exception: see [`phones`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use selvedge_broker_audit::{AdminChange, Record};
use selvedge_domain::command::LogOut;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{self, Directory, Portal, PortalGroup, PortalToken, User, WebApplication, Workload};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Body, Id, State, policy, sha256};
use selvedge_proto::browser_grant::Unverified;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Open, ProgramCredential, Visit, VisitAnswer, VisitPurpose, Visitor, Why};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::phone;
use selvedge_proto::program::{Token, secret_sha256};
use serde_json::Value;

use super::{phones, portal_tokens};
use crate::Edge;
use crate::caller::standing::{Caller, Credential, Login, Visiting};
use crate::names::resolve;
use crate::registry::ends::End;
use crate::session::opens::{Denial, REASON_NOT_PRESENTED};
use crate::verdict::approval;
use crate::verdict::judge::Refusal;

/// Bytes of group names in an identity header: web servers limit a header to 8 KiB.
const GROUPS_BYTES_MAX: usize = 4_096;
/// Longest e-mail address in an identity header.
const EMAIL_BYTES_MAX: usize = 320;

const INVALID: SessionCode = SessionCode::Reauthenticate;

impl Edge {
    /// Whose permissions apply to a portal's request. The login or token may have expired.
    pub(crate) fn visitor(&self, end: &End, source: &str, grant: &[u8]) -> Result<Caller, SessionCode> {
        if phone::key_of(grant).is_some() {
            return self.phone_caller(end, source, grant).ok_or(INVALID);
        }
        let state = self.ground.state();
        let source = source.parse::<IpAddr>().map_err(|_| INVALID)?.to_canonical();
        let group = state.by_id::<Portal>(end.subject).ok_or(INVALID)?.group;
        let (principal, login, visiting) = match ProgramCredential::from_grant(grant) {
            Some(shown) => {
                let (principal, credential) = program(&state, group, &shown)?;
                (principal, None, Visiting { group, hostname: shown.hostname, credential })
            }
            None => {
                let (login, hostname) = browser(&state, group, grant)?;
                let visiting = Visiting { group, hostname, credential: Credential::Login(login.id()) };
                (Principal::User(login.user.unwrap_or_default()), Some(Login::in_state(&login)), visiting)
            }
        };
        Ok(Caller {
            peer: end.peer.clone(),
            principal,
            device: None,
            login,
            source,
            country: self.countries.load().of(source),
            platform: None,
            behind: None,
            forwarded: None,
            exit: None,
            visiting: Some(visiting),
        })
    }
}

/// The login of a browser's grant, and the host name that the grant is for.
fn browser(state: &State, group: Id, grant: &[u8]) -> Result<(rows::Login, String), SessionCode> {
    let signed = Unverified::decode(grant).ok_or(INVALID)?;
    let login: rows::Login = find(state, &signed.grant.login)?;
    let browser = login.browser.as_ref().ok_or(INVALID)?;
    // The code of a login that was made at one application begins with its host name.
    // It must not gain a start page's powers if that name is reused.
    let is_application =
        |hostname: &str| state.by_id::<PortalGroup>(group).is_some_and(|own| own.spec.hostname != hostname);
    let is_valid = browser.group == group
        && signed
            .grant
            .code
            .split_once('@')
            .is_none_or(|(only, _)| only == signed.grant.hostname && is_application(only))
        && verify_slices_are_equal(&sha256(&[signed.grant.code.as_bytes()]), &browser.code_sha256).is_ok()
        && signed.is_signed_by(&browser.key);
    if is_valid { Ok((login, signed.grant.hostname)) } else { Err(INVALID) }
}

/// Whether the credential is one for this application is checked with each verdict: see [`Caller::application`].
fn program(state: &State, group: Id, shown: &ProgramCredential) -> Result<(Principal, Credential), SessionCode> {
    if shown.token.is_empty() {
        let application = state.web_application_at(group, &shown.hostname).ok_or(INVALID)?;
        return Ok((Principal::Anonymous(application.id()), Credential::OpenPath(shown.open_path.clone())));
    }
    let token = Token::find(shown.token.as_bytes()).ok_or(INVALID)?;
    let row: PortalToken = find(state, token.id)?;
    verify_slices_are_equal(&secret_sha256(token.secret), &row.secret_sha256).map_err(|_| INVALID)?;
    Ok((row.principal(), Credential::Token(row.id())))
}

/// A login or token, which may be too new for this broker.
fn find<R: rows::Row>(state: &State, id: &str) -> Result<R, SessionCode> {
    let id: Id = id.parse().map_err(|_| INVALID)?;
    state.by_id(id).ok_or(if state.position() < id { SessionCode::Stale } else { INVALID })
}

impl Caller {
    /// Returns false if the caller is at a portal, and its credential does not lead to this endpoint.
    pub(crate) fn is_presented(&self, state: &State, endpoint: &Endpoint) -> bool {
        self.visiting.is_none()
            || self.application(state).is_some_and(|own| own.endpoint(state).as_ref() == Ok(endpoint))
    }

    /// Returns false if the caller, a browser or a phone, is at a portal outside an application's regions.
    pub(crate) fn has_portal_inside(&self, state: &State, segment: &rows::Segment) -> bool {
        let group = || state.by_id(state.by_id::<rows::Portal>(self.peer.id.id().parse().ok()?)?.group);
        segment.regions.is_empty()
            || self.peer.id.kind() != selvedge_proto::identity::Kind::Web
            || group().is_some_and(|group| segment.admits_portals(&group))
    }

    /// The application at the caller's host name, if its credential is one for that.
    fn application(&self, state: &State) -> Option<WebApplication> {
        let Visiting { group, hostname, credential } = self.visiting.as_ref()?;
        state.web_application_at(*group, hostname).filter(|own| match credential {
            Credential::Login(_) => true,
            Credential::Token(id) => state.by_id::<PortalToken>(*id).is_some_and(|token| token.application == own.id()),
            Credential::OpenPath(path) => {
                self.principal == Principal::Anonymous(own.id())
                    && own.spec.open_paths.iter().any(|open| open.path == *path && open.admits(self.source))
            }
        })
    }
}

/// Answers a `Visit`.
pub(crate) async fn answer(edge: Arc<Edge>, end: Arc<End>, visit: Visit) {
    let answer = match end.in_flight.clone().try_acquire_owned() {
        Ok(_permit) if edge.ground.lease_open() => visited(&edge, &end, &visit).await,
        // A broker with a lease may know better, so nothing is refused for good.
        Ok(_permit) if is_served_offline(&edge, &end, &visit) == Some(true) => {
            visited(&edge, &end, &visit).await.map_err(|_| SessionCode::Busy)
        }
        _ => Err(SessionCode::Busy),
    };
    let answer = answer.unwrap_or_else(|code| VisitAnswer {
        unsure: code == SessionCode::Busy,
        behind: code == SessionCode::Stale,
        ..VisitAnswer::default()
    });
    end.send(Out::VisitAnswer(VisitAnswer { request: visit.request, ..answer }));
}

/// Without a lease, a phone keeps its tunnel, and a visitor is identified at the applications that offline access covers.
fn is_served_offline(edge: &Edge, end: &End, visit: &Visit) -> Option<bool> {
    match visit.purpose() {
        VisitPurpose::Phone => Some(edge.is_offline()),
        VisitPurpose::Identify => {
            let (caller, state) = (edge.visitor(end, &visit.source, &visit.grant).ok()?, edge.ground.state());
            edge.check_caller(&caller, &state).ok()?;
            let endpoint = caller.application(&state)?.endpoint(&state).ok()?;
            let segment = state.by_id(edge.decide(&state, &caller, &endpoint).ok()?.segment?)?;
            Some(edge.serves_offline(&state, &segment, caller.principal))
        }
        _ => None,
    }
}

async fn visited(edge: &Edge, end: &End, visit: &Visit) -> Result<VisitAnswer, SessionCode> {
    if matches!(visit.purpose(), VisitPurpose::Phone | VisitPurpose::ProvePhone) {
        return Ok(VisitAnswer { phone: Some(phones::describe(edge, end, visit).await?), ..VisitAnswer::default() });
    }
    let (caller, state) = (edge.visitor(end, &visit.source, &visit.grant)?, edge.ground.state());
    let visiting = caller.visiting.as_ref().ok_or(INVALID)?;
    let standing = edge.check_caller(&caller, &state);
    let Credential::Login(login) = visiting.credential else {
        let visitor = standing.and_then(|()| program_visitor(&state, &caller).ok_or(SessionCode::Refused));
        if let Err(code) = visitor {
            record_refusal(edge, &caller, visiting, code).await;
        }
        let visitor = visitor.ok().filter(|_| visit.purpose() == VisitPurpose::Identify);
        return Ok(VisitAnswer { visitor, ..VisitAnswer::default() });
    };
    standing?;
    let login = state.by_id::<rows::Login>(login).ok_or(INVALID)?;
    let user = state.user_in(&login).ok_or(INVALID)?;
    let mut answer = VisitAnswer { visitor: Some(visitor(&state, &user, Some(&login))), ..VisitAnswer::default() };
    let start = state.by_id::<PortalGroup>(visiting.group).ok_or(INVALID)?.spec.hostname;
    let is_offered = if start.is_empty() {
        matches!(visit.purpose(), VisitPurpose::List | VisitPurpose::SignOut)
    } else {
        start == visiting.hostname
    };
    match visit.purpose() {
        VisitPurpose::Identify => {}
        VisitPurpose::Phone | VisitPurpose::ProvePhone => return Err(INVALID),
        _ if !resolve::is_within_limit(edge, end, Some(&caller), Instant::now()) => return Err(SessionCode::Busy),
        VisitPurpose::Request => {
            answer.outcome = request(edge, &caller, visiting, &visit.reason).await.unwrap_or_default()
        }
        _ if !is_offered => return Err(INVALID),
        VisitPurpose::List if start.is_empty() => list(edge, &state, &caller, caller.application(&state), &mut answer),
        VisitPurpose::List => list(edge, &state, &caller, state.web_applications_of(visiting.group), &mut answer),
        VisitPurpose::SignOut => {
            edge.ground.propose(Body::LogOutBrowser(LogOut { login: login.id(), refused: false })).await.map_err(
                |error| {
                    tracing::warn!(%error, "cannot sign a user out of a portal");
                    SessionCode::Busy
                },
            )?;
            record(edge, &caller, "logout", "portal".to_owned());
        }
        VisitPurpose::ListTokens | VisitPurpose::CreateToken | VisitPurpose::RevokeToken => {
            portal_tokens::answer(edge, &caller, visit, &mut answer).await?;
        }
    }
    Ok(answer)
}

/// A genuine token that has ended, or is for another application, may have been stolen. The portal will ask for no session.
async fn record_refusal(edge: &Edge, caller: &Caller, visiting: &Visiting, code: SessionCode) {
    let open = Open { host: visiting.hostname.clone(), port: 443, ..Open::default() };
    if let Ok(denial) = Denial::new(edge, caller, &open, "", Instant::now()) {
        denial.no_such_name(if code == SessionCode::Refused { REASON_NOT_PRESENTED } else { code.as_str() }).await;
    }
}

fn program_visitor(state: &State, caller: &Caller) -> Option<Visitor> {
    caller.application(state)?;
    let visitor = match caller.principal {
        Principal::User(id) => visitor(state, &state.by_id(id)?, None),
        Principal::Workload(id) => {
            Visitor { user: id.to_string(), workload: state.by_id::<Workload>(id)?.name, ..Visitor::default() }
        }
        Principal::Device(_) | Principal::Anonymous(_) => Visitor::default(),
    };
    Some(Visitor { token: caller.token().map(|id| id.to_string()).unwrap_or_default(), ..visitor })
}

fn visitor(state: &State, user: &User, login: Option<&rows::Login>) -> Visitor {
    let fits =
        |groups: &Vec<String>| groups.iter().map(|name| name.len() + r#""","#.len()).sum::<usize>() <= GROUPS_BYTES_MAX;
    let groups = policy::group_names(state, user, login).filter(fits);
    let directory = user.directory.and_then(|id| state.by_id::<Directory>(id)).unwrap_or_default();
    // Users whom a login has created, or an administrator has invited, are named by their address.
    let is_named_by_address = directory.is_local || directory.login.is_some_and(|provider| provider.create_users);
    let name = (is_named_by_address && user.user_name.contains('@')).then(|| user.user_name.clone());
    Visitor {
        user: user.id().to_string(),
        user_name: user.user_name.clone(),
        display_name: user.display_name.clone(),
        email: email(&user.attributes).or(name).unwrap_or_default(),
        directory: directory.name,
        groups_omitted: groups.is_none(),
        groups: groups.unwrap_or_default(),
        login_ms: login.map_or(0, |login| login.login_ms),
        expires_ms: login.map_or(0, |login| login.expires_ms),
        ..Visitor::default()
    }
}

/// The primary address among a user's SCIM attributes, or else the first.
fn email(attributes: &str) -> Option<String> {
    let attributes: Value = serde_json::from_str(attributes).ok()?;
    let emails = attributes["emails"].as_array()?;
    let email = emails.iter().find(|email| email["primary"] == true).or(emails.first())?;
    email["value"].as_str().filter(|email| email.len() <= EMAIL_BYTES_MAX).map(str::to_owned)
}

fn list(
    edge: &Edge,
    state: &State,
    caller: &Caller,
    applications: impl IntoIterator<Item = WebApplication>,
    answer: &mut VisitAnswer,
) {
    for application in applications {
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

/// Records a change that a user has made at a portal.
pub(super) fn record(edge: &Edge, caller: &Caller, action: &str, target: String) {
    let party = caller.party(&edge.ground.state());
    edge.audit.note(&Record::AdminChange(AdminChange {
        actor: party.principal,
        actor_name: party.name,
        action: action.to_owned(),
        target,
        outcome: "done".to_owned(),
        source: party.source,
        ..AdminChange::default()
    }));
}
