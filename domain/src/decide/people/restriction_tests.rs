//! Restrictions that outlive the row they are about, and approvals that end when they should.

use crate::command::*;
use crate::id::Id;
use crate::name::Host;
use crate::policy::{self, Context, PolicyIndex, Principal, Request};
use crate::rows::{AUTH_TIME, ClaimValues, DeviceFacts, EnrolKind, Transport, User};
use crate::segment::{Endpoint, SegmentIndex};
use crate::testing::{self, Replica};

const SEGMENTS: &str =
    "{kind: Segment, name: apps, hosts: [a.internal, b.internal], tcp: ['443'], connector_groups: [g]}";
const EVERYBODY: &str = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";
const PROVIDER: &str = "{kind: Directory, name: demo, issuer: 'https://id.test', client_id: c, claims: {teams: teams}}";
const NO_CONTRACTORS: &str = "{kind: Policy, name: no, deny: {when: {attributes: {teams: [contractors]}}}}";

struct Company(Replica);

impl Company {
    fn new(objects: &[&str]) -> Self {
        let mut company = Self(Replica::new());
        company.0.done(company.0.owner(), testing::apply(testing::group_objects()));
        company.apply(&[&[SEGMENTS], objects].concat().join("\n---\n"));
        company
    }

    fn admin(&mut self, body: Body) -> Vec<Id> {
        self.0.done(self.0.owner(), body)
    }

    fn apply(&mut self, text: &str) {
        self.admin(testing::apply(testing::objects(text)));
    }

    fn push(&mut self, name: &str, external_id: &str) -> Id {
        let fields = UserFields { external_id: external_id.into(), ..testing::user(name) };
        self.0.done(self.0.directory(), Body::CreateUser(fields))[0]
    }

    fn replace(&mut self, id: Id, change: impl FnOnce(&mut UserFields)) {
        let User { user_name, external_id, display_name, active, attributes, .. } = self.0.state.by_id(id).unwrap();
        let mut fields = UserFields { user_name, external_id, display_name, active, attributes };
        change(&mut fields);
        self.0.done(
            self.0.directory(),
            Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields }),
        );
    }

    fn delete(&mut self, id: Id) {
        self.0.done(self.0.directory(), Body::DeleteUser(DeleteUser { id, version: None }));
    }

    fn disable(&mut self, id: Id, disabled: bool) {
        self.admin(Body::Disable(Disable { subject: Some(Disabled::User(id)), disabled }));
    }

    /// Signs in the user whose `externalId` is `1`, on a device of their own.
    fn sign_in(&mut self, teams: Option<&str>, omitted: &[&str]) {
        let claims = teams.map(|team| ("teams".to_owned(), ClaimValues { values: vec![team.into()] }));
        let login = LogIn {
            directory: self.0.directory().id.unwrap(),
            subject: "1".into(),
            login_ms: self.0.now_ms,
            method: "oidc".into(),
            name: format!("login-{}", self.0.state.position()),
            on: Some(LogInOn::NewDevice(NewDevice { name: "laptop".into(), key_sha256: vec![1; 32], by_code: false })),
            claims: claims.into_iter().collect(),
            omitted: omitted.iter().map(|name| (*name).to_owned()).collect(),
            ..LogIn::default()
        };
        self.0.done(Actor::BROKER, Body::LogIn(login));
    }

    fn enrol_by_code(&mut self) {
        self.admin(testing::key(EnrolKind::Device, "ann", 1));
        self.0.done(self.0.enrolment(), testing::enrol(EnrolKind::Device, 1));
    }

    /// The verdict for a user with their last login.
    fn allows(&self, user: Id, host: &str) -> bool {
        let (state, now_ms) = (&self.0.state, self.0.now_ms);
        let login = state.logins_of(user).pop();
        let (device, auth_time_ms) =
            (login.as_ref().and_then(|login| login.device), login.as_ref().map(|login| login.login_ms));
        let context =
            Context { now_ms, auth_time_ms, approvals: state.approvals_of(user, now_ms), ..Context::default() };
        let context = context.with_login(state, user, login).with_device(state, device);
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp };
        let request = Request { principal: Principal::User(user), endpoint, context };
        policy::decide(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request).allowed
    }

    fn request(&mut self, user: Id, host: &str, life_ms: u64) -> Id {
        let segment = policy::resolve(&self.0.state, "Segment", "apps").unwrap();
        let ask = RequestAccess { user, segment, target: format!("{host}:443"), reason: String::new(), life_ms };
        self.0.done(Actor::BROKER, Body::RequestAccess(ask))[0]
    }

    fn approved(&mut self, user: Id, host: &str) -> Id {
        let request = self.request(user, host, 0);
        self.admin(answer(request, true));
        request
    }
}

fn answer(request: Id, approved: bool) -> Body {
    Body::AnswerAccess(AnswerAccess { request, approved, ..AnswerAccess::default() })
}

fn on_request() -> (Company, Id) {
    let mut company = Company::new(&["{kind: Policy, name: p, allow: {users: [ann], when: {approved_within: 1h}}}"]);
    let ann = company.push("ann", "1");
    (company, ann)
}

#[test]
fn a_claim_is_unknown_if_the_provider_left_it_out_or_was_not_asked() {
    let mut company = Company::new(&[EVERYBODY, PROVIDER, NO_CONTRACTORS]);
    let ann = company.push("ann", "1");
    company.enrol_by_code();
    assert!(!company.allows(ann, "a.internal"), "by code");
    company.sign_in(None, &["teams"]);
    assert!(!company.allows(ann, "a.internal"), "too many values");
    company.sign_in(None, &[]);
    assert!(company.allows(ann, "a.internal"), "absent");
    company.apply(&PROVIDER.replace("teams: teams", "teams: groups"));
    assert!(!company.allows(ann, "a.internal"), "the claim was named after the login");
    company.replace(ann, |fields| fields.attributes = r#"{"teams": ["staff"]}"#.into());
    assert!(company.allows(ann, "a.internal"), "the directory knows");
}

#[test]
fn an_attribute_that_is_no_longer_pushed_does_not_fall_back_to_an_old_claim() {
    let mut company = Company::new(&[
        PROVIDER,
        "{kind: Policy, name: p, allow: {users: [ann], when: {attributes: {teams: [staff]}}}}",
    ]);
    let ann = company.push("ann", "1");
    company.replace(ann, |fields| fields.attributes = r#"{"teams": ["staff"]}"#.into());
    company.sign_in(Some("staff"), &[]);
    assert!(company.allows(ann, "a.internal"));
    company.replace(ann, |fields| fields.attributes = "{}".into());
    assert!(!company.allows(ann, "a.internal"));
    company.sign_in(Some("staff"), &[]);
    assert!(company.allows(ann, "a.internal"), "a new login is not old");
}

#[test]
fn a_login_is_recent_only_if_the_provider_says_so() {
    let mut company = Company::new(&["{kind: Policy, name: p, allow: {users: [ann], when: {login_within: 5m}}}"]);
    let ann = company.push("ann", "1");
    company.enrol_by_code();
    assert!(company.allows(ann, "a.internal"), "without a provider, a code is all there is");
    company.apply(PROVIDER);
    assert!(!company.allows(ann, "a.internal"), "by code");
    company.sign_in(None, &[AUTH_TIME]);
    assert!(!company.allows(ann, "a.internal"), "no `auth_time`");
    company.sign_in(None, &[]);
    assert!(company.allows(ann, "a.internal"));
}

#[test]
fn a_directory_can_restrict_codes_to_enrolling_the_device() {
    let mut company = Company::new(&[&PROVIDER.replace("client_id", "codes: sign_in, client_id")]);
    let ann = company.push("ann", "1");
    company.admin(testing::key(EnrolKind::Device, "ann", 2));
    company.0.done(company.0.enrolment(), testing::enrol(EnrolKind::Device, 1));
    company.apply(&PROVIDER.replace("client_id", "codes: enrol, client_id"));
    company.0.done(company.0.enrolment(), testing::enrol(EnrolKind::Device, 2));
    assert_eq!((company.0.state.devices_of(ann).count(), company.0.state.logins_of(ann).len()), (2, 0));
}

#[test]
fn a_deny_on_a_posture_profile_outlasts_the_report() {
    let profile = "{kind: Posture, name: infected, source: edr, facts: {infected: true}, max_age_s: 600}";
    let mut company =
        Company::new(&[EVERYBODY, profile, "{kind: Policy, name: no, deny: {when: {posture: [infected]}}}"]);
    let ann = company.push("ann", "1");
    company.enrol_by_code();
    let device = company.0.state.devices_of(ann).next().unwrap().id();
    for (infected, allowed) in [("true", false), ("false", true)] {
        let facts = [("infected".to_owned(), infected.to_owned())].into();
        company.admin(Body::ReportFacts(DeviceFacts { device, source: "edr".into(), facts, ..DeviceFacts::default() }));
        assert_eq!(company.allows(ann, "a.internal"), allowed);
        assert_eq!(company.0.state.posture_of(device, company.0.now_ms).good_until_ms, company.0.now_ms + 600_000);
        company.0.now_ms += 600_000;
        assert!(!company.allows(ann, "a.internal"));
    }
}

#[test]
fn a_disabled_user_stays_disabled_when_the_directory_deletes_and_pushes_them_again() {
    for (name, external_id) in [("ANN", "2"), ("ann.smith", "1")] {
        let mut company = Company::new(&[EVERYBODY]);
        let ann = company.push("ann", "1");
        company.disable(ann, true);
        company.delete(ann);
        let (again, bob) = (company.push(name, external_id), company.push("bob", "3"));
        assert!(!company.allows(again, "a.internal") && company.allows(bob, "a.internal"));
        company.disable(again, false);
        company.delete(again);
        let again = company.push(name, external_id);
        assert!(company.allows(again, "a.internal"), "enabling lifts the bar for good");
    }
}

#[test]
fn a_bar_meets_a_user_who_is_renamed_and_can_be_lifted_while_nobody_has_the_name() {
    let mut company = Company::new(&[EVERYBODY]);
    let (ann, other) = (company.push("ann", "1"), company.push("temporary", "2"));
    company.disable(ann, true);
    company.delete(ann);
    company.replace(other, |fields| fields.user_name = "ann".into());
    assert!(!company.allows(other, "a.internal"));
    company.delete(other);
    while let Some(bar) = company.0.state.bar_named("demo/ann") {
        company.disable(bar.id(), false);
    }
    let again = company.push("ann", "1");
    assert!(company.allows(again, "a.internal"));
}

#[test]
fn a_list_of_users_denies_a_namesake_but_does_not_permit_them() {
    let list = "{kind: Group, name: listed, users: [ann]}";
    let deny = "{kind: Policy, name: no, deny: {groups: [listed]}}";
    let except = r#"{kind: Policy, name: p, cedar: 'permit(principal, action, resource) unless { principal in Group::"listed" };'}"#;
    let permit = "{kind: Policy, name: p, allow: {groups: [listed]}}";
    for objects in [&[list, deny, EVERYBODY][..], &[list, except], &[list, permit]] {
        for name in ["ann", "ann.smith"] {
            let mut company = Company::new(objects);
            let ann = company.push("ann", "1");
            company.replace(ann, |fields| fields.user_name = name.into());
            company.delete(ann);
            let again = company.push(name, "2");
            assert!(!company.allows(again, "a.internal"), "{name} with {objects:?}");
            company.apply(list);
            assert!(!company.allows(again, "a.internal"), "{name} with {objects:?}, applied again");
        }
    }
}

#[test]
fn a_rollback_does_not_give_a_leavers_permit_to_a_namesake() {
    let direct = "{kind: Policy, name: p, allow: {users: [ann]}}";
    let listed = "{kind: Group, name: listed, users: [ann]}\n---\n{kind: Policy, name: p, allow: {groups: [listed]}}";
    for objects in [direct, listed] {
        // The name is bound in the revision, or only after it.
        for is_bound in [true, false] {
            let mut company = Company::new(&[]);
            let early = is_bound.then(|| company.push("ann", "1"));
            company.apply(objects);
            let restores = Some(policy::revision(&company.0.state));
            let ann = early.unwrap_or_else(|| company.push("ann", "1"));
            company.apply(&objects.replace("ann", "bob"));
            company.delete(ann);
            let namesake = company.push("ann", "2");
            company.admin(Body::Apply(Apply { puts: testing::objects(objects), restores, ..Apply::default() }));
            assert!(!company.allows(namesake, "a.internal"), "{objects}, bound: {is_bound}");
        }
    }
}

#[test]
fn an_approval_is_for_the_host_and_the_time_that_its_owner_was_shown() {
    let (mut company, ann) = on_request();
    let shown = company.request(ann, "a.internal", 60_000);
    assert_ne!(company.request(ann, "b.internal", 60_000), shown);
    let longer = company.request(ann, "a.internal", 3_600_000);
    assert_eq!(company.0.refused(company.0.owner(), answer(shown, true)), RejectedCode::NotFound);
    company.admin(answer(longer, true));
    assert!(company.allows(ann, "a.internal") && !company.allows(ann, "b.internal"));
}

#[test]
fn a_request_is_approved_once_and_a_second_approval_counts_anew() {
    let (mut company, ann) = on_request();
    let first = company.approved(ann, "a.internal");
    company.0.now_ms += 3_600_000;
    assert!(!company.allows(ann, "a.internal"));
    let second = company.approved(ann, "a.internal");
    assert!(company.allows(ann, "a.internal"));
    company.admin(answer(second, false));
    assert!(company.0.state.approvals_of(ann, company.0.now_ms).is_empty());
    for ended in [first, second] {
        assert_eq!(company.0.refused(company.0.owner(), answer(ended, true)), RejectedCode::Conflict);
    }
}

#[test]
fn approvals_and_requests_end_when_an_administrator_or_the_directory_disables_the_user() {
    for by_directory in [false, true] {
        let (mut company, ann) = on_request();
        company.approved(ann, "a.internal");
        let open = company.request(ann, "b.internal", 0);
        for disabled in [true, false] {
            match by_directory {
                true => company.replace(ann, |fields| fields.active = !disabled),
                false => company.disable(ann, disabled),
            }
        }
        assert!(!company.allows(ann, "a.internal"));
        assert_eq!(company.0.refused(company.0.owner(), answer(open, true)), RejectedCode::Conflict);
    }
}

#[test]
fn a_rollback_does_not_give_a_groups_permit_to_another_directory() {
    let (mut company, permit) = (Company::new(&[]), "{kind: Policy, name: p, allow: {groups: [sales]}}");
    let group =
        |members| Body::CreateGroup(GroupFields { display_name: "sales".into(), members, ..GroupFields::default() });
    let id = company.0.done(company.0.directory(), group(Vec::new()))[0];
    company.apply(permit);
    let restores = Some(policy::revision(&company.0.state));
    company.apply(&permit.replace("sales", "others"));
    company.0.done(company.0.directory(), Body::DeleteGroup(DeleteGroup { id, version: None }));
    let partner = Body::PutDirectory(PutDirectory { name: "partner".into(), token_sha256: vec![77; 32] });
    let partner = Actor::directory(company.admin(partner)[0], 1);
    let stranger = company.0.done(partner.clone(), Body::CreateUser(testing::user("eve")))[0];
    company.0.done(partner, group(vec![stranger]));
    company.admin(Body::Apply(Apply { puts: testing::objects(permit), restores, ..Apply::default() }));
    assert!(!company.allows(stranger, "a.internal"));
    company.apply(&permit.replace("sales", "partner/sales"));
    assert!(company.allows(stranger, "a.internal"));
}

#[test]
fn whoever_gets_the_name_of_a_user_who_was_moved_aside_gets_their_restrictions() {
    use crate::command::{Disable, Disabled, ReplaceUser, UserFields};
    use crate::testing::{Replica, apply, objects, user};

    let mut replica = Replica::new();
    let rename = |replica: &mut Replica, id, name: &str| {
        let fields = UserFields { external_id: "old".into(), ..user(name) };
        replica.done(
            replica.directory(),
            crate::Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields }),
        );
    };
    let old = replica.user("ann");
    replica.done(replica.owner(), apply(objects("{kind: Group, name: denied, users: [ann]}")));
    rename(&mut replica, old, "ann.lee");
    let restores = Some(crate::policy::revision(&replica.state));
    let disable = Disable { subject: Some(Disabled::User(old)), disabled: true };
    replica.done(replica.owner(), crate::Body::Disable(disable));
    rename(&mut replica, old, "ann.lee (former)");
    let new = replica.user("ann.lee");
    let new: crate::rows::User = replica.state.by_id(new).unwrap();
    assert!(new.disabled);
    assert!(new.groups.is_empty(), "a list admits no namesake");
    assert!(replica.state.bar_named("ann.lee").is_none_or(|bar| bar.id() != old));

    let puts = objects("{kind: Group, name: denied, users: [ann.lee (former)]}");
    let rollback = crate::Body::Apply(crate::command::Apply { puts, restores, ..Default::default() });
    let deletion = crate::Body::DeleteUser(crate::command::DeleteUser { id: old, version: None });
    for (actor, body) in [(replica.owner(), rollback), (replica.directory(), deletion)] {
        replica.done(actor, body);
        assert_eq!(replica.state.inherited(new.id(), &[]).groups.len(), 1);
    }
}
