//! A cluster's state next to the model: turns each step into commands, and tells the model what was accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use selvedge_domain::command::*;
use selvedge_domain::credential::CredentialKind;
use selvedge_domain::limits::Limit;
use selvedge_domain::rows::{self, ClaimValues, EnrolKind, Proof};
use selvedge_domain::spec::{Edit, Key, Kind};
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Id, State, policy, sha256};

use crate::checks::{Checks, Property, works};
use crate::commands;
use crate::group_files::GroupFiles;
use crate::model::{Credential, Model, Objects, directory_name};
use crate::steps::{CONFIGURATION, Name, Object, Place, Step};

const HOUR_MS: u64 = 3_600_000;

pub struct World {
    pub replica: Replica,
    pub model: Model,
    /// The first violation of each property.
    pub violations: BTreeMap<Property, String>,
    pub sent: BTreeSet<&'static str>,
    pub accepted: BTreeSet<&'static str>,
    /// Steps that were refused, or were about something that does not exist.
    pub refused: Vec<Step>,
    checks: Checks,
    /// The index of the credential that administrators' commands are sent with.
    acting: Option<usize>,
    /// Who sent the last command.
    sender: Actor,
    /// The secret of any credential that the current step creates.
    secret: Vec<u8>,
    revisions: Vec<(u64, Objects)>,
    groups: GroupFiles,
    history: crate::history::History,
    restores: crate::restores::Restores,
}

impl World {
    pub fn after(steps: &[Step]) -> Self {
        let mut replica = Replica::new();
        replica.done(replica.owner(), testing::apply(compiled(CONFIGURATION.to_owned())));
        let mut world = Self {
            checks: Checks::default(),
            replica,
            model: Model::default(),
            violations: BTreeMap::new(),
            sent: BTreeSet::new(),
            accepted: BTreeSet::new(),
            refused: Vec::new(),
            acting: None,
            sender: Actor::BROKER,
            secret: Vec::new(),
            revisions: Vec::new(),
            groups: GroupFiles::default(),
            history: Default::default(),
            restores: Default::default(),
        };
        let objects = [
            Object::PortalLoginLife(3_600),
            Object::PortalTokenLife(3_600),
            Object::JoinRule(3_600),
            Object::Posture(true),
        ];
        world.apply(&objects, Vec::new(), None).unwrap();
        world.history.note(&world.replica.state, &world.replica.changes);
        steps.iter().for_each(|step| world.step(*step));
        world
            .violations
            .extend(world.history.violation(&world.replica.state).map(|it| (Property::ThePastIsRebuilt, it)));
        let readmitted = world.restores.violation(&world.replica.state);
        world.violations.extend(readmitted.map(|it| (Property::RestoresAdmitNobodyUnnamed, it)));
        world
    }

    pub fn state(&self) -> &State {
        &self.replica.state
    }

    fn step(&mut self, step: Step) {
        let before = self.state().clone();
        self.replica.changes = Default::default();
        self.secret = sha256(&[&self.secret]).to_vec();
        let known = self.model.credentials.clone();
        let is_done = self.take(step).is_some();
        self.history.note(&self.replica.state, &self.replica.changes);
        self.restores.note(&before, &self.replica.state, &self.replica.changes.events);
        if !is_done {
            self.refused.push(step);
        }
        let found = self.groups.after(is_done.then_some(step), &before, &self.replica.state);
        if let Some((property, message)) = found {
            self.violations.entry(property).or_insert_with(|| format!("after {step:?}, {message}"));
        }
        if before.meta() == self.state().meta() {
            return;
        }
        let allowed = self.checks.allowed();
        self.model.observe(&before, &self.replica.state);
        let sender = known.iter().find(|it| it.actor.as_ref() == Some(&self.sender));
        let created = &self.model.credentials[known.len()..];
        for (property, message) in self.checks.after(&before, &self.replica, &self.model, sender, created) {
            self.violations.entry(property).or_insert_with(|| format!("after {step:?}, {message}"));
        }
        if crate::leads::leaves_scope(step, &allowed, &self.checks.allowed()) {
            self.violations.entry(Property::LeadsStayInScope).or_insert_with(|| format!("after {step:?}"));
        }
        let events = &self.replica.changes.events;
        if let Some(message) =
            crate::loosening::violation(step, [&before, self.state()], events, [&allowed, &self.checks.allowed()])
        {
            self.violations
                .entry(Property::OnlyAnExplicitWordLoosens)
                .or_insert_with(|| format!("after {step:?}, {message}"));
        }
        if let Some(survivor) = crate::loosening::survivor(self.state(), &self.model) {
            let message = format!("after {step:?}, {:?} {} works", survivor.kind, survivor.id);
            self.violations.entry(Property::ShuttingOutEndsEverything).or_insert(message);
        }
        if crate::phones::exceeds_limits(self.state(), &self.model, &self.checks.allowed()) {
            self.violations.entry(Property::PhonesStayWithinLimits).or_insert_with(|| format!("after {step:?}"));
        }
        if let Some(message) =
            crate::lifecycle::violation(step, [&before, self.state()], [&allowed, &self.checks.allowed()])
        {
            let property = Property::RenamingAndDisablingGrantNothing;
            self.violations.entry(property).or_insert_with(|| format!("after {step:?}, {message}"));
        }
    }

    fn take(&mut self, step: Step) -> Option<()> {
        let state = self.state().clone();
        let user = |name: &str| state.user_named(name).ok().map(|user| user.id());
        let group = |name: &str| state.group_named(name).ok().map(|group| group.id());
        let bare = |name: Name| name.split_once('/').unwrap().1;
        let directory = |name: Name| name.split_once('/').unwrap().0;
        let secret_sha256 = self.secret.clone();
        let invite = |is_owner| Invite {
            secret_sha256: secret_sha256.clone(),
            life_ms: HOUR_MS,
            is_owner: Some(is_owner),
            by_mail: false,
        };
        let change =
            |name: Name, change| Some(Body::ChangeUser(ChangeUser { user: user(name)?, change: Some(change) }));
        let rule = |name: &str| state.find::<rows::JoinRule>(IndexKey::name(name)).map(|rule| rule.id());
        let device = |number: usize| state.rows::<rows::Device>().map(|it| it.id()).take(number + 1).last();
        match step {
            Step::PushUser(name) => _ = self.scim(directory(name), Body::CreateUser(testing::user(bare(name))))?,
            Step::ReplaceUser(name, new, active) => {
                let fields = UserFields { active, ..testing::user(new) };
                self.scim(
                    directory(name),
                    Body::ReplaceUser(ReplaceUser { id: user(name)?, version: None, keeps_active: false, fields }),
                )?;
            }
            Step::DeletePushedUser(name) => {
                self.scim(directory(name), Body::DeleteUser(DeleteUser { id: user(name)?, version: None }))?;
            }
            Step::PushGroup(name, is_full) => {
                let members = state.rows::<rows::User>().map(|user| user.id()).filter(|_| is_full).collect();
                let fields = GroupFields { display_name: bare(name).into(), members, ..Default::default() };
                let id = self.scim(directory(name), Body::CreateGroup(fields))?;
                self.model.pushed.insert(id);
            }
            Step::RenameGroup(name, new) => {
                let change = ChangeGroup { id: group(name)?, display_name: Some(new.into()), ..Default::default() };
                self.scim(directory(name), Body::ChangeGroup(change))?;
                self.model.pushed.extend(group(name));
            }
            Step::PushMember(name, member, joins) => {
                let member = vec![user(&format!("{}/{member}", directory(name)))?];
                let (add, remove) = if joins { (member, Vec::new()) } else { (Vec::new(), member) };
                let change = ChangeGroup { id: group(name)?, add, remove, ..Default::default() };
                self.scim(directory(name), Body::ChangeGroup(change))?;
                self.model.pushed.extend(group(name));
            }
            Step::DeletePushedGroup(name) => {
                self.scim(directory(name), Body::DeleteGroup(DeleteGroup { id: group(name)?, version: None }))?;
            }
            Step::AddUser(name, group, is_owner) => {
                let groups = group.split_whitespace().map(str::to_owned).collect();
                let add = AddUser { user_name: name.into(), groups, invite: invite(is_owner), ..Default::default() };
                let id = self.admin(Body::AddUser(add))?;
                self.issued(CredentialKind::Invitation, id, Some(id));
            }
            Step::Import(name, group) => {
                let groups = vec![group.into()];
                let add = AddUser { user_name: name.into(), groups, invite: invite(false), ..Default::default() };
                self.admin(Body::InviteUsers(InviteUsers { new: vec![add], resent: Vec::new() }))?;
                let id = self.state().find::<rows::Account>(IndexKey::secret(&self.secret))?.id();
                self.issued(CredentialKind::Invitation, id, Some(id));
            }
            Step::RenameUser(name, new) => {
                let names = UserNames { user_name: Some(new.into()), display_name: None };
                self.admin(change(name, UserChange::Rename(names))?)?;
                if state.user_named(name).ok()?.user_name != new {
                    self.model.void(|it| it.user == user(name) && it.kind == CredentialKind::Invitation);
                }
            }
            Step::Resend(name) => {
                let resend = Resend { user: user(name)?, invite: Invite { is_owner: None, ..invite(false) } };
                self.admin(Body::InviteUsers(InviteUsers { new: Vec::new(), resent: vec![resend] }))?;
                self.model.void(|it| it.user == user(name) && it.kind == CredentialKind::Invitation);
                self.issued(CredentialKind::Invitation, user(name)?, user(name));
            }
            Step::Regroup(name, group, joins) => {
                let (add, remove) =
                    if joins { (vec![group.into()], Vec::new()) } else { (Vec::new(), vec![group.into()]) };
                self.admin(change(name, UserChange::Groups(GroupChanges { add, remove }))?)?;
            }
            Step::Reset(name, is_owner) => {
                self.admin(change(name, UserChange::Reset(invite(is_owner)))?)?;
                self.model.void(|it| it.user == user(name));
                self.issued(CredentialKind::Invitation, user(name)?, user(name));
            }
            Step::DeleteLocalUser(name) => _ = self.admin(change(name, UserChange::Delete(()))?)?,
            Step::Accept(number) => {
                let secret = self.pick(number, |it| it.kind == CredentialKind::Invitation)?.secret;
                let passkey = Some(rows::Passkey::default());
                let accept = AcceptInvitation { secret_sha256: secret.clone(), passkey, ..Default::default() };
                self.broker(Body::AcceptInvitation(accept))?;
                self.model.void(|it| it.secret == secret);
            }
            Step::Disable(name, disabled) => {
                self.admin(Body::Disable(Disable { subject: Some(Disabled::User(user(name)?)), disabled }))?;
            }
            Step::Role(name, role) => {
                self.admin(Body::SetGroupRole(SetGroupRole { group: group(name)?, role: role as i32 }))?;
            }
            Step::Apply(object) => self.apply(&[object], Vec::new(), None)?,
            Step::Delete(kind, name) => self.apply(&[], vec![(kind, name.to_owned())], None)?,
            Step::Rename(kind, name, new) => {
                self.admin(Body::Apply(Apply { edits: vec![Edit::rename(kind, name, new)], ..Default::default() }))?;
            }
            Step::DisableObject(kind, name, disabled) => {
                let edits = vec![Edit::disable(kind, name, disabled)];
                self.admin(Body::Apply(Apply { edits, ..Default::default() }))?;
            }
            Step::Delegate(leads) => _ = self.admin(crate::leads::delegation(leads))?,
            Step::AsLead(seed) => {
                let administrators = crate::model::administrators(&state);
                let has_no_role = |it: &Credential| administrators.iter().all(|(user, _)| it.user != Some(*user));
                let login = self.pick(0, |it| it.place == Some(Place::Console) && has_no_role(it))?;
                self.send(login.actor?, crate::leads::change(seed))?;
            }
            Step::Rollback(number) => {
                let (revision, then) = self.revisions.iter().nth_back(number + 1)?.clone();
                let deletes = self.model.objects.keys().filter(|key| !then.contains_key(key)).cloned().collect();
                self.apply(&Vec::from_iter(then.into_values()), deletes, Some(revision))?;
            }
            Step::ExportGroups => self.groups.export(&state),
            Step::ReapplyGroups(prunes) => _ = self.admin(self.groups.reapply(&state, prunes)?)?,
            Step::PruneGroups => _ = self.admin(crate::group_files::prune(&state))?,
            Step::RollBackGroups(revisions) => _ = self.admin(crate::group_files::roll_back(&state, revisions)?)?,
            Step::Publish(has_service) => {
                let service = has_service.then(|| Service { name: "db".into(), tcp: vec![443], udp: Vec::new() });
                let services = service.into_iter().collect();
                self.broker(Body::Publish(Publish {
                    rule: rule("k8s")?,
                    proof: proof(),
                    services,
                    ..Default::default()
                }))?;
            }
            Step::SignIn(name, place, claim) => self.sign_in(directory(name), bare(name), place, claim)?,
            Step::LogOut(number) => self.revoke(self.pick(number, |it| it.kind == CredentialKind::Login)?)?,
            Step::ProviderRefuses(number) => {
                let login = self.pick(number, |it| it.place.is_some() && !it.is_local_login)?;
                self.broker(Body::LogOut(LogOut { login: login.id, refused: true }))?;
                self.model
                    .void(|it| it.user == login.user && !it.is_local_login && it.kind != CredentialKind::Invitation);
            }
            Step::ProviderLogsOut(number) => {
                let is_openid =
                    |it: &Credential| state.by_id::<rows::Login>(it.id).is_some_and(|row| row.method == "oidc");
                let login = self.pick(number, is_openid)?;
                let user = state.by_id::<rows::Login>(login.id)?.user;
                self.broker(Body::ProviderLogout(ProviderLogout { user, ..Default::default() }))?;
                self.model.void(|it| it.user == login.user && is_openid(it));
            }
            Step::ActAs(number) => {
                let id = self.pick(number, |it| it.actor.is_some() && it.kind != CredentialKind::ScimToken)?.id;
                self.acting = self.model.credentials.iter().position(|it| it.id == id);
            }
            Step::ActAsFirstToken => self.acting = None,
            Step::NewToken(role) => {
                let name = format!("token-{}", state.position());
                let create = CreateToken { name, role: role as i32, secret_sha256, ..Default::default() };
                let id = self.admin(Body::CreateToken(create))?;
                self.issued(CredentialKind::AdminToken, id, None).actor = Some(Actor::token(id, 1));
            }
            Step::NewScimToken(name) => {
                let id =
                    self.admin(Body::PutDirectory(PutDirectory { name: name.into(), token_sha256: secret_sha256 }))?;
                self.model.void(|it| it.id == id);
                self.issued(CredentialKind::ScimToken, id, None).actor = self.scim_actor(name);
            }
            Step::NewKey(kind, target) => {
                let Body::CreateEnrolKey(key) = testing::key(kind, target, 3) else { unreachable!() };
                let id = self.admin(Body::CreateEnrolKey(CreateEnrolKey { secret_sha256, life_ms: HOUR_MS, ..key }))?;
                let kind = if kind == EnrolKind::Device { CredentialKind::Code } else { CredentialKind::JoinToken };
                self.issued(kind, id, user(target));
            }
            Step::NewPortalToken(number) => {
                let login = self.pick(number, |it| it.place == Some(Place::Portal))?;
                let id = self.broker(portal_token(Some(login.id), secret_sha256))?;
                self.issued(CredentialKind::PortalToken, id, login.user).claim = login.claim;
            }
            Step::NewWorkloadToken => {
                let id = self.admin(portal_token(None, secret_sha256))?;
                self.issued(CredentialKind::PortalToken, id, None);
            }
            Step::Enrol(number) => {
                let key =
                    self.pick(number, |it| matches!(it.kind, CredentialKind::Code | CredentialKind::JoinToken))?;
                let device = self.send(Actor::enrolment(key.id), enrolment(&state, &key, secret_sha256)?)?;
                if let Some(login) = self.state().login_on(device) {
                    self.issued(CredentialKind::Login, login.id(), key.user);
                }
            }
            Step::Join => {
                let id = self.broker(joining(rule("ci")?, secret_sha256))?;
                self.model.joined.insert(id, u64::MAX);
            }
            Step::Leave => {
                let id = *self.model.joined.keys().last()?;
                self.broker(Body::Leave(Leave { id }))?;
                self.model.joined.insert(id, 0);
            }
            Step::Revoke(number) => self.revoke(self.pick(number, |_| true)?)?,
            Step::RevokeMade(number) => {
                let maker = self.pick(number, |it| !it.makers.is_empty())?.makers[0];
                self.admin(Body::RevokeMade(RevokeMade { maker }))?;
                // The sender may be the successor, so it is spared together with what it created.
                let spared = self.sender.id.filter(|sender| *sender != maker).unwrap_or_default();
                let is_spared = |it: &Credential| it.id == spared || it.makers.contains(&spared);
                self.model.void(|it| it.makers.contains(&maker) && !is_spared(it));
            }
            Step::Adopt(number) => {
                // Also one that is suspended.
                let made =
                    self.model.credentials.iter().rev().filter(|made| !made.makers.is_empty() && made.end_ms != 0);
                let maker = *made.take(number + 1).last()?.makers.last()?;
                self.admin(Body::AdoptMade(AdoptMade { maker }))?;
                self.model.void(|it| it.makers.contains(&maker) && it.user.is_some());
                let (makers, responsible) = self.makers();
                for it in self.model.credentials.iter_mut().filter(|it| it.makers.contains(&maker)) {
                    it.makers = if it.user.is_none() { makers.clone() } else { Vec::new() };
                    it.responsible = responsible;
                }
            }
            Step::EndDate(name, group, seconds) => {
                let expires_ms = if seconds == 0 { 0 } else { state.time_ms() + u64::from(seconds) * 1_000 };
                let group = group.map(str::to_owned);
                self.admin(Body::SetEndDate(SetEndDate {
                    user: user(name)?,
                    add: group.is_some(),
                    group,
                    expires_ms,
                }))?;
            }
            Step::SignOut(name) => {
                self.admin(Body::SignOutUser(SignOutUser { user: user(name)? }))?;
                self.model.void(|it| it.user == user(name));
            }
            Step::RevokeDevice(number, deletes) => {
                let lost = state.by_id::<rows::Device>(device(number)?)?;
                let device = Subject::Device(lost.id());
                self.admin(Body::Revoke(Revoke { subject: Some(device) }))?;
                let own = self.sender.id;
                let is_in_browser = |it: &Credential| matches!(it.place, Some(Place::Portal | Place::Console));
                self.model.void(|it| !lost.revoked && it.user == lost.user && is_in_browser(it) && Some(it.id) != own);
                if deletes {
                    self.admin(Body::delete(device))?;
                }
            }
            Step::RevokeWorkload(deletes) => {
                let workload = Subject::Workload(state.find::<rows::Workload>(IndexKey::name("bot"))?.id());
                self.admin(Body::Revoke(Revoke { subject: Some(workload) }))?;
                self.model.void(|it| it.kind == CredentialKind::PortalToken && it.user.is_none());
                if deletes {
                    self.admin(Body::delete(workload))?;
                }
            }
            Step::Report(number, value) => {
                let facts = [("compliant".to_owned(), value.to_string())].into();
                let report =
                    rows::DeviceFacts { device: device(number)?, source: "mdm".into(), facts, ..Default::default() };
                self.admin(Body::ReportFacts(report))?;
            }
            Step::Approve(name, approved) => {
                let segment = state.find::<rows::Segment>(IndexKey::name("hr"))?.id();
                let request =
                    RequestAccess { user: user(name)?, segment, target: "hr.test:443".into(), ..Default::default() };
                let request = self.broker(Body::RequestAccess(request))?;
                self.admin(Body::AnswerAccess(AnswerAccess { request, approved, ..Default::default() }))?;
            }
            Step::LimitKeyLife(life_s) => {
                let value = u64::from(life_s) * 1_000;
                self.admin(Body::SetLimit(SetLimit { limit: Limit::KeyLifeMs as i32, value }))?;
                let is_key = |it: &&mut Credential| matches!(it.kind, CredentialKind::Code | CredentialKind::JoinToken);
                for key in self.model.credentials.iter_mut().filter(is_key) {
                    key.end_ms = key.end_ms.min(state.time_ms() + value);
                }
            }
            Step::Wait(seconds) => {
                self.replica.now_ms += u64::from(seconds) * 1_000;
                self.broker(Body::Tick(()))?;
                for id in selvedge_domain::end_date::Schedule::default().due(&state, self.replica.now_ms) {
                    self.broker(Body::Expire(Expire { id }))?;
                }
                self.broker(Body::Forget(Forget { rows: state.over(state.time_ms()) }))?;
                self.broker(Body::RemoveEnded(RemoveEnded { ids: state.ended_identities(state.time_ms()) }))?;
            }
            Step::SetTime(seconds) => {
                self.admin(Body::SetTime(SetTime { time_ms: state.time_ms() + u64::from(seconds) * 1_000 }))?;
                self.replica.now_ms = self.state().time_ms();
            }
            Step::RotateCa(finishes) => self.rotate_ca(finishes)?,
            Step::PhoneAccess(name, application) => self.set_phone_access(name, application)?,
            Step::ExportPhone(name) => self.export_phone(user(name)?)?,
            Step::RevokePortal => self.revoke_portal()?,
            Step::OtherCommands => {
                for body in commands::others() {
                    self.broker(body.clone()).or_else(|| self.admin(body));
                }
            }
        }
        Some(())
    }

    fn rotate_ca(&mut self, finishes: bool) -> Option<()> {
        // Forced, because other brokers only enrol here.
        let change = |state: &State, step| Body::ChangeCa(ChangeCa { force: true, ..testing::change_ca(state, step) });
        if self.state().ca().is_none() {
            self.broker(change(self.state(), CaStep::Publish(testing::authority(0))))?;
            self.broker(Body::PutSealingKey(PutSealingKey { public_key: testing::SEALING_KEY.to_vec() }))?;
        }
        let serial = self.state().ca()?.newest_serial + 1;
        let end = if finishes { vec![CaStep::Finish(())] } else { vec![CaStep::RollBack(()), CaStep::Abandon(())] };
        for step in [CaStep::Start(testing::authority(serial)), CaStep::SignNew(())].into_iter().chain(end) {
            self.admin(change(self.state(), step))?;
            let ca = self.state().ca()?;
            self.broker(Body::CertificateIssued(CertificateIssued {
                serial: ca.revision.to_string(),
                subject: format!("spiffe://demo.test/broker/{NODE}"),
                key_sha256: vec![1; 32],
                not_after_ms: u64::MAX,
                of: Some(Subject::Broker(NODE)),
                authority: ca.signing().serial,
                knows: Some(serial),
                replaces: (ca.revision - 1).to_string(),
            }))?;
        }
        Some(())
    }

    fn apply(&mut self, objects: &[Object], deletes: Vec<(Kind, String)>, restores: Option<u64>) -> Option<()> {
        let rule = |world: &Self| world.state().find::<rows::JoinRule>(IndexKey::name("ci"));
        let rule_before = rule(self);
        self.admin(Body::Apply(Apply {
            puts: objects.iter().flat_map(|object| compiled(object.yaml())).collect(),
            deletes: deletes.iter().map(|(kind, name)| Key { kind: *kind, name: name.clone() }.into()).collect(),
            restores,
            ..Default::default()
        }))?;
        deletes.iter().for_each(|(kind, name)| self.model.deleted(*kind, name));
        objects.iter().for_each(|object| self.model.applied(*object, self.replica.now_ms));
        self.revisions.push((policy::revision(self.state()), self.model.objects.clone()));
        // A join rule belongs to whoever changed it last.
        if let Some(rule) = rule(self).filter(|rule| Some(rule) != rule_before.as_ref()) {
            self.model.credentials.iter_mut().filter(|it| it.id == rule.id()).for_each(|it| it.makers.clear());
            self.issued(CredentialKind::JoinRule, rule.id(), None);
        }
        Some(())
    }

    /// Signs in at the directory's provider, or with an account if there is none.
    fn sign_in(&mut self, directory: Name, name: Name, place: Place, claim: Name) -> Option<()> {
        let state = self.state().clone();
        let secret = self.secret.clone();
        let provider = self.model.provider(directory);
        let claim = provider.and_then(|(_, has_claim)| has_claim.then_some(claim));
        let account = state.user_named(&format!("{directory}/{name}")).ok().filter(|_| provider.is_none());
        let on = match place {
            Place::Laptop => {
                LogInOn::NewDevice(NewDevice { name: "laptop".into(), key_sha256: secret, by_code: false })
            }
            Place::NewPhone => LogInOn::NewPhone(self.new_phone()?),
            Place::Phone => {
                LogInOn::Device(self.model.credentials.iter().rfind(|it| it.kind == CredentialKind::Phone)?.id)
            }
            Place::Console => LogInOn::Api(secret),
            Place::Portal => {
                let group = state.rows::<rows::PortalGroup>().next()?.id();
                LogInOn::Portal(rows::Browser { group, key: secret.clone(), code_sha256: secret })
            }
        };
        let id = self.broker(Body::LogIn(LogIn {
            directory: state.find::<rows::Directory>(IndexKey::name(directory))?.id(),
            subject: name.into(),
            fields: Some(testing::user(name)),
            login_ms: state.time_ms(),
            method: if account.is_some() { "local" } else { "oidc" }.into(),
            name: format!("login-{}", state.position()),
            on: Some(on),
            claims: claim
                .iter()
                .map(|it| ("groups".to_owned(), ClaimValues { values: vec![it.to_string()] }))
                .collect(),
            local: account.map(|user| LocalUser { id: user.id(), generation: user.generation }),
            ..Default::default()
        }))?;
        if place == Place::NewPhone {
            self.added_phone(self.state().by_id::<rows::Login>(id)?.device?);
        }
        // A renewal keeps the ID of the login that it replaces. Entries are never removed, because steps count them.
        self.model.credentials.iter_mut().filter(|it| it.id == id).for_each(|it| it.id = Id::default());
        let login = self.issued(CredentialKind::Login, id, self.state().by_id::<rows::Login>(id)?.user);
        login.place = Some(place);
        login.claim = claim;
        login.is_local_login = provider.is_none();
        login.actor = (place == Place::Console).then_some(Actor::login(id));
        Some(())
    }

    fn revoke(&mut self, credential: Credential) -> Option<()> {
        let Credential { id, kind, place, .. } = credential;
        let log_out = LogOut { login: id, ..Default::default() };
        match kind {
            CredentialKind::AdminToken => _ = self.admin(Body::RevokeToken(RevokeToken { id }))?,
            CredentialKind::JoinToken | CredentialKind::Code => {
                _ = self.admin(Body::RevokeEnrolKey(RevokeEnrolKey { id }))?
            }
            CredentialKind::Login if place == Some(Place::Portal) => _ = self.broker(Body::LogOutBrowser(log_out))?,
            CredentialKind::Login => _ = self.broker(Body::LogOut(log_out))?,
            CredentialKind::PortalToken => {
                _ = self.admin(Body::RevokePortalToken(RevokePortalToken { id, login: None }))?
            }
            CredentialKind::JoinRule => {
                self.apply(&[], vec![(Kind::JoinRule, "ci".to_owned())], None)?;
                self.model.joined.values_mut().for_each(|end_ms| *end_ms = 0);
            }
            CredentialKind::Phone => _ = self.admin(Body::Revoke(Revoke { subject: Some(Subject::Device(id)) }))?,
            // These are replaced instead.
            CredentialKind::ScimToken | CredentialKind::Invitation => return None,
        }
        self.model.void(|it| it.id == id);
        Some(())
    }

    /// Tells the model about a credential that the last command created.
    pub fn issued(&mut self, kind: CredentialKind, id: Id, user: Option<Id>) -> &mut Credential {
        let (makers, responsible) = self.makers();
        let directory = user.and_then(|user| self.state().by_id::<rows::User>(user)?.directory);
        self.model.credentials.push_mut(Credential {
            kind,
            id,
            secret: self.secret.clone(),
            actor: None,
            user,
            directory: directory_name(&self.replica.state, directory),
            makers,
            responsible,
            place: None,
            is_local_login: false,
            claim: None,
            created_ms: self.replica.now_ms,
            end_ms: u64::MAX,
        })
    }

    /// The sender of the last command with those who created it, and the user among them.
    fn makers(&self) -> (Vec<Id>, Option<Id>) {
        match self.model.credentials.iter().find(|it| it.actor.as_ref() == Some(&self.sender)) {
            Some(Credential { user: Some(user), .. }) => (vec![*user], Some(*user)),
            Some(token) => ([&[token.id], &token.makers[..]].concat(), token.responsible),
            None => (Vec::new(), None),
        }
    }

    fn pick(&self, number: usize, fits: impl Fn(&Credential) -> bool) -> Option<Credential> {
        let fitting = self.model.credentials.iter().rev().filter(|it| fits(it) && works(self.state(), it));
        fitting.take(number + 1).last().cloned()
    }

    pub fn admin(&mut self, body: Body) -> Option<Id> {
        let acting = self.acting.map(|index| &self.model.credentials[index]).filter(|it| works(self.state(), it));
        self.send(acting.and_then(|it| it.actor.clone()).unwrap_or_else(|| self.replica.owner()), body)
    }

    fn scim(&mut self, directory: Name, body: Body) -> Option<Id> {
        self.send(self.scim_actor(directory)?, body)
    }

    fn scim_actor(&self, directory: Name) -> Option<Actor> {
        let row = self.state().find::<rows::Directory>(IndexKey::name(directory))?;
        (!row.token_sha256.is_empty()).then(|| Actor::directory(row.id(), row.generation))
    }

    fn broker(&mut self, body: Body) -> Option<Id> {
        self.send(Actor::BROKER, body)
    }

    /// Returns the last ID that the command created, or `None` if it was refused.
    pub fn send(&mut self, actor: Actor, body: Body) -> Option<Id> {
        let name = commands::name(&body);
        self.sent.insert(name);
        self.sender = actor.clone();
        let Outcome::Done { ids, .. } = self.replica.apply(NODE, actor, body) else { return None };
        self.accepted.insert(name);
        Some(ids.last().copied().unwrap_or_default())
    }
}

pub fn enrolment(state: &State, key: &Credential, key_sha256: Vec<u8>) -> Option<Body> {
    let kind = state.by_id::<rows::EnrolKey>(key.id)?.kind;
    let node = 1_000 + state.position().seq;
    Some(Body::Enrol(Enrol { secret_sha256: key.secret.clone(), kind, key_sha256, name: "machine".into(), node }))
}

pub fn joining(rule: Id, key_sha256: Vec<u8>) -> Body {
    Body::Join(Join { rule, proof: proof(), key_sha256, name: "job".into(), ..Join::default() })
}

pub fn proof() -> Proof {
    let claims = [("sub".to_owned(), ClaimValues { values: vec!["job".into()] })].into();
    Proof { issuer: "https://ci.test".into(), audience: "us".into(), key: String::new(), claims }
}

fn portal_token(login: Option<Id>, secret_sha256: Vec<u8>) -> Body {
    Body::CreatePortalToken(CreatePortalToken {
        application: "crm".into(),
        login,
        workload: "bot".into(),
        name: "script".into(),
        life_s: 0,
        secret_sha256,
    })
}

/// Compiling a policy takes longer than a step.
pub fn compiled(yaml: String) -> Vec<ApplyPut> {
    static COMPILED: Mutex<BTreeMap<String, Vec<ApplyPut>>> = Mutex::new(BTreeMap::new());
    COMPILED.lock().unwrap().entry(yaml).or_insert_with_key(|yaml| testing::objects(yaml)).clone()
}
