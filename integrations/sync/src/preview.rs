//! A dry run: the changes that a run would make, and their effect on access.

use std::collections::BTreeSet;

use selvedge_api::sync::{
    PREVIEW_USERS_MAX, PreviewGroup, PreviewUser, SyncAccess, SyncPreview, SyncState, UserAccessChange,
};
use selvedge_types::printable;
use serde::Serialize;
use serde_json::{Value, json};

use crate::config::Config;
use crate::deleted::Expected;
use crate::listing::Listing;
use crate::plan::guard::{self, Held};
use crate::plan::{Plan, Step, Withheld};
use crate::scim::Client;
use crate::stored::Stored;
use crate::{Error, attributes, effects};

/// Most users whose access is evaluated.
const EVALUATED_USERS_MAX: usize = 2_000;

/// What a run would do, including the changes that need confirmation.
#[derive(Clone, Debug, Serialize)]
pub struct DryRun {
    /// Name of the directory in the cluster.
    pub directory: String,
    /// Users in the source.
    pub users: u64,
    /// Selected groups in the source.
    pub groups: u64,
    /// The changes in words, in the order in which they would be made.
    pub changes: Vec<String>,
    /// Why the run would wait for confirmation.
    pub held: Option<String>,
    /// Digest of the scope and the removals.
    pub plan: String,
    /// The users who would gain or lose access.
    pub access: Vec<UserAccessChange>,
    /// Problems that would not stop the run.
    pub warnings: Vec<String>,
}

/// Plans a run without changing anything or taking the lease.
///
/// **Errors** if the cluster or the source cannot be read completely.
pub async fn dry_run(config: &Config) -> Result<DryRun, Error> {
    let client = Client::new(config)?;
    let state: SyncState = client.get("Sync").await?;
    let stored = Stored::read(&client).await?;
    let scope = config.source.scope();
    let mut listing = Listing { expected: Expected::new(&stored.users, &scope, &state.scope), ..Listing::default() };
    config.source.list(&mut listing).await?;

    let mut plan = Plan::new(&stored, &listing, &Withheld::default());
    let hold = Held::of(&plan, &listing, &scope, &state.scope, &effects::ask(&client, &plan).await);
    if hold.is_none() && plan.listed_users() == 0 {
        return Err(Error::NoUsers);
    }
    plan.warnings.extend(hold.iter().flat_map(Held::warnings));
    plan.warnings.extend(crate::run::unreadable(&listing).map(|error| error.to_string()));
    let mut affected = affected_users(&plan);
    if affected.len() > EVALUATED_USERS_MAX {
        plan.warnings
            .push(format!("access is shown for only {EVALUATED_USERS_MAX} of {} affected users", affected.len()));
        affected.truncate(EVALUATED_USERS_MAX);
    }
    affected.sort_unstable();
    let mut access = Vec::new();
    for users in affected.chunks(PREVIEW_USERS_MAX) {
        let request = json!(preview(&plan, users));
        match client.post::<SyncAccess>("Sync/preview", &request).await {
            Ok(answer) => access.extend(answer.users),
            Err(error) if error.is_rejection() => {
                plan.warnings.push(format!("the changes in access are incomplete: {error}"));
                break;
            }
            Err(error) => return Err(error.into()),
        }
    }
    access.sort_by(|a, b| a.user_name.cmp(&b.user_name));
    let digest = guard::digest(&plan, &scope, hold.as_ref());
    let changes = plan.changes(&Step::ORDER).collect();
    Ok(DryRun {
        directory: state.directory,
        users: plan.listed_users(),
        groups: plan.listed_groups(),
        changes,
        held: hold.filter(|_| digest != state.confirmed).map(|hold| printable::line(&hold.message())),
        plan: digest,
        access,
        warnings: listing.warnings.iter().chain(&plan.warnings).map(|warning| printable::line(warning)).collect(),
    })
}

/// The indices of the users whose access may change, starting with those who are disabled or leave a group.
fn affected_users(plan: &Plan<'_>) -> Vec<usize> {
    let mut removed = BTreeSet::from_iter(plan.targets(Step::Disable));
    let steps = [Step::UpdateUser, Step::Enable];
    let mut users: BTreeSet<usize> = steps.into_iter().flat_map(|step| plan.targets(step)).collect();
    for (at, group) in plan.groups.iter().enumerate() {
        removed.extend(&group.remove);
        users.extend(&group.add);
        // A policy may be waiting for the new name.
        if plan.needs(Step::RenameGroup, at) {
            users.extend(group.members());
        }
    }
    removed.iter().chain(users.difference(&removed)).copied().collect()
}

/// Some users, given by ordered indices, as they would be after the run.
fn preview(plan: &Plan<'_>, indices: &[usize]) -> SyncPreview {
    let users = indices.iter().map(|&at| {
        let user = &plan.users[at];
        let stays_active = user.is_active() && !user.is_quarantined() && !plan.needs(Step::Disable, at);
        PreviewUser {
            id: user.stored.map(|it| it.revision.id.to_string()),
            user_name: user.name().to_owned(),
            active: stays_active || plan.needs(Step::Enable, at),
            groups: Vec::new(),
            attributes: user.listed.map_or(Value::Null, |listed| attributes::resource(listed, user.name())),
            withdrawn: Vec::new(),
        }
    });
    let mut users: Vec<_> = users.collect();
    for group in plan.groups.iter().filter(|group| group.listed.is_some() || group.is_absent()) {
        for member in group.members().iter().chain(&group.add) {
            if let Ok(at) = indices.binary_search(member)
                && group.remove.binary_search(member).is_err()
            {
                let id = group.stored.map(|it| it.revision.id.to_string());
                let external_id = group.listed.filter(|_| id.is_none()).map(|it| it.id.clone()).unwrap_or_default();
                users[at].groups.push(PreviewGroup { id, external_id, name: group.name().to_owned() });
            }
        }
    }
    SyncPreview { users }
}
