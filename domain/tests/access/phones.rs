//! Steps about phones, and the limits that every phone must stay within.

use rand::RngExt as _;
use rand::rngs::StdRng;
use selvedge_domain::command::{AddPhone, CreateEnrolKey, Enrol, NewPhone, Revoke, SetPhoneAccess, Subject};
use selvedge_domain::credential::CredentialKind;
use selvedge_domain::rows::{Device, EnrolKind, Login, PortalGroup, Segment, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Actor, Body, Id, State, sha256, testing};

use crate::lifecycle::Allowed;
use crate::model::{Model, groups_of};
use crate::steps::{Name, Object, Place, Step};
use crate::world::World;

/// Gives `demo/bob` a phone that is signed in, and an exported one that is not.
pub const SETUP: [Step; 4] = [
    Step::Apply(Object::List("sales", "demo/bob")),
    Step::PhoneAccess("sales", Some("crm")),
    Step::SignIn("demo/bob", Place::NewPhone, "sales"),
    Step::ExportPhone("demo/bob"),
];

/// Adds the setup after the first `start` steps, and scatters other steps about phones among the rest.
pub fn mix_in(steps: &mut Vec<Step>, start: usize, random: &mut StdRng) {
    for step in SETUP.into_iter().chain([
        Step::PhoneAccess("sales", Some("hr")),
        Step::PhoneAccess("temps", Some("crm")),
        Step::PhoneAccess("sales", None),
        Step::SignIn("demo/bob", Place::Phone, "temps"),
        Step::SignIn("demo/ann", Place::Phone, "sales"),
        Step::RevokePortal,
    ]) {
        steps.insert(random.random_range(start..steps.len()), step);
    }
    steps.splice(start..start, SETUP);
}

/// Returns true if a phone has access that the last settings or its revocation rule out.
pub fn exceeds_limits(state: &State, model: &Model, allowed: &Allowed) -> bool {
    allowed.iter().any(|(id, host)| {
        let Some(login) = state.by_id::<Login>(*id) else { return false };
        let Some(phone) = model.credentials.iter().find(|it| Some(it.id) == login.device) else { return false };
        let user: User = state.by_id(login.user.unwrap()).unwrap();
        let access = &model.phone_access;
        let is_member = groups_of(state, &user).iter().any(|it| !it.disabled && access.groups.contains(&it.id()));
        let has_host = |id: &Id| state.by_id::<Segment>(*id).is_some_and(|it| it.hosts == [*host]);
        let is_own = state.by_id::<Device>(phone.id).is_some_and(|device| device.user == login.user);
        !(phone.end_ms > 0 && is_own && is_member && access.applications.iter().any(has_host))
    })
}

impl World {
    pub fn set_phone_access(&mut self, group: Name, application: Option<Name>) -> Option<()> {
        let state = self.state();
        let segment = application.and_then(|name| state.find::<Segment>(IndexKey::name(name)));
        let access = SetPhoneAccess {
            group: self.portal_group()?,
            enabled: application.is_some(),
            endpoint: "phones.example.com:51820".into(),
            groups: vec![state.group_named(group).ok()?.id()],
            applications: segment.iter().map(Segment::id).collect(),
            ..Default::default()
        };
        self.admin(Body::SetPhoneAccess(access.clone()))?;
        self.model.phone_access = access;
        self.offer_phone_key()
    }

    pub fn export_phone(&mut self, user: Id) -> Option<()> {
        let id = self.admin(Body::AddPhone(AddPhone { user, phone: self.new_phone()? }))?;
        self.added_phone(id);
        Some(())
    }

    /// The model gives it no user, because it outlasts their sign-outs: only its login acts as them.
    pub fn added_phone(&mut self, device: Id) {
        self.issued(CredentialKind::Phone, device, None);
    }

    pub fn revoke_portal(&mut self) -> Option<()> {
        let Body::CreateEnrolKey(key) = testing::key(EnrolKind::Portal, "apps", 1) else { unreachable!() };
        let Body::Enrol(enrol) = testing::enrol(EnrolKind::Portal, 1) else { unreachable!() };
        let secret_sha256 = self.unique_key().to_vec();
        let key = self.admin(Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: secret_sha256.clone(), ..key }))?;
        let portal = self.send(Actor::enrolment(key), Body::Enrol(Enrol { secret_sha256, ..enrol }))?;
        self.admin(Body::Revoke(Revoke { subject: Some(Subject::Portal(portal)) }))?;
        self.model.void(|it| it.kind == CredentialKind::Phone);
        self.offer_phone_key()
    }

    pub fn new_phone(&self) -> Option<NewPhone> {
        let access = self.state().phone_access(self.portal_group()?)?;
        Some(NewPhone {
            name: "phone".into(),
            group: access.group,
            public_key: self.unique_key().to_vec(),
            server_key: access.public_key,
            networks: Vec::new(),
        })
    }

    /// Keys that are not needed are refused.
    fn offer_phone_key(&mut self) -> Option<()> {
        let key = testing::phone_key(self.portal_group()?, self.unique_key());
        for body in testing::first_cluster_key().into_iter().chain([key]) {
            self.send(Actor::BROKER, body);
        }
        Some(())
    }

    fn portal_group(&self) -> Option<Id> {
        self.state().rows::<PortalGroup>().next()?.id
    }

    fn unique_key(&self) -> [u8; 32] {
        sha256(&[&self.state().position().key()])
    }
}
