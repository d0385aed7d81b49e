//! Users and groups, as pushed by their directories, and the roles that groups have.

pub(super) mod access;
pub(super) mod accounts;
pub(super) mod directories;
pub(super) mod disabling;
pub(super) mod end_dates;
pub(super) mod group_names;
pub(crate) mod import_progress;
pub(crate) mod invitations;
pub(super) mod keys;
pub(crate) mod leads;
pub(super) mod logins;
pub(super) mod made;
pub(super) mod names;
pub(super) mod portal_tokens;
pub(super) mod provisioning;
pub(super) mod requestable;
pub(super) mod requests;
pub(super) mod sync;
pub mod user_export;
mod user_traits;
pub(super) mod users_preview;
pub(super) mod whoami;

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::people::{GroupList, GroupRole, GroupView, UserList, UserView};
use selvedge_api::user_export::{UserFilter, UserStatus};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_domain::Id;
use selvedge_domain::command::{Body, SetGroupRole};
use selvedge_domain::rows::{Account, AdminRole, Delegation, Directory, Group, Members, User};
use selvedge_domain::state::IndexKey;
use serde::Deserialize;
use utoipa::IntoParams;

use super::policy::explain::user_id;
use super::{ROWS_MAX, id_of};
use crate::Context;
use crate::sorting::{Order, SortKey};

/// Which users to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichUsers {
    /// Only names that contain this text, ignoring case.
    #[serde(default)]
    name: String,
    /// Only users whose `userName` or `displayName` contains this text, ignoring case.
    #[serde(default)]
    find: String,
    /// Only members of the group with this ID.
    group: Option<String>,
    /// Only this user: ID, `userName` or `directory/userName`.
    id: Option<String>,
    /// Only local accounts with the role `owner`.
    #[serde(default)]
    owners: bool,
    /// Only users who have not accepted their invitation.
    #[serde(default)]
    pending: bool,
    /// Only users with this status.
    #[param(inline)]
    status: Option<UserStatus>,
    /// Only administrators with this role, or with `any`.
    role: Option<String>,
    /// Sort by `user_name`, `display_name`, `role`, `last_seen` or `status`; `-` before it reverses the order.
    sort: Option<String>,
    /// With `sort`: the number of rows to skip.
    #[serde(default)]
    offset: usize,
    /// Maximum number of rows; 1,000 by default and at most.
    limit: Option<usize>,
    /// Only rows after this ID: `next` from the previous page.
    after: Option<String>,
}

/// Which rows to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Which {
    /// Only names that contain this text, ignoring case.
    #[serde(default)]
    name: String,
    /// Only groups that have an administrator's role.
    #[serde(default)]
    with_role: bool,
    /// Sort by `name`, `directory`, `members` or `role`; `-` before it reverses the order.
    sort: Option<String>,
    /// With `sort`: the number of rows to skip.
    #[serde(default)]
    offset: usize,
    /// Maximum number of rows; 1,000 by default and at most.
    limit: Option<usize>,
    /// Only rows after this ID: `next` from the previous page.
    after: Option<String>,
}

impl Which {
    fn takes(&self, name: &str) -> bool {
        contains(name, &self.name)
    }

    fn limit(&self) -> usize {
        self.limit.unwrap_or(ROWS_MAX).clamp(1, ROWS_MAX)
    }

    fn order(&self) -> Result<Option<Order<'_>>, Problem> {
        Order::of_query(self.sort.as_deref(), self.offset, self.after.is_some())
    }

    fn after(&self) -> Result<Option<Id>, Problem> {
        self.after.as_deref().map(id_of).transpose()
    }
}

fn contains(name: &str, text: &str) -> bool {
    text.is_empty() || name.to_lowercase().contains(&text.to_lowercase())
}

/// Where the next page starts; none on the last page.
fn next(is_more: bool, last: Option<&String>) -> Option<String> {
    last.filter(|_| is_more).cloned()
}

/// Lists users with their groups.
#[utoipa::path(get, path = "/api/v1/users", tag = "identity", params(WhichUsers),
    responses((status = 200, body = UserList), (status = 404, body = Problem)))]
pub(super) async fn users(Seen(state): Seen, Params(which): Params<WhichUsers>) -> Result<Json<UserList>, Problem> {
    // May search all users.
    let listed = tokio::task::spawn_blocking(move || matching(&state, which)).await;
    listed.map_err(|error| Problem::internal(&error))?.map(Json)
}

fn matching(state: &selvedge_domain::State, which: WhichUsers) -> Result<UserList, Problem> {
    let WhichUsers { name, find, group, id, owners, pending, status, role, sort, offset, limit, after } = which;
    let which = Which { name, with_role: false, sort, offset, limit, after };
    let filter = UserFilter { find, group, pending, status, role };
    let after = which.after()?;
    let passes = |user: &User| is_match(state, &filter, user);
    let rows: Box<dyn Iterator<Item = User>> = match (&filter.group, id) {
        (Some(_), Some(_)) => return Err(Problem::invalid("specify either `group` or `id`")),
        (None, Some(id)) => Box::new(state.by_id::<User>(user_id(state, &id)?).into_iter().filter(passes)),
        (None, None) if owners => {
            let accounts = state.rows_after::<Account>(after).filter(|it| it.is_owner);
            Box::new(accounts.filter_map(|it| state.by_id::<User>(it.id?)).filter(passes))
        }
        (_, None) => Box::new(filtered(state, &filter, after)?),
    };
    let mut rows = rows.filter(|user| (!owners || is_owner(state, user)) && which.takes(&user.user_name));
    if let Some(order) = which.order()? {
        let key = user_traits::sort_key(order.field)?;
        let keyed = rows.map(|user| (key(state, &user), user.id())).collect();
        let (ids, total) = order.page(keyed, which.offset, which.limit());
        let users = Vec::from_iter(ids.into_iter().filter_map(|id| state.by_id(id)).map(|user| view(state, user)));
        let more = which.offset.saturating_add(users.len()) < total;
        return Ok(UserList { total: Some(total), more, next: None, users });
    }
    let users: Vec<_> = rows.by_ref().take(which.limit()).map(|user| view(state, user)).collect();
    let more = rows.next().is_some();
    Ok(UserList { total: None, more, next: next(more, users.last().map(|user| &user.id)), users })
}

/// Returns one user.
#[utoipa::path(get, operation_id = "show_user", path = "/api/v1/users/{id}", tag = "identity",
    params(("id" = String, Path, description = "ID, `userName` or `directory/userName`, percent-encoded")),
    responses((status = 200, body = UserView), (status = 404, body = Problem)))]
pub(super) async fn user(Seen(state): Seen, Path(id): Path<String>) -> Result<Json<UserView>, Problem> {
    let user = state.by_id::<User>(user_id(&state, &id)?).ok_or_else(|| Problem::not_found("user not found"))?;
    Ok(Json(view(&state, user)))
}

/// The matching users after an ID, in order. Users are read only as they are needed: a group may contain everybody.
pub(super) fn filtered<'a>(
    state: &'a selvedge_domain::State,
    filter: &'a UserFilter,
    after: Option<Id>,
) -> Result<impl Iterator<Item = User> + 'a, Problem> {
    filter.role.as_deref().map_or(Ok(()), user_traits::check_role)?;
    let rows: Box<dyn Iterator<Item = User> + 'a> = match &filter.group {
        None => Box::new(state.rows_after::<User>(after)),
        Some(id) => {
            let group = state.by_id::<Group>(id_of(id)?).ok_or_else(|| Problem::not_found("group not found"))?;
            // Numbers are in the same order as IDs.
            let first = state.rows_after::<User>(after).next().map_or(u32::MAX, |user| user.number);
            let key = group.number.to_be_bytes();
            let mut numbers: Vec<u32> = state.rows_under::<Members>(&key).flat_map(|chunk| chunk.users).collect();
            numbers.retain(|number| *number >= first);
            Box::new(numbers.into_iter().filter_map(move |number| state.find::<User>(IndexKey::Number(number))))
        }
    };
    Ok(rows.filter(move |user| is_match(state, filter, user)))
}

pub(super) fn view(state: &selvedge_domain::State, user: User) -> UserView {
    let groups = state.groups_of(&user).map(|group| state.unique_name(&group)).collect();
    UserView {
        id: user.id().to_string(),
        directory: directory_name(state, user.directory),
        groups,
        logins: state.logins_of(user.id()).iter().filter(|login| state.user_in(login).is_some()).count(),
        devices: state.devices_of(user.id()).filter(|device| !device.revoked).count(),
        active: user.active,
        suspended: user.suspended,
        disabled: user.disabled,
        expires_ms: selvedge_domain::end_date::given(user.expires_ms),
        expired: user.expired,
        membership_ends: end_dates::of_memberships(state, &user),
        held: state.is_held(user.id(), user.vouched_epoch),
        generation: user.generation,
        account: accounts::status(state, user.id()).map(str::to_owned),
        owner: is_owner(state, &user),
        group_roles: group_roles(state, &user),
        pending: state.is_pending(&user),
        roles: user_traits::roles(state, &user).into_iter().map(str::to_owned).collect(),
        last_seen_ms: user_traits::last_seen_ms(state, &user),
        user_name: user.user_name,
        display_name: user.display_name,
    }
}

/// Every administrator role that is assigned to a user, in words.
pub(super) fn roles(state: &selvedge_domain::State, user: &User) -> Vec<String> {
    let owner = is_owner(state, user).then(|| "owner".to_owned());
    let delegations = Vec::from_iter(state.rows::<Delegation>());
    let through = group_roles(state, user).into_iter().map(|(group, role)| format!("{role} through {group}"));
    owner.into_iter().chain(lead_roles(&delegations, user.id())).chain(through).collect()
}

/// The name and roles of each of the user's groups that has any.
fn group_roles(state: &selvedge_domain::State, user: &User) -> std::collections::BTreeMap<String, String> {
    let delegations = Vec::from_iter(state.rows::<Delegation>());
    let of_group = |group: Group| {
        let own = (group.role() != AdminRole::Unspecified).then(|| group.role().name().to_owned());
        let all = Vec::from_iter(own.into_iter().chain(lead_roles(&delegations, group.id())));
        (!all.is_empty()).then(|| (state.unique_name(&group), all.join(" and ")))
    };
    state.groups_of(user).filter_map(of_group).collect()
}

fn lead_roles(delegations: &[Delegation], lead: Id) -> Vec<String> {
    let led = delegations.iter().filter(|row| row.leads.iter().any(|it| it.id == Some(lead)));
    led.map(|row| format!("team lead of {}", row.name)).collect()
}

fn is_match(state: &selvedge_domain::State, filter: &UserFilter, user: &User) -> bool {
    let is_found = |text: &String| contains(text, &filter.find);
    // Searching the text first spares parsing most users' attributes.
    let has_address = || is_found(&user.attributes) && user.email().as_ref().is_some_and(is_found);
    ([&user.user_name, &user.display_name].into_iter().any(is_found) || has_address())
        && (!filter.pending || state.is_pending(user))
        && filter.status.is_none_or(|status| user_traits::status(state, user) == status)
        && filter.role.as_deref().is_none_or(|role| user_traits::has_role(state, user, role))
}

fn is_owner(state: &selvedge_domain::State, user: &User) -> bool {
    state.by_id::<Account>(user.id()).is_some_and(|account| account.is_owner)
}

/// Lists groups of users.
#[utoipa::path(get, path = "/api/v1/groups", tag = "identity", params(Which), responses((status = 200, body = GroupList)))]
pub(super) async fn groups(
    Seen(state): Seen,
    caller: Caller,
    Params(which): Params<Which>,
) -> Result<Json<GroupList>, Problem> {
    leads::refuse(caller.scope.as_ref(), which.with_role, "list administrators")?;
    // May read all groups.
    let listed = tokio::task::spawn_blocking(move || matching_groups(&state, &caller, &which)).await;
    listed.map_err(|error| Problem::internal(&error))?.map(Json)
}

fn matching_groups(state: &selvedge_domain::State, caller: &Caller, which: &Which) -> Result<GroupList, Problem> {
    let role = |group: &Group| match group.role() {
        _ if caller.scope.is_some() => "hidden",
        AdminRole::Unspecified if state.is_lead_group(group) => AdminRole::Lead.name(),
        role => role.name(),
    };
    let view = |group: Group| GroupView {
        id: group.id().to_string(),
        directory: directory_name(state, group.directory),
        members: state.rows_under::<Members>(&group.number.to_be_bytes()).map(|chunk| chunk.users.len()).sum(),
        role: role(&group).to_owned(),
        created_here: !group.is_pushed(),
        disabled: group.disabled,
        unique_name: state.unique_name(&group),
        display_name: group.display_name,
    };
    let mut rows = state
        .rows_after::<Group>(which.after()?)
        .filter(|group| !which.with_role || group.role() != AdminRole::Unspecified)
        .filter(|group| which.takes(&group.display_name));
    if let Some(order) = which.order()? {
        let key: fn(&GroupView) -> SortKey = match order.field {
            "name" => |it| SortKey::text(&it.unique_name),
            "directory" => |it| SortKey::text(&it.directory),
            "members" => |it| SortKey::Number(it.members as u64),
            "role" => |it| SortKey::text(if it.role == "none" { "" } else { &it.role }),
            _ => return Err(Order::unknown("`name`, `directory`, `members` and `role`")),
        };
        let keyed = rows.map(view).map(|group| (key(&group), group)).collect();
        let (groups, total) = order.page(keyed, which.offset, which.limit());
        let more = which.offset.saturating_add(groups.len()) < total;
        return Ok(GroupList { total: Some(total), more, next: None, groups });
    }
    let groups: Vec<_> = rows.by_ref().take(which.limit()).map(view).collect();
    let more = rows.next().is_some();
    Ok(GroupList { total: None, more, next: next(more, groups.last().map(|group| &group.id)), groups })
}

/// Gives the members of a group an administrator's role, or takes it away.
#[utoipa::path(post, path = "/api/v1/groups/role", tag = "access", request_body = GroupRole,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 422, body = Problem)))]
pub(super) async fn set_role(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(GroupRole { group, role }): Input<GroupRole>,
) -> Result<Response, Problem> {
    let role = role.map_or(AdminRole::Unspecified, AdminRole::from);
    let body = Body::SetGroupRole(SetGroupRole { group: id_of(&group)?, role: role as i32 });
    let changed = context.change(&caller, &wanted, "group.role", &format!("group/{group}"), body).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

fn directory_name(state: &selvedge_domain::State, id: Option<selvedge_domain::Id>) -> String {
    id.and_then(|id| state.by_id::<Directory>(id)).map(|row| row.name).unwrap_or_default()
}
