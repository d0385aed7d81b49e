//! What can happen to a cluster, with so few names that they collide.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use selvedge_domain::rows::{AdminRole, EnrolKind};
use selvedge_domain::spec::Kind;

pub type Name = &'static str;

const DIRECTORIES: [Name; 2] = ["demo", "local"];
const USERS: [Name; 3] = ["ann", "bob", "Bob"];
const QUALIFIED_USERS: [Name; 4] = ["demo/ann", "demo/bob", "local/ann", "local/bob"];
const GROUPS: [Name; 3] = ["sales", "temps", "Temps"];
const QUALIFIED_GROUPS: [Name; 4] = ["demo/sales", "demo/temps", "local/sales", "local/temps"];
const POLICIES: [Name; 2] = ["one", "two"];
const LIVES_S: [u32; 3] = [300, 900, 3_600];
const STEPS: usize = 80;

/// A number selects among the working credentials that fit, counted from the newest.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    PushUser(Name),
    /// The user, the new name, and `active`.
    ReplaceUser(Name, Name, bool),
    DeletePushedUser(Name),
    /// With all users of its directory, or none.
    PushGroup(Name, bool),
    RenameGroup(Name, Name),
    /// The group, the user's bare name, and whether the user joins.
    PushMember(Name, Name, bool),
    DeletePushedGroup(Name),
    /// The user, a group or nothing, and whether the user is an owner.
    AddUser(Name, Name, bool),
    /// The user, and a group.
    Import(Name, Name),
    Resend(Name),
    /// The user, and the new name.
    RenameUser(Name, Name),
    /// The user, the group, and whether the user joins.
    Regroup(Name, Name, bool),
    /// The user, and whether the user is an owner afterwards.
    Reset(Name, bool),
    DeleteLocalUser(Name),
    Accept(usize),
    Disable(Name, bool),
    Role(Name, AdminRole),
    Apply(Object),
    Delete(Kind, Name),
    Rename(Kind, Name, Name),
    DisableObject(Kind, Name, bool),
    /// The field that names the leads.
    Delegate(Name),
    /// The seed of a change, sent with the newest console login that has no other role.
    AsLead(u64),
    /// By this many changes.
    Rollback(usize),
    /// Saves the groups that were created here, as a file without end dates.
    ExportGroups,
    /// Applies that file, and prunes groups if the flag is set.
    ReapplyGroups(bool),
    /// Applies a file with only the group `other`, and prunes groups.
    PruneGroups,
    /// Returns the groups to what `get` shows for so many revisions earlier.
    RollBackGroups(u64),
    Publish(bool),
    /// The user, the place, and the provider's claim `groups`.
    SignIn(Name, Place, Name),
    LogOut(usize),
    ProviderRefuses(usize),
    ProviderLogsOut(usize),
    /// Administrators' commands are sent with this token or login for as long as it works.
    ActAs(usize),
    ActAsFirstToken,
    NewToken(AdminRole),
    NewScimToken(Name),
    NewKey(EnrolKind, Name),
    NewPortalToken(usize),
    NewWorkloadToken,
    Enrol(usize),
    Join,
    Leave,
    Revoke(usize),
    RevokeMade(usize),
    Adopt(usize),
    SignOut(Name),
    /// Ends a user, or adds them to a group until then, in so many seconds; 0 for never.
    EndDate(Name, Option<Name>, u32),
    RevokeDevice(usize, bool),
    /// Revokes the workload `bot`, and deletes it if the flag is set.
    RevokeWorkload(bool),
    Report(usize, bool),
    Approve(Name, bool),
    LimitKeyLife(u32),
    Wait(u32),
    SetTime(u32),
    /// A whole rotation, which is finished or else rolled back.
    RotateCa(bool),
    /// Opens an application to the phones of a group, or turns phone access off.
    PhoneAccess(Name, Option<Name>),
    ExportPhone(Name),
    RevokePortal,
    OtherCommands,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Place {
    Laptop,
    NewPhone,
    /// The newest phone, whoever it belongs to.
    Phone,
    Portal,
    Console,
}

/// A configuration object.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Object {
    /// A policy that takes `crm` away.
    Deny(Name, Target),
    /// A policy that gives `hr` to a group.
    Allow(Name, Name),
    /// A `kind: Group` with one user.
    List(Name, Name),
    /// The directory, the issuer's host, whether it has the claim `groups`, and the lifetime of logins.
    Provider(Name, Name, bool, u32),
    PortalLoginLife(u32),
    PortalTokenLife(u32),
    JoinRule(u32),
    Posture(bool),
    /// An administrator's segment of this name, for the host that can be published.
    Segment(Name),
}

/// Whom a deny names, and how it is written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    Group(Name),
    GroupInList(Name),
    User(Name),
    UserInCedar(Name),
    Claim(Name),
}

/// Each sequence leaves out some kinds of steps, so that the others build up deeper states.
pub fn sequence(seed: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let kinds: Vec<usize> = (0..one_of_each(&mut random).len()).filter(|_| random.random_bool(0.6)).collect();
    let mut steps = vec![
        Step::Apply(Object::Provider("demo", "one", true, 3_600)),
        Step::AddUser("ann", "", true),
        Step::Accept(0),
        Step::SignIn("local/ann", Place::Console, ""),
        Step::ActAs(0),
        Step::NewToken(AdminRole::Owner),
        Step::SignIn("demo/bob", Place::Portal, "temps"),
    ];
    let start = steps.len();
    for _ in 0..STEPS {
        let kind = kinds[random.random_range(..kinds.len())];
        steps.push(one_of_each(&mut random)[kind]);
    }
    if random.random_bool(0.3) {
        crate::phones::mix_in(&mut steps, start, &mut random);
    }
    steps
}

/// Steps that build something up are listed more than once.
fn one_of_each(random: &mut StdRng) -> Vec<Step> {
    use Step::*;
    macro_rules! any {
        ($choices:expr) => {{
            let choices = $choices;
            choices[random.random_range(..choices.len())]
        }};
    }
    let directory = any!(DIRECTORIES);
    let user = any!(QUALIFIED_USERS);
    let bare_user = any!(USERS);
    let written_user = any!([bare_user, bare_user, user]);
    let group = any!(QUALIFIED_GROUPS);
    let bare_group = any!(GROUPS);
    let written_group = any!([bare_group, bare_group, group]);
    let policy = any!(POLICIES);
    let life_s = any!(LIVES_S);
    let number = any!([0, 0, 1, 2, 3, 4, 5]);
    let mostly = any!([true, true, false]);
    vec![
        PushUser(user),
        ReplaceUser(user, bare_user, mostly),
        DeletePushedUser(user),
        PushGroup(group, mostly),
        PushGroup(group, true),
        RenameGroup(group, bare_group),
        PushMember(group, bare_user, mostly),
        DeletePushedGroup(group),
        AddUser(bare_user, any!(["", written_group]), !mostly),
        Regroup(user, written_group, mostly),
        Regroup(user, bare_group, true),
        Import(bare_user, written_group),
        if mostly { Resend(user) } else { RenameUser(user, bare_user) },
        Reset(user, mostly),
        DeleteLocalUser(user),
        Accept(number),
        Disable(user, !mostly),
        Disable(user, false),
        EndDate(user, any!([None, Some(written_group)]), any!([300, 300, 0])),
        Role(written_group, any!([AdminRole::Admin, AdminRole::Admin, AdminRole::Unspecified])),
        Apply(Object::Deny(policy, Target::Group(written_group))),
        Apply(Object::Deny(policy, Target::GroupInList(written_group))),
        Apply(Object::Deny(policy, any!([Target::User(written_user), Target::UserInCedar(written_user)]))),
        Apply(Object::Deny(policy, Target::Claim(bare_group))),
        Apply(Object::Allow(policy, written_group)),
        Apply(Object::List(bare_group, written_user)),
        Apply(Object::Provider(directory, any!(["one", "one", "two"]), mostly, life_s)),
        Apply(any!([Object::PortalLoginLife(life_s), Object::PortalTokenLife(life_s), Object::Posture(mostly)])),
        Apply(Object::JoinRule(life_s)),
        Apply(Object::Segment(any!(["own", "db.k8s.test"]))),
        any!([Delete(Kind::Policy, policy), Delete(Kind::Group, bare_group), Delete(Kind::Segment, "own")]),
        Delete(Kind::Directory, directory),
        Rename(Kind::Group, written_group, any!(["sales", "temps", "staff"])),
        any!([
            Rename(Kind::Segment, "own", "mine"),
            Rename(Kind::Segment, "hr", "HR"),
            Rename(Kind::SegmentGroup, "open", "all")
        ]),
        DisableObject(Kind::Group, written_group, mostly),
        DisableObject(Kind::Segment, any!(["hr", "own"]), mostly),
        Rollback(number),
        any!([ExportGroups, ReapplyGroups(false), ReapplyGroups(mostly)]),
        any!([ReapplyGroups(false), PruneGroups, RollBackGroups(number as u64 + 1), RollBackGroups(1)]),
        Publish(mostly),
        SignIn(user, Place::Laptop, bare_group),
        SignIn(user, Place::Portal, bare_group),
        SignIn(user, any!([Place::Laptop, Place::Portal, Place::Console]), bare_group),
        any!([LogOut(number), ProviderRefuses(number), ProviderLogsOut(number)]),
        any!([ActAs(number), ActAs(number), ActAsFirstToken]),
        NewToken(any!([AdminRole::Owner, AdminRole::Admin])),
        NewScimToken(directory),
        NewKey(EnrolKind::Device, user),
        any!([NewKey(EnrolKind::Workload, "bot"), NewKey(EnrolKind::Broker, ""), NewWorkloadToken]),
        NewPortalToken(number),
        Enrol(number),
        any!([Join, Join, Leave]),
        Revoke(number),
        any!([RevokeMade(number), Adopt(number), SignOut(user)]),
        any!([RevokeDevice(number, mostly), RevokeWorkload(mostly)]),
        any!([Report(number, mostly), Approve(user, mostly)]),
        any!([LimitKeyLife(life_s), OtherCommands, RotateCa(mostly)]),
        any!([Wait(301), Wait(life_s), SetTime(301)]),
    ]
}

/// Everybody may use `crm`; `hr` needs a permit, a posture profile or an approval.
pub const CONFIGURATION: &str = "{kind: Region, name: eu, latitude: 0, longitude: 0}
---
{kind: ConnectorGroup, name: g, region: eu}
---
{kind: SegmentGroup, name: open}
---
{kind: Segment, name: crm, hosts: [crm.test], tcp: ['443'], connector_groups: [g], groups: [open]}
---
{kind: Segment, name: hr, hosts: [hr.test], tcp: ['443'], connector_groups: [g]}
---
{kind: Policy, name: open, cedar: 'permit(principal, action, resource in SegmentGroup::\"open\");'}
---
{kind: Policy, name: hr, cedar: 'permit(principal, action, resource in Segment::\"hr\")
  when { context.posture.contains(\"safe\") || context has approval_age };'}
---
{kind: JoinRule, name: k8s, issuer: 'https://ci.test', audience: us, claims: {sub: job}, connector_group: g,
  publish: {domain: k8s.test, segment_groups: [open]}}";

impl Object {
    pub fn yaml(self) -> String {
        let fields = match self {
            Self::Deny(_, Target::Group(name)) => format!("deny: {{groups: [{name}], segments: [crm]}}"),
            Self::Deny(_, Target::GroupInList(name)) => format!("deny: {{groups: [nobody, {name}], segments: [crm]}}"),
            Self::Deny(_, Target::User(name)) => format!("deny: {{users: [{name}], segments: [crm]}}"),
            Self::Deny(_, Target::UserInCedar(name)) => {
                format!(r#"cedar: 'forbid(principal, action, resource) unless {{ principal != User::"{name}" }};'"#)
            }
            Self::Deny(_, Target::Claim(name)) => {
                format!("deny: {{segments: [crm], when: {{attributes: {{groups: [{name}]}}}}}}")
            }
            Self::Allow(_, group) => format!("allow: {{groups: [{group}], segments: [hr]}}"),
            Self::List(_, user) => format!("users: [{user}]"),
            Self::Provider(_, host, has_claim, life_s) => format!(
                "issuer: 'https://{host}.test', client_id: us, attribute: userName, create_users: true, \
                 domains: [example.com], login_life_s: {life_s}, claims: {{{}}}",
                if has_claim { "groups: groups" } else { "" }
            ),
            Self::PortalLoginLife(life_s) => format!("hostname: apps.example.com, login_life_s: {life_s}"),
            Self::PortalTokenLife(life_s) => {
                format!("hostname: crm.example.com, portal_group: apps, segment: crm, token_life_s: {life_s}")
            }
            Self::JoinRule(life_s) => {
                format!(
                    "issuer: 'https://ci.test', audience: us, claims: {{sub: job}}, workload: job, life_s: {life_s}"
                )
            }
            Self::Posture(value) => format!("source: mdm, facts: {{compliant: {value}}}"),
            Self::Segment(_) => "hosts: [db.k8s.test], tcp: ['443'], connector_groups: [g]".to_owned(),
        };
        let (kind, name) = self.key();
        format!("{{kind: {kind:?}, name: {name}, {fields}}}")
    }

    pub fn key(self) -> (Kind, Name) {
        match self {
            Self::Deny(name, _) | Self::Allow(name, _) => (Kind::Policy, name),
            Self::List(name, _) => (Kind::Group, name),
            Self::Provider(name, ..) => (Kind::Directory, name),
            Self::PortalLoginLife(_) => (Kind::PortalGroup, "apps"),
            Self::PortalTokenLife(_) => (Kind::WebApplication, "crm"),
            Self::JoinRule(_) => (Kind::JoinRule, "ci"),
            Self::Posture(_) => (Kind::Posture, "safe"),
            Self::Segment(name) => (Kind::Segment, name),
        }
    }
}
