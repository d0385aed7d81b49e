//! What the documentation promises about access.
//!
//! The model reads from the state which users and groups exist, and who is in which; replaying the audit records checks
//! that. It shares no other code with the product.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::command::SetPhoneAccess;
use selvedge_domain::credential::CredentialKind;
use selvedge_domain::rows::{Account, AdminRole, Directory, Group, User};
use selvedge_domain::spec::Kind;
use selvedge_domain::{Actor, Id, State};

use crate::steps::{Name, Object, Place, Target};

pub type Objects = BTreeMap<(Kind, String), Object>;

#[derive(Default)]
pub struct Model {
    pub objects: Objects,
    /// For each deny: the users or groups that have had the name in it since it was applied.
    pub named: BTreeMap<Name, BTreeSet<Id>>,
    /// Groups that came over SCIM.
    pub pushed: BTreeSet<Id>,
    pub credentials: Vec<Credential>,
    /// Identities that have joined by the rule `ci`, with their latest possible ends.
    pub joined: BTreeMap<Id, u64>,
    pub phone_access: SetPhoneAccess,
}

#[derive(Clone, Debug)]
pub struct Credential {
    pub kind: CredentialKind,
    pub id: Id,
    pub secret: Vec<u8>,
    /// Set if it can send commands.
    pub actor: Option<Actor>,
    /// The user whom it acts as, and that user's directory.
    pub user: Option<Id>,
    pub directory: String,
    /// Who created it, who created that, and so on.
    pub makers: Vec<Id>,
    /// The user at the end of that chain, if any.
    pub responsible: Option<Id>,
    /// For logins other than by a code.
    pub place: Option<Place>,
    pub is_local_login: bool,
    /// What the provider said in the claim `groups`.
    pub claim: Option<Name>,
    pub created_ms: u64,
    /// It must not work from this time on; 0 if it was voided.
    pub end_ms: u64,
}

impl Model {
    pub fn void(&mut self, which: impl Fn(&Credential) -> bool) {
        self.credentials.iter_mut().filter(|it| which(it)).for_each(|it| it.end_ms = 0);
    }

    pub fn shorten(&mut self, life_s: u32, which: impl Fn(&Credential) -> bool) {
        for it in self.credentials.iter_mut().filter(|it| which(it)) {
            it.end_ms = it.end_ms.min(it.created_ms + u64::from(life_s) * 1_000);
        }
    }

    /// The directory's issuer, and whether it has the claim `groups`.
    pub fn provider(&self, directory: &str) -> Option<(Name, bool)> {
        match self.objects.get(&(Kind::Directory, directory.to_owned()))? {
            Object::Provider(_, issuer, has_claim, _) => Some((issuer, *has_claim)),
            _ => None,
        }
    }

    pub fn applied(&mut self, object: Object, now_ms: u64) {
        match object {
            Object::Provider(directory, issuer, has_claim, life_s) => {
                if self.provider(directory).is_some_and(|(before, _)| before != issuer) {
                    self.provider_removed(directory);
                }
                if !has_claim {
                    self.credentials.iter_mut().filter(|it| it.directory == directory).for_each(|it| it.claim = None);
                }
                self.shorten(life_s, |it| it.directory == directory && it.place.is_some());
            }
            Object::PortalLoginLife(life_s) => self.shorten(life_s, |it| it.place == Some(Place::Portal)),
            Object::PortalTokenLife(life_s) => self.shorten(life_s, |it| it.kind == CredentialKind::PortalToken),
            Object::JoinRule(life_s) => {
                self.joined.values_mut().for_each(|end_ms| *end_ms = (*end_ms).min(now_ms + u64::from(life_s) * 1_000));
            }
            _ => {}
        }
        let (kind, name) = object.key();
        if self.objects.insert((kind, name.to_lowercase()), object) != Some(object) {
            self.named.remove(name);
        }
    }

    pub fn deleted(&mut self, kind: Kind, name: &str) {
        self.objects.remove(&(kind, name.to_lowercase()));
        if kind == Kind::Directory {
            self.provider_removed(name);
        }
    }

    fn provider_removed(&mut self, directory: &str) {
        self.void(|it| it.directory == directory && !it.is_local_login && it.kind != CredentialKind::Invitation);
    }

    /// Notes who has a denied name now, and voids the credentials of users who are disabled or deleted.
    pub fn observe(&mut self, before: &State, state: &State) {
        let is_enabled = |state: &State, id| {
            state.by_id::<User>(id).is_some_and(|user| user.active && !user.disabled && !user.expired)
        };
        self.void(|it| it.user.is_some_and(|user| is_enabled(before, user) && !is_enabled(state, user)));
        let is_called = |written: &str, directory: Option<Id>, name: &str| {
            let qualified = format!("{}/{name}", directory_name(state, directory));
            written.eq_ignore_ascii_case(name) || written.eq_ignore_ascii_case(&qualified)
        };
        for object in self.objects.values() {
            let Object::Deny(policy, target) = *object else { continue };
            let named = self.named.entry(policy).or_default();
            match target {
                Target::Group(name) | Target::GroupInList(name) => named.extend(
                    state
                        .rows::<Group>()
                        .filter(|it| is_called(name, it.directory, &it.display_name))
                        .map(|it| it.id()),
                ),
                Target::User(name) | Target::UserInCedar(name) => named.extend(
                    state.rows::<User>().filter(|it| is_called(name, it.directory, &it.user_name)).map(|it| it.id()),
                ),
                Target::Claim(_) => {}
            }
        }
    }

    /// A deny that names a user, who may have a claim from the provider.
    pub fn deny_of(&self, state: &State, user: &User, claim: Option<Name>) -> Option<Object> {
        let mut groups = groups_of(state, user);
        groups.retain(|group| !(1..=state.time_ms()).contains(&user.member_until_ms(group.number)));
        let is_pushing =
            state.rows::<Group>().any(|it| it.directory == user.directory && self.pushed.contains(&it.id()));
        let names = groups.iter().map(|group| group.display_name.as_str()).chain(claim.filter(|_| !is_pushing));
        self.objects.values().copied().find(|object| match object {
            Object::Deny(_, Target::Claim(denied)) => names.clone().any(|name| name.eq_ignore_ascii_case(denied)),
            Object::Deny(policy, _) => {
                groups.iter().map(Group::id).chain([user.id()]).any(|id| self.named[policy].contains(&id))
            }
            _ => false,
        })
    }
}

pub fn directory_name(state: &State, id: Option<Id>) -> String {
    id.and_then(|id| state.by_id::<Directory>(id)).map(|row| row.name).unwrap_or_default()
}

pub fn groups_of(state: &State, user: &User) -> Vec<Group> {
    state.rows::<Group>().filter(|group| user.groups.contains(&group.number)).collect()
}

/// The roles of the users who are enabled.
pub fn administrators(state: &State) -> BTreeSet<(Id, i32)> {
    let mut roles = BTreeSet::new();
    for user in state.rows::<User>().filter(|user| user.active && !user.disabled && !user.expired) {
        roles.extend(groups_of(state, &user).iter().map(|group| (user.id(), group.role)));
        roles.extend(
            state.by_id::<Account>(user.id()).filter(|it| it.is_owner).map(|_| (user.id(), AdminRole::Owner as i32)),
        );
    }
    roles.retain(|(_, role)| *role != 0);
    roles
}
