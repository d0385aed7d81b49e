//! The properties that must hold after every step.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::affected::Affected;
use selvedge_domain::command::{GroupFields, Subject};
use selvedge_domain::credential::CredentialKind;
use selvedge_domain::name::Host;
use selvedge_domain::phone::PhoneStatus;
use selvedge_domain::policy::{self, Context, Entitlements, PolicyIndex, Principal, Request, Verdict};
use selvedge_domain::rows::{self, AdminRole, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::testing::{NODE, Replica};
use selvedge_domain::{Actor, Body, Command, Envelope, Id, Permission, State, audit};
use serde_json::json;

use crate::model::{self, Credential, Model};
use crate::world::{enrolment, joining};

pub const HOSTS: [&str; 4] = ["crm.test", "hr.test", "db.k8s.test", crate::leads::HOST];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    DeniedByName,
    DeniedByClaim,
    LeadsStayInScope,
    PhonesStayWithinLimits,
    RenamingAndDisablingGrantNothing,
    SessionsAreJudgedAgain,
    VoidCredentialsStayVoid,
    LifetimesHold,
    LeaversMakeNoAdministrators,
    ReportsAgree,
    CredentialsAreListed,
    RecordsReplay,
    EffectsAreReported,
    RollbacksUndoMembers,
    FilesAdmitNobodyElse,
    InvitedGroupsAreNotPruned,
    ThePastIsRebuilt,
    RestoresAdmitNobodyUnnamed,
    OnlyAnExplicitWordLoosens,
    ShuttingOutEndsEverything,
}

#[derive(Default)]
pub struct Checks {
    policies: PolicyIndex,
    /// By credential and host.
    sessions: BTreeMap<(Id, &'static str), Session>,
    /// What the audit records say: pairs of a user and a group, and the roles of groups, accounts and tokens.
    memberships: BTreeSet<(String, String)>,
    roles: BTreeMap<String, String>,
    found: Vec<(Property, String)>,
}

/// A request that is allowed, and so could be an open session.
struct Session {
    request: Request,
    verdict: Verdict,
    /// When a broker would evaluate it again without a change.
    until_ms: u64,
}

impl Checks {
    /// Returns the violations after a step, which `sender` took and which `created` some credentials.
    pub fn after(
        &mut self,
        before: &State,
        replica: &Replica,
        model: &Model,
        sender: Option<&Credential>,
        created: &[Credential],
    ) -> Vec<(Property, String)> {
        let Replica { state, changes, .. } = replica;
        let segments = SegmentIndex::build(state);
        self.policies = self.policies.rebuild(state);
        self.credentials(state, model);
        self.leaver(before, state, sender, created);
        let sessions = self.decisions(state, &segments, model);
        self.judged_again(state, &segments, &changes.events, sessions);
        self.replay(before, state, &changes.events);
        self.found.extend(
            crate::effects::violation(before, state, &self.policies).map(|it| (Property::EffectsAreReported, it)),
        );
        std::mem::take(&mut self.found)
    }

    pub fn allowed(&self) -> crate::lifecycle::Allowed {
        self.sessions.keys().copied().collect()
    }

    fn credentials(&mut self, state: &State, model: &Model) {
        let property = |end_ms| if end_ms == 0 { Property::VoidCredentialsStayVoid } else { Property::LifetimesHold };
        for it in model.credentials.iter().filter(|it| works(state, it)) {
            if !state.credentials(it.kind, it.user, state.time_ms()).iter().any(|listed| listed.id == it.id)
                || !CredentialKind::ALL.contains(&it.kind)
            {
                self.found.push((Property::CredentialsAreListed, format!("{:?} {} is not listed", it.kind, it.id)));
            }
            if it.end_ms <= state.time_ms() {
                self.found.push((property(it.end_ms), format!("{:?} {} still works", it.kind, it.id)));
            }
        }
        for it in state.rows::<rows::Ephemeral>().filter(|it| it.expires_ms > model.joined[&it.id()]) {
            self.found
                .push((property(model.joined[&it.id()]), format!("the joined identity {} lasts too long", it.id())));
        }
    }

    fn leaver(&mut self, before: &State, state: &State, sender: Option<&Credential>, created: &[Credential]) {
        let Some(maker) = sender.and_then(|sender| sender.responsible) else { return };
        let then = model::administrators(before);
        let now = model::administrators(state);
        let is_administrators = |it: &Credential| {
            it.kind == CredentialKind::AdminToken || now.iter().any(|(user, _)| it.user == Some(*user))
        };
        if then.iter().all(|(user, _)| *user != maker)
            && (!now.is_subset(&then) || created.iter().any(is_administrators))
        {
            self.found.push((Property::LeaversMakeNoAdministrators, "a leaver's token has given a role".to_owned()));
        }
    }

    /// Decides for every credential and host, and for every user without a credential.
    fn decisions(
        &mut self,
        state: &State,
        segments: &SegmentIndex,
        model: &Model,
    ) -> BTreeMap<(Id, &'static str), Session> {
        let mut sessions = BTreeMap::new();
        let mut requests = Vec::new();
        for (id, principal, context, end_ms) in callers(state) {
            for host in HOSTS {
                let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp };
                let request = Request { principal, endpoint, context: context.clone() };
                let verdict = policy::decide(state, segments, &self.policies, &request);
                requests.push((request.clone(), verdict.clone()));
                let dated = state.by_id::<rows::User>(principal.id()).filter(|user| user.expires_ms != 0);
                if verdict.allowed && dated.is_some_and(|user| verdict.good_until_ms > user.expires_ms) {
                    self.found.push((Property::LifetimesHold, format!("{principal} outlasts their end date")));
                }
                if verdict.allowed {
                    sessions
                        .insert((id, host), Session { request, until_ms: verdict.good_until_ms.min(end_ms), verdict });
                }
            }
            let claim = model.credentials.iter().find(|it| it.id == id).and_then(|it| it.claim);
            let user = state.by_id::<rows::User>(principal.id()).filter(|_| sessions.contains_key(&(id, HOSTS[0])));
            if let Some(deny) = user.and_then(|user| model.deny_of(state, &user, claim)) {
                let is_claim = matches!(deny, crate::steps::Object::Deny(_, crate::steps::Target::Claim(_)));
                let property = if is_claim { Property::DeniedByClaim } else { Property::DeniedByName };
                self.found.push((property, format!("{principal} passes {deny:?}")));
            }
        }
        // Reports are slow, so each step checks those about one request.
        if let Some((request, verdict)) = requests.get(usize::from(state.state_hash()[0]) % requests.len().max(1)) {
            self.reports(state, segments, request, verdict);
        }
        sessions
    }

    fn reports(&mut self, state: &State, segments: &SegmentIndex, request: &Request, verdict: &Verdict) {
        let Request { principal, endpoint, context } = request;
        let Some(segment) = verdict.matched.first().map(|it| it.segment) else { return };
        let explanation = policy::explain(state, segments, &self.policies, request);
        let applies = |effect: &str| {
            explanation.policies.iter().any(|it| it.effect == effect && it.outcome == policy::PolicyOutcome::Applies)
        };
        let is_by_policy = ["allowed", "no_permit", "forbidden"].contains(&verdict.reason.code());
        let review = Entitlements::new(state, segments, &self.policies, segment);
        let entitled =
            review.of(*principal, std::slice::from_ref(context)).filter(|_| review.candidates().contains(principal));
        let recorded = policy::Inputs::of(state, *principal, context);
        let agreements = [
            ("explain", !is_by_policy || verdict.allowed == (applies("permit") && !applies("forbid"))),
            (
                "who-can",
                !verdict.allowed || policy::might_reach(state, segments, &self.policies, endpoint).contains(principal),
            ),
            (
                "the review",
                !is_by_policy || entitled.map_or(!verdict.allowed, |it| verdict.allowed || it.is_conditional),
            ),
            (
                "the recorded decision",
                recorded.decide(segments, &self.policies, endpoint, context.now_ms).allowed == verdict.allowed,
            ),
        ];
        for (report, _) in agreements.into_iter().filter(|(_, agrees)| !agrees) {
            let message = format!("{report} disagrees about {principal} to {endpoint}: {}", verdict.reason);
            self.found.push((Property::ReportsAgree, message));
        }
    }

    fn judged_again(
        &mut self,
        state: &State,
        segments: &SegmentIndex,
        events: &[Envelope],
        sessions: BTreeMap<(Id, &'static str), Session>,
    ) {
        let mut affected = Affected::by(state, events);
        if affected.needs_indexes() {
            affected.complete(state, segments, &self.policies);
        }
        for (key, old) in std::mem::replace(&mut self.sessions, sessions) {
            let Request { principal, context, .. } = old.request;
            let is_same = |new: &Session| new.verdict.segment == old.verdict.segment && new.until_ms >= old.until_ms;
            let is_judged = affected.all
                || affected.principals.contains(&principal)
                || context.device.is_some_and(|device| affected.identities.contains(&Subject::Device(device)))
                || old.until_ms <= state.time_ms();
            if !is_judged && !self.sessions.get(&key).is_some_and(is_same) {
                self.found
                    .push((Property::SessionsAreJudgedAgain, format!("{principal} keeps a session with {}", key.1)));
            }
        }
    }

    fn replay(&mut self, before: &State, state: &State, events: &[Envelope]) {
        for change in audit::changes(Some(before), state, events).iter().map(|change| json!(change)) {
            let text = |path: &str| change.pointer(path).and_then(|it| it.as_str()).unwrap_or_default().to_owned();
            let id = text("/id");
            match (text("/kind").as_str(), text("/change").as_str()) {
                ("membership", "created") => _ = self.memberships.insert((text("/user"), text("/new/group_id"))),
                ("membership", _) => _ = self.memberships.remove(&(text("/user"), text("/old/group_id"))),
                ("user" | "group", "deleted") => {
                    self.memberships.retain(|(user, group)| *user != format!("user/{id}") && *group != id);
                    self.roles.remove(&id);
                }
                _ if change["new"]["owner"] == true => _ = self.roles.insert(id, "owner".to_owned()),
                _ if change["new"]["owner"] == false
                    || change["new"]["revoked"] == true
                    || text("/new/role") == "none" =>
                {
                    self.roles.remove(&id);
                }
                _ if change["new"]["role"].is_string() => _ = self.roles.insert(id, text("/new/role")),
                _ => {}
            }
        }
        let mut memberships = BTreeSet::new();
        for user in state.rows::<rows::User>() {
            let groups = model::groups_of(state, &user).into_iter();
            memberships.extend(groups.map(|group| (format!("user/{}", user.id()), group.id().to_string())));
        }
        let groups = state.rows::<rows::Group>().map(|it| (it.id(), it.role()));
        let owners = state.rows::<rows::Account>().filter(|it| it.is_owner).map(|it| (it.id(), AdminRole::Owner));
        // The first token is older than the records.
        let tokens = state.rows::<rows::Token>().skip(1).filter(|it| !it.revoked).map(|it| (it.id(), it.role()));
        let roles = groups.chain(owners).chain(tokens).filter(|(_, role)| *role != AdminRole::Unspecified);
        let roles: BTreeMap<String, String> =
            roles.map(|(id, role)| (id.to_string(), role.name().to_owned())).collect();
        if (&memberships, &roles) != (&self.memberships, &self.roles) {
            let message =
                format!("records give {:?} and {:?}, not {memberships:?} and {roles:?}", self.memberships, self.roles);
            self.found.push((Property::RecordsReplay, message));
        }
    }
}

/// Everybody who could open a session: the credential's ID, the principal, the circumstances, and the credential's end.
pub fn callers(state: &State) -> Vec<(Id, Principal, Context, u64)> {
    let now_ms = state.time_ms();
    let usual = || Context { now_ms, ..Context::default() };
    let of_user = |user: Id, login: Option<rows::Login>| {
        let device = login.as_ref().and_then(|login| login.device);
        let context = Context { approvals: state.approvals_of(user, now_ms), ..usual() };
        context.with_login(state, user, login).with_device(state, device).with_unreported()
    };
    // Clients of the first release have grants without a login in the state.
    let mut callers: Vec<_> = state
        .rows::<rows::User>()
        .map(|it| (it.id(), Principal::User(it.id()), of_user(it.id(), None), u64::MAX))
        .collect();
    for login in state.rows::<rows::Login>().filter(|login| login.secret_sha256.is_empty()) {
        let Some(user) = state.user_in(&login) else { continue };
        let posture_ms = login.device.map_or(u64::MAX, |device| state.posture_of(device, now_ms).good_until_ms);
        let end_ms = login.expires_ms.min(posture_ms);
        callers.push((login.id(), Principal::User(user.id()), of_user(user.id(), Some(login)), end_ms));
    }
    for token in state.rows::<rows::PortalToken>().filter(|token| token.valid_until_ms(state) > now_ms) {
        callers.push((token.id(), token.principal(), usual().with_token(state, token.principal()), token.expires_ms));
    }
    for joined in state.rows::<rows::Ephemeral>().filter(|joined| joined.expires_ms > now_ms) {
        let Some(Subject::Workload(workload)) = joined.subject else { continue };
        callers.push((joined.id(), Principal::Workload(workload), usual(), joined.expires_ms));
    }
    callers
}

/// Tries a credential in the way that a broker would.
pub fn works(state: &State, credential: &Credential) -> bool {
    let Credential { id, actor, secret, .. } = credential.clone();
    let now_ms = state.time_ms();
    let is_accepted = |actor, body| state.check(now_ms, &Command::new(actor, NODE, None, body)).is_ok();
    match credential.kind {
        CredentialKind::AdminToken => state.need(&actor.unwrap(), Permission::Read).is_ok(),
        CredentialKind::ScimToken => is_accepted(
            actor.unwrap(),
            Body::CreateGroup(GroupFields { display_name: "new".into(), ..Default::default() }),
        ),
        CredentialKind::JoinToken | CredentialKind::Code => {
            enrolment(state, credential, vec![0; 32]).is_some_and(|body| is_accepted(Actor::enrolment(id), body))
        }
        CredentialKind::Invitation => state.invited(&secret, now_ms).is_ok(),
        CredentialKind::Login => state.by_id::<rows::Login>(id).is_some_and(|login| {
            let device = login.device.and_then(|device| state.by_id::<rows::Device>(device));
            state.user_in(&login).is_some() && device.is_none_or(|device| !device.revoked)
        }),
        CredentialKind::PortalToken => {
            state.by_id::<rows::PortalToken>(id).is_some_and(|it| it.valid_until_ms(state) > now_ms)
        }
        CredentialKind::Phone => state.by_id::<rows::Device>(id).is_some_and(|it| {
            matches!(state.phone_status(&it, now_ms), PhoneStatus::SignedIn | PhoneStatus::SignedOut)
        }),
        CredentialKind::JoinRule => is_accepted(Actor::BROKER, joining(id, vec![0; 32])),
    }
}
