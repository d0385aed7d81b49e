//! Configuration objects, changes to them, and their history.

// `utoipa` takes any type called `Object` for an arbitrary JSON object, so schemas need another name.
use selvedge_domain::spec::Object as ConfigObject;
use selvedge_domain::spec::{Edit, Key, Kind};
use selvedge_domain::{Id, policy};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::EnforcedInfo;
use crate::{Open, Verbatim, list};

/// Configuration objects, in the format that `apply` accepts.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectList {
    /// Policy revision. Pass it to `apply` as `expect_revision` to make sure that nobody has changed the configuration
    /// in the meantime.
    pub revision: u64,
    /// Log position of this state.
    pub position: String,
    /// Objects, sorted by kind and name.
    pub objects: Vec<ConfigObject>,
    /// Names in these policies that match nothing, or now belong to a different identity.
    #[schema(value_type = Vec<Unresolved>)]
    pub unresolved: Vec<Verbatim<Unresolved>>,
    /// The objects that are managed by a repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub managed: Vec<ManagedView>,
    /// The objects that are disabled. `objects` omits that field, because older programs would refuse it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled: Vec<Key>,
    /// The objects that the caller's `prune` keeps because of a delegation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delegated: Vec<Key>,
    /// In an earlier revision: the objects whose names mean other users, groups or workloads now. To restore that
    /// revision, apply them even if their text is the same.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rebound: Vec<Key>,
}

impl ObjectList {
    /// Writes `disabled: true` into the objects that are disabled.
    #[must_use]
    pub fn with_disabled(mut self) -> Self {
        for object in self.objects.iter_mut().filter(|object| self.disabled.contains(&object.key())) {
            object.set_disabled(Some(true));
        }
        self
    }
}

/// An object that a repository manages.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ManagedView {
    /// The object.
    pub object: Key,
    /// The repository that manages it.
    pub by: String,
}

/// A page of applications.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApplicationList {
    /// Applications, oldest first. In files and in `POST /api/v1/apply`, their kind is `Segment`.
    pub applications: Vec<selvedge_domain::spec::Segment>,
    /// Pass it as `after` to get the next page; null on the last page.
    pub next: Option<String>,
}

/// Changes to the configuration, made in one transaction: all or none.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    /// Objects to create or replace. The form of files, `{"kind": "Zone", "name": "internal"}`, is accepted too.
    #[serde(default, deserialize_with = "crate::object_forms::either")]
    pub objects: Vec<ConfigObject>,
    /// Objects to delete.
    #[serde(default)]
    pub deletes: Vec<Key>,
    /// With one group, application or application group in `deletes`: also remove it from the objects that name it, and
    /// delete those that serve only it. Needs `confirm_deletes` if a wider application would take over its hosts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_dependents: bool,
    /// Objects to rename, disable or enable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edits: Vec<Edit>,
    /// Reject the request (412) unless this is still the current policy revision.
    #[serde(default)]
    pub expect_revision: Option<u64>,
    /// Report what would change, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
    /// Delete every object that is not listed in `objects`.
    #[serde(default)]
    pub prune: bool,
    /// Allow `prune` to delete most objects of a kind, and any deletion to hand hosts to a wider application; without this, such a request is rejected (409 `unconfirmed`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm_deletes: bool,
    /// Let omitted fields, deletions and a rollback remove end dates, approvals, shorter lifetimes and members of denied groups,
    /// and reappoint leads. Without this, those stay as they are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loosen: bool,
    /// Reason for the change, shown in the configuration history: at most 500 characters.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Mark the objects as managed by a repository: its URL or other text, at most 200 characters. Empty text removes
    /// their marks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_by: Option<String>,
}

impl ApplyRequest {
    /// The same request as a dry run.
    pub fn rehearsal(self) -> Self {
        Self { dry_run: true, ..self }
    }
}

/// Result of an `apply`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApplyAnswer {
    /// Policy revision after the change.
    pub revision: u64,
    /// True if this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// Objects that changed or, in a dry run, would change. Unchanged objects are omitted.
    pub changed: Vec<ObjectChange>,
    /// Names in the submitted policies that match nothing, or now belong to a different identity.
    pub unresolved: Vec<Unresolved>,
    /// Effects of the submitted objects that their author may not expect.
    pub warnings: Vec<String>,
    /// Results of the tests in policies.
    pub tests: Tests,
    /// Who gains and who loses access; see the parameter `effects`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<crate::effects::AccessEffects>,
    /// In a dry run: number of open sessions on the responding broker that the change would end.
    pub ends_sessions: usize,
    /// Log position after the change; absent in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub position: Option<Id>,
    /// With `Prefer: enforced`: which brokers enforce the change, and which may not yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enforced: Option<EnforcedInfo>,
}

/// Results of the tests in policies.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Tests {
    /// Number of tests that passed.
    pub passed: usize,
    /// Tests that already fail without this change.
    pub failed: Vec<String>,
    /// Tests skipped because their user or workload does not exist or is disabled.
    pub skipped: Vec<String>,
}

impl From<policy::Checked> for Tests {
    fn from(checked: policy::Checked) -> Self {
        let failed = checked.unmet.iter().map(ToString::to_string).collect();
        Self { passed: checked.met, failed, skipped: checked.skipped }
    }
}

/// A configuration object that changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectChange {
    /// Kind of the object.
    #[schema(value_type = Kind)]
    pub kind: Open<Kind>,
    /// Name of the object.
    pub name: String,
    /// `created`, `changed`, `deleted`, `renamed`, `disabled` or `enabled`.
    pub change: String,
    /// The name before the change, if that renamed the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_name: Option<String>,
}

impl ObjectChange {
    /// Describes a change.
    pub fn new(kind: Kind, name: String, change: &str) -> Self {
        Self { kind: kind.into(), name, change: change.to_owned(), former_name: None }
    }

    /// The change as a phrase, with `auxiliary` (such as `would be `) before the verb.
    pub fn in_words(&self, auxiliary: &str) -> String {
        let Self { kind, name, change, former_name } = self;
        match former_name {
            None => format!("{kind} `{name}` {auxiliary}{change}"),
            Some(former) if change == "renamed" => format!("{kind} `{former}` {auxiliary}renamed to `{name}`"),
            Some(former) => format!("{kind} `{former}` {auxiliary}renamed to `{name}` and {change}"),
        }
    }

    /// The object's key before it was renamed.
    pub fn former_key(&self) -> Option<Key> {
        Some(Key { kind: *self.kind.known()?, name: self.former_name.clone()? })
    }

    /// The object's key; `None` if this build does not know its kind.
    pub fn key(&self) -> Option<Key> {
        Some(Key { kind: *self.kind.known()?, name: self.name.clone() })
    }
}

/// A name in a policy or group that matches nothing, or now belongs to a different identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Unresolved {
    /// Name of the policy; empty for a group.
    pub policy: String,
    /// Name of the group that lists the user.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// `User`, `Group`, `Workload` or `Posture`.
    pub kind: String,
    /// The name that does not resolve.
    pub name: String,
    /// `not_found`: nothing has this name yet; the policy will apply to the first object that does. `deleted`: the
    /// policy refers to a deleted holder of the name. `renamed`: the policy refers to the
    /// object that used to have this name, not to the one that has it now. `unconfirmed`: a GitHub user or team appeared
    /// under this name after it was written, and gets no access until it is replaced with `similar`.
    pub why: String,
    /// An existing name that is similar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub similar: Option<String>,
}

/// A change of the configuration.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RevisionView {
    /// The policy revision that it led to.
    pub revision: u64,
    /// When it was made: cluster time in milliseconds.
    pub time_ms: u64,
    /// Kind of actor: `token`, `user`, or `directory` if it pushed a user or group that a policy was waiting for.
    pub actor: String,
    /// Name of the token, user or directory.
    pub actor_name: String,
    /// Reason given by the author.
    pub reason: String,
    /// Objects that it changed.
    pub changed: Vec<ObjectChange>,
}

/// Changes of the configuration.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RevisionList {
    /// Newest first.
    pub revisions: Vec<RevisionView>,
    /// True if there are more.
    pub more: bool,
}

/// A change to simulate against recorded sessions and denials.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SimulateRequest {
    /// The change; nothing is applied.
    pub change: ApplyRequest,
    /// Time of the earliest sessions and denials: cluster time in milliseconds.
    pub since_ms: u64,
    /// Also simulate finalising the upgrade to the newest cluster version that this broker supports.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub raise_version: bool,
}

/// Result of a policy simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Simulated {
    /// Sessions and denials with the same verdict.
    pub unchanged: u64,
    /// Attempts that are denied now, and would be allowed.
    pub newly_allowed: u64,
    /// Attempts that are allowed now, and would be denied.
    pub newly_denied: u64,
    /// Attempts that cannot be evaluated, because their inputs are no longer recorded, or their destinations are hidden.
    pub unknown: u64,
    /// The changed verdicts by user and application, most frequent first.
    pub changes: Vec<VerdictChange>,
    /// True if there are older records that were not read in time.
    pub more: bool,
    /// Users' sign-ins and tokens that would end, or expire earlier. Every broker lists the same.
    #[serde(default)]
    pub ended_credentials: Vec<String>,
    /// With `raise_version`: who gains and who loses access, whether or not they have used it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<crate::effects::AccessEffects>,
}

list!(Simulated, changes, VerdictChange);

/// Changed verdicts of one user about one application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerdictChange {
    /// Name of the user, workload or program.
    pub user: String,
    /// The application: `crm.internal:443` or `dns.internal:53/udp`.
    pub application: String,
    /// True if access would be allowed.
    pub allowed: bool,
    /// If the application has left this address: a new address of it, at which policy would allow the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// Reason for the verdict under the new policies.
    pub why: String,
    /// Number of sessions and denials.
    pub count: u64,
    /// Most recent occurrence: cluster time in milliseconds.
    pub last_ms: u64,
}
