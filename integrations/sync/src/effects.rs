//! Asks a broker what a plan's doubtful removals would do.

use std::collections::BTreeMap;

use selvedge_api::sync::{PREVIEW_USERS_MAX, PreviewGroup, PreviewUser, SyncAccess, SyncPreview};
use selvedge_proto::cause::describe;
use serde_json::{Value, json};

use crate::plan::Plan;
use crate::plan::doubts::{Doubts, Effect, Effects};
use crate::scim::Client;

/// Most users that one run asks about. For the others, any effect is assumed.
const USERS_MAX: usize = 10_000;

/// Returns as much as the broker has answered.
pub(crate) async fn ask(client: &Client, plan: &Plan<'_>) -> Effects {
    let doubts = Doubts::of(plan);
    let mut effects = Effects::new();
    for users in doubts.users(plan).chunks(PREVIEW_USERS_MAX).take(USERS_MAX / PREVIEW_USERS_MAX) {
        let question = question(plan, &doubts, users);
        let answer = match client.post::<SyncAccess>("Sync/preview", &json!(question)).await {
            Ok(answer) => answer,
            Err(error) => {
                tracing::warn!(error = describe(&error), "cannot learn the effects of doubtful removals: holding them");
                break;
            }
        };
        let effect = |gains: bool| if gains { Effect::Gain } else { Effect::Loss };
        let changed = BTreeMap::from_iter(answer.users.iter().map(|it| (&it.user_name, effect(!it.gains.is_empty()))));
        let of = |user: &PreviewUser| changed.get(&user.user_name).copied().unwrap_or(Effect::Nothing);
        effects.extend(users.iter().copied().zip(question.users.iter().map(of)));
    }
    effects
}

/// Some stored users, given by ordered indices, after the doubtful removals and no other change.
fn question(plan: &Plan<'_>, doubts: &Doubts, indices: &[usize]) -> SyncPreview {
    let mut users = Vec::from_iter(indices.iter().map(|&at| {
        let user = &plan.users[at];
        let stored = user.stored.expect("only stored users lose anything");
        PreviewUser {
            id: Some(stored.revision.id.to_string()),
            user_name: stored.name.clone(),
            active: true,
            groups: Vec::new(),
            attributes: Value::Null,
            withdrawn: user
                .lost_attributes()
                .filter(|path| doubts.attributes.contains(path))
                .map(str::to_owned)
                .collect(),
        }
    }));
    for (at, group) in plan.groups.iter().enumerate() {
        let Some(stored) = group.stored.filter(|it| !it.external_id.is_empty()) else { continue };
        let stays = |member: &&usize| !doubts.has_group(at) || group.remove.binary_search(member).is_err();
        for user in stored.members.iter().filter(stays).filter_map(|member| indices.binary_search(member).ok()) {
            let id = Some(stored.revision.id.to_string());
            users[user].groups.push(PreviewGroup { id, external_id: String::new(), name: stored.name.clone() });
        }
    }
    SyncPreview { users }
}
