//! Writes changes to the cluster.
//!
//! **Invariant:** every change to an existing user or group, except disabling, is conditional on the version that was
//! read before the source was listed. A slow run therefore cannot undo a newer run's writes, even without the lease.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};
use selvedge_domain::Id;
use serde_json::{Value, json};

use crate::attributes;
use crate::plan::{Plan, Step};
use crate::scim::{Client, Error};
use crate::stored::{self, Revision, StoredUser};

/// Writes of users in flight, which brokers commit together. A broker allows twice as many, so leavers need not wait.
const USER_WRITES_MAX: usize = 64;
/// Fewer, because each can have many members, and sign-ins wait behind them in the log.
const GROUP_WRITES_MAX: usize = 16;
const MEMBERS_PER_REQUEST: usize = 2_000;
/// Rejections after which a step that cannot take access away is abandoned: each costs an audit record in every run.
const REJECTIONS_MAX: usize = 100;
/// Failures to disable a user after which the cluster counts as unavailable: each has been retried for a long time.
const FAILURES_MAX: usize = USER_WRITES_MAX;

/// The source's IDs of accounts that were found disabled or deleted after the plan was made.
pub(crate) type Leavers = Mutex<BTreeSet<String>>;

/// What a run has written so far.
#[derive(Default)]
pub(crate) struct Progress {
    pub changed: u64,
    /// Rejected changes, in words.
    pub rejected: Vec<String>,
    /// New users that the cluster finds invalid. Retrying cannot help and they have no access, so the run succeeds.
    pub skipped: Vec<String>,
}

impl Progress {
    /// Counts a result. Returns none if the change was rejected, and an error if the run cannot continue.
    fn record(
        &mut self,
        result: Result<Revision, Error>,
        change: impl FnOnce() -> String,
    ) -> Result<Option<Revision>, Error> {
        match result {
            Ok(revision) => {
                self.changed += 1;
                Ok(Some(revision))
            }
            Err(error) if error.is_rejection() => {
                self.rejected.push(format!("cannot {}: {error}", change()));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Disables the users with these IDs in the source, and updates `users` to match. One that fails does not stop the others.
pub(crate) async fn disable_listed(
    client: &Client,
    users: &mut [StoredUser],
    disabled: &BTreeSet<String>,
    progress: &mut Progress,
) -> Result<(), Error> {
    let mut writes = Vec::new();
    for (at, user) in users.iter().enumerate() {
        if user.active && disabled.contains(user.external_id.as_str()) {
            writes.push((at, user.revision.id));
        }
    }
    let writes = stream::iter(writes).map(|(at, id)| async move { (at, disable(client, id).await) });
    let mut writes = writes.buffer_unordered(USER_WRITES_MAX);
    let mut failures = Vec::new();
    while failures.len() < FAILURES_MAX
        && let Some((at, result)) = writes.next().await
    {
        let user = &mut users[at];
        match progress.record(result, || format!("disable user `{}`", user.name)) {
            Ok(Some(revision)) => {
                user.revision = revision;
                user.active = false;
            }
            Ok(None) => {}
            Err(error) => failures.push(error),
        }
    }
    failures.into_iter().next().map_or(Ok(()), Err)
}

/// Applies a plan. A rejected change cancels only the changes that depend on it.
pub(crate) async fn apply(
    client: &Client,
    plan: Plan<'_>,
    leavers: &Leavers,
    progress: &mut Progress,
) -> Result<(), Error> {
    let users = plan.users.iter().map(|user| user.stored.map(|it| it.revision.clone())).collect();
    let groups = plan.groups.iter().map(|group| group.stored.map(|it| it.revision.clone())).collect();
    let mut writer = Writer { client, plan, leavers, users, groups };
    let mut has_written_groups = false;
    for step in Step::ORDER {
        if step == Step::CreateUser && has_written_groups {
            writer.refresh_denied().await?;
        }
        let mut targets = writer.plan.targets(step);
        if step == Step::Enable {
            targets.retain(|&at| !writer.plan.starts_active(at));
        }
        if targets.is_empty() {
            continue;
        }
        if step.is_about_user() && has_written_groups {
            writer.refresh_users().await?;
        }
        has_written_groups = !step.is_about_user();
        let written = writer.write_all(step, targets.clone(), progress).await?;
        let failed: Vec<usize> = targets.into_iter().filter(|at| !written.contains_key(at)).collect();
        writer.plan.fail(step, &failed);
        let revisions = if step.is_about_user() { &mut writer.users } else { &mut writer.groups };
        for (at, revision) in written {
            revisions[at] = Some(revision);
        }
    }
    Ok(())
}

/// A plan, with the latest known revision of each user and group that exists.
struct Writer<'a> {
    client: &'a Client,
    plan: Plan<'a>,
    leavers: &'a Leavers,
    users: Vec<Option<Revision>>,
    groups: Vec<Option<Revision>>,
}

impl Writer<'_> {
    /// A deny may have been waiting for a group that this run has created or renamed.
    async fn refresh_denied(&mut self) -> Result<(), Error> {
        let denied = stored::read_denied(self.client).await?;
        self.plan.mark_denied(|at| self.groups[at].as_ref().is_some_and(|known| denied.contains(&known.id)));
        Ok(())
    }

    /// Adopts the ETags that changed only because of memberships.
    async fn refresh_users(&mut self) -> Result<(), Error> {
        let current = stored::read_users(self.client).await?;
        for known in self.users.iter_mut().flatten() {
            if let Some(at) = stored::position(&current, known.id)
                && known.is_same_but_for_groups(&current[at].revision)
            {
                known.clone_from(&current[at].revision);
            }
        }
        Ok(())
    }

    /// Returns the new revisions of the targets that were written.
    async fn write_all(
        &self,
        step: Step,
        targets: Vec<usize>,
        progress: &mut Progress,
    ) -> Result<BTreeMap<usize, Revision>, Error> {
        let writes = stream::iter(targets).map(|at| async move { (at, self.write(step, at).await) });
        let mut writes = writes.buffer_unordered(if step.is_about_user() { USER_WRITES_MAX } else { GROUP_WRITES_MAX });
        let mut written = BTreeMap::new();
        let mut rejections = 0;
        while let Some((at, result)) = writes.next().await {
            if let Err(Error::Status { status, detail, .. }) = &result
                && *status == StatusCode::BAD_REQUEST
                && step == Step::CreateUser
            {
                progress.skipped.push(format!("skipped user `{}`: {detail}", self.plan.users[at].name()));
            } else if let Some(revision) = progress.record(result, || self.plan.describe(step, at).remove(0))? {
                written.insert(at, revision);
                continue;
            }
            rejections += 1;
            if rejections == REJECTIONS_MAX
                && !matches!(
                    step,
                    Step::Disable | Step::AddDeniedMembers | Step::RemoveMembers | Step::RemoveDeniedMembers
                )
            {
                progress.rejected.push(format!("skipped similar changes after {REJECTIONS_MAX} rejections"));
                break;
            }
        }
        Ok(written)
    }

    async fn write(&self, step: Step, at: usize) -> Result<Revision, Error> {
        let user = || &self.plan.users[at];
        let group = || &self.plan.groups[at];
        let has_left = || user().listed.is_some_and(|listed| self.leavers.lock().contains(&listed.id));
        let revisions = if step.is_about_user() { &self.users } else { &self.groups };
        let known = || revisions[at].as_ref().expect("a failed creation cancels the later steps");
        match step {
            Step::Disable => disable(self.client, known().id).await,
            Step::FreeUserName => {
                let mut fields = json!({ "userName": user().naming.aside });
                if user().is_quarantined() {
                    fields["active"] = false.into();
                }
                self.change(Method::PATCH, "Users", known(), replace(fields)).await
            }
            Step::UpdateUser => {
                self.change(Method::PUT, "Users", known(), self.resource(at, user().is_disabled.then_some(false))).await
            }
            Step::CreateUser => {
                let is_active = self.plan.starts_active(at) && !has_left();
                create(self.client, "Users", &self.resource(at, Some(is_active))).await
            }
            Step::FreeGroupName | Step::RenameGroup => {
                let name = if step == Step::RenameGroup { &group().naming.name } else { &group().naming.aside };
                self.change(Method::PATCH, "Groups", known(), replace(json!({ "displayName": name }))).await
            }
            Step::CreateGroup => {
                let group = group();
                let body = json!({
                    "schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"],
                    "externalId": group.listed.map(|it| &it.id),
                    "displayName": group.name(),
                });
                create(self.client, "Groups", &body).await
            }
            Step::AddDeniedMembers | Step::AddMembers => {
                self.change_members(known().clone(), "add", &group().add).await
            }
            Step::RemoveMembers | Step::RemoveDeniedMembers => {
                self.change_members(known().clone(), "remove", &group().remove).await
            }
            Step::Enable => self.change(Method::PUT, "Users", known(), self.resource(at, Some(!has_left()))).await,
        }
    }

    async fn change_members(&self, mut group: Revision, op: &str, users: &[usize]) -> Result<Revision, Error> {
        // A chunk is never empty, which matters: `remove` with an empty list removes everyone.
        for chunk in users.chunks(MEMBERS_PER_REQUEST) {
            let body = patch(json!({ "op": op, "path": "members", "value": self.members(chunk) }));
            group = self.change(Method::PATCH, "Groups", &group, body).await?;
        }
        Ok(group)
    }

    async fn change(&self, method: Method, kind: &str, known: &Revision, body: Value) -> Result<Revision, Error> {
        let path = format!("{kind}/{}?attributes=meta", known.id);
        self.client.send(method, &path, Some(&known.meta.version), Some(&body)).await
    }

    fn resource(&self, at: usize, active: Option<bool>) -> Value {
        let user = &self.plan.users[at];
        let mut resource = attributes::resource(user.listed.expect("only listed users are written whole"), user.name());
        if let Some(active) = active {
            resource["active"] = active.into();
        }
        resource
    }

    fn members(&self, users: &[usize]) -> Value {
        let id = |at: usize| self.users[at].as_ref().expect("a failed creation cancels the memberships").id;
        users.iter().map(|&at| json!({ "value": id(at).to_string() })).collect()
    }
}

/// A repeated creation may conflict with its own first attempt. An `Idempotency-Key` would prevent that, but makes every
/// broker keep a row for each new user for a day.
async fn create(client: &Client, kind: &str, resource: &Value) -> Result<Revision, Error> {
    match client.post(&format!("{kind}?attributes=meta"), resource).await {
        Err(error @ Error::Status { status: StatusCode::CONFLICT, is_repeated: true, .. }) => {
            stored::find(client, kind, &resource["externalId"]).await?.ok_or(error)
        }
        result => result,
    }
}

async fn disable(client: &Client, id: Id) -> Result<Revision, Error> {
    let body = replace(json!({ "active": false }));
    client.send(Method::PATCH, &format!("Users/{id}?attributes=meta"), None, Some(&body)).await
}

fn replace(fields: Value) -> Value {
    patch(json!({ "op": "replace", "value": fields }))
}

fn patch(operation: Value) -> Value {
    json!({ "schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"], "Operations": [operation] })
}
