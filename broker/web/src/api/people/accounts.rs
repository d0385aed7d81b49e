//! Users of the local directory: inviting, resetting, regrouping, unlocking and deleting them.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::invitations::{Invitee, is_list};
use selvedge_api::names::Settlement;
use selvedge_api::people::{
    Invited, NewUser, Regrouped, UserGroups, UserMerge, UserOwner, UserRename, UserReset, WhichLocalUser,
};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::bearer::{new_secret, sha256};
use selvedge_broker_context::change::{Changed, Wanted};
use selvedge_broker_context::input::Input;
use selvedge_domain::command::{
    AddUser, Body, ChangeUser, GroupChanges, Invite, InviteUsers, Resend, UserChange, UserNames,
};
use selvedge_domain::rows::{Account, Directory, Group, HolderKind, Invitation, MailStatus, User};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Id, Rejected, RejectedCode, State as Applied};
use unicode_normalization::UnicodeNormalization as _;

use super::access::shown_before;
use super::group_names::{self, tidied};
use super::invitations::mail;
use crate::Context;
use crate::api::no_randomness;
use crate::api::policy::explain::user_id;

const INVITATION_PREFIX: &str = "svi_";
const LIFE_S_DEFAULT: u64 = 3 * 24 * 3_600;

/// Creates a user in the local directory, and returns their invitation.
///
/// Given the address or `directory/userName` of a provisioned user without an identity provider, it invites that user.
#[utoipa::path(post, operation_id = "add_user", path = "/api/v1/users/add", tag = "identity", request_body = NewUser,
    responses((status = 201, body = Invited), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn add(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewUser>,
) -> Result<Response, Problem> {
    if is_list(&new.user_name) {
        return Err(Problem::invalid("the name looks like a list: give one address, or use `selvedge user import`"));
    }
    let (secret, mut invite) = invitation(new.life_s, Some(new.owner))?;
    let (user_name, groups) = (new.user_name.nfc().collect::<String>(), tidied(&new.groups));
    let state = context.newest().await?;
    let is_provisioned =
        |user: &User| !new.owner && !state.has_sso(user) && (!state.is_local_user(user) || state.is_uninvited(user));
    if let Some(user) = existing(&state, &user_name).filter(is_provisioned) {
        let name = qualified_name(&state, &user);
        if !is_specific(&user_name) || !groups.is_empty() || !new.display_name.is_empty() || new.expires.is_some() {
            let why = format!(
                "the user `{name}` already exists: to invite them, give exactly that name, without groups, full name or \
                 end date; for somebody else, choose another name"
            );
            return Err(Rejected::new(RejectedCode::Conflict, why).into());
        }
        let body = Body::InviteUsers(InviteUsers { new: Vec::new(), resent: vec![Resend { user: user.id(), invite }] });
        let changed = context.change(&caller, &wanted, "user.add", &format!("user/{}", user.id()), body).await?;
        return invited(
            &context,
            &changed,
            secret,
            vec![format!("this link is for the existing user `{name}`")],
            mail::Occasion::Invitation,
        );
    }
    let mut notes = group_names::check(&state, &groups, &[])?;
    if let Some(note) = not_synchronised(&state).filter(|_| !new.owner) {
        if state.all_named(Table::User, &user_name).len() > 1 {
            return Err(Problem::conflict("several directories have this user: invite `DIRECTORY/NAME`"));
        }
        notes.push(note);
    }
    let user = User { user_name: user_name.clone(), ..User::default() };
    invite.by_mail = !new.no_mail && mail::recipient(&context.cluster.state(), &user, &groups).is_some();
    let expires_ms = new.expires.as_deref().map_or(Ok(0), super::end_dates::parse)?;
    let target = format!("user:{user_name}");
    let settlement = Settlement::for_new_user(new.settle).into();
    let body =
        Body::AddUser(AddUser { user_name, display_name: new.display_name, expires_ms, groups, invite, settlement });
    invited(
        &context,
        &context.change(&caller, &wanted, "user.add", &target, body).await?,
        secret,
        notes,
        mail::Occasion::Invitation,
    )
}

/// Resets the passkey or password of a user, signs them out, and returns a new invitation.
#[utoipa::path(post, operation_id = "reset_user", path = "/api/v1/users/reset", tag = "identity", request_body = UserReset,
    responses((status = 201, body = Invited), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn reset(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(reset): Input<UserReset>,
) -> Result<Response, Problem> {
    let (secret, mut invite) = invitation(reset.life_s, reset.owner)?;
    let state = context.newest().await?;
    let user = state.by_id::<User>(local_user_id(&state, &reset.user)?);
    // For a user who has not accepted yet, this is still the invitation.
    let is_pending = user.as_ref().is_some_and(|user| state.is_pending(user));
    let occasion = if is_pending { mail::Occasion::Invitation } else { mail::Occasion::Reset };
    invite.by_mail = !reset.no_mail && user.is_some_and(|user| mail::recipient(&state, &user, &[]).is_some());
    let (_, changed) = change(&context, &caller, &wanted, &reset.user, UserChange::Reset(invite)).await?;
    invited(&context, &changed, secret, Vec::new(), occasion)
}

/// Changes a user's membership of local groups.
#[utoipa::path(post, operation_id = "regroup_user", path = "/api/v1/users/groups", tag = "identity", request_body = UserGroups,
    responses((status = 200, body = Regrouped), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn regroup(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(groups): Input<UserGroups>,
) -> Result<Response, Problem> {
    let changes = GroupChanges { add: tidied(&groups.add), remove: tidied(&groups.remove) };
    let state = context.newest().await?;
    let mut notes = group_names::check(&state, &changes.add, &changes.remove)?;
    let user = member_id(&state, &groups.user, &changes.remove)?;
    notes.extend(super::end_dates::kept(&state, user, &changes.add));
    let own = Vec::from_iter(state.by_id::<User>(user).iter().flat_map(|it| state.group_ids_of(it)));
    let is_outside = |group: &&String| !state.editable_group_ids(group).iter().any(|id| own.contains(id));
    let outside = changes.remove.iter().filter(|_| state.by_id::<User>(user).is_some()).filter(is_outside);
    let inherited = state.inherited(user, &own).groups;
    notes.extend(outside.map(|group| {
        let has_left =
            |id: Id| state.same_as(id).into_iter().chain([id]).any(|id| state.former_members(id).contains(&user));
        if state.editable_group_ids(group).into_iter().any(has_left) {
            return format!("`{}` had left `{group}`, and is now released from its denies", groups.user);
        }
        let is_restricted = state.editable_group_ids(group).iter().any(|id| inherited.contains(id));
        let remark =
            if is_restricted { ", but inherits its denies through their name: see `selvedge name show`" } else { "" };
        format!("`{}` was not a member of `{group}`{remark}", groups.user)
    }));
    let body = Body::ChangeUser(ChangeUser { user, change: Some(UserChange::Groups(changes)) });
    let changed = context.change(&caller, &wanted, "user.groups", &format!("user/{user}"), body.clone()).await?;
    let access = crate::api::policy::effects::of_committed(&context, &caller, state, body).await;
    let unchanged = changed.done.unchanged;
    Ok(changed.answer(StatusCode::OK, Regrouped { unchanged, notes, access, changed: changed.info(&context) }))
}

/// Of several users with a name, a removal means the one who is a member.
fn member_id(state: &Applied, name: &str, left: &[String]) -> Result<Id, Problem> {
    let groups = Vec::from_iter(left.iter().flat_map(|group| state.editable_group_ids(group)));
    let is_member = |user: &User| state.group_ids_of(user).any(|group| groups.contains(&group));
    let namesakes = state.all_named(Table::User, name).into_iter().filter_map(|id| state.by_id(id));
    match &Vec::from_iter(namesakes.filter(is_member))[..] {
        [] => local_user_id(state, name).or_else(|unknown| {
            let holders = state.holders_ever(HolderKind::User, name).into_iter();
            match Vec::from_iter(holders.filter(|id| lists_of(state, *id, &groups).next().is_some()))[..] {
                [id] => Ok(id),
                _ => Err(unknown),
            }
        }),
        [only] => Ok(only.id()),
        _ => Err(Problem::conflict(format!("several members are called `{name}`: write `directory/{name}`"))),
    }
}

/// Those of some groups that list a user, who may have been deleted.
fn lists_of(state: &Applied, user: Id, groups: &[Id]) -> impl Iterator<Item = Group> {
    let lists = groups.iter().filter_map(|id| state.by_id::<Group>(*id));
    lists.filter(move |list| list.users.iter().any(|listed| listed.id == Some(user)))
}

/// Renames a local user. A new user name voids a pending invitation.
#[utoipa::path(post, operation_id = "rename_user", path = "/api/v1/users/rename", tag = "identity", request_body = UserRename,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn rename(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<UserRename>,
) -> Result<Response, Problem> {
    if new.user_name.as_deref().is_some_and(is_list) {
        return Err(Problem::invalid("`user_name` looks like a list: give one address"));
    }
    let names = UserNames { user_name: new.user_name.map(|name| name.nfc().collect()), display_name: new.display_name };
    let (_, changed) = change(&context, &caller, &wanted, &new.user, UserChange::Rename(names)).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Makes a local user an owner, or removes that role. They keep their passkeys and password; a new owner is signed out.
#[utoipa::path(post, operation_id = "set_owner", path = "/api/v1/users/owner", tag = "identity", request_body = UserOwner,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn set_owner(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(UserOwner { user, owner }): Input<UserOwner>,
) -> Result<Response, Problem> {
    let (user, changed) = change(&context, &caller, &wanted, &user, UserChange::Owner(owner)).await?;
    Ok(match owner {
        true => changed.answer(StatusCode::OK, changed.info(&context)),
        false => {
            changed.answer(StatusCode::OK, super::made::changed_maker(&context, &caller, user, changed.info(&context)))
        }
    })
}

/// Gives a local user's groups and end dates to a directory's user, and deletes the local user.
#[utoipa::path(post, operation_id = "merge_user", path = "/api/v1/users/merge", tag = "identity", request_body = UserMerge,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem), (status = 409, body = Problem)))]
pub(crate) async fn merge(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(UserMerge { user, into }): Input<UserMerge>,
) -> Result<Response, Problem> {
    let state = context.newest().await?;
    let local = state.by_id::<User>(local_user_id(&state, &user)?).filter(|it| state.is_local_user(it));
    let local = local.ok_or_else(|| Problem::not_found(format!("local user `{user}` not found")))?;
    let into = match (into, &state.twins_of(&local)[..]) {
        (Some(name), _) => user_id(&state, &name)?,
        (None, [twin]) => twin.id(),
        (None, twins) => {
            let count = if twins.is_empty() { "no directory has" } else { "several directories have" };
            return Err(Problem::conflict(format!("{count} the user `{user}`: add `--into DIRECTORY/NAME`")));
        }
    };
    let (user, changed) = change(&context, &caller, &wanted, &user, UserChange::Merge(into)).await?;
    Ok(changed.answer(StatusCode::OK, super::made::changed_maker(&context, &caller, user, changed.info(&context))))
}

/// Unlocks a local user's account.
#[utoipa::path(post, operation_id = "unlock_user", path = "/api/v1/users/unlock", tag = "identity", request_body = WhichLocalUser,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn unlock(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<WhichLocalUser>,
) -> Result<Response, Problem> {
    let (_, changed) = change(&context, &caller, &wanted, &which.user, UserChange::Unlock(())).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(&context)))
}

/// Deletes a local user, which ends their sessions. The response also has `made`, as from `GET /api/v1/made`.
#[utoipa::path(post, operation_id = "delete_user", path = "/api/v1/users/delete", tag = "identity", request_body = WhichLocalUser,
    responses((status = 200, body = ChangedInfo), (status = 404, body = Problem)))]
pub(crate) async fn delete(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(which): Input<WhichLocalUser>,
) -> Result<Response, Problem> {
    let (user, changed) = change(&context, &caller, &wanted, &which.user, UserChange::Delete(())).await?;
    Ok(changed.answer(StatusCode::OK, super::made::changed_maker(&context, &caller, user, changed.info(&context))))
}

/// The state of a user's account, for lists; none if they have none.
pub(crate) fn status(state: &Applied, user: Id) -> Option<&'static str> {
    let account = state.by_id::<Account>(user)?;
    let waits = |invitation: &Invitation| {
        let is_kept = |user: User| !user.is_enabled() && user.generation == invitation.generation;
        invitation.expires_ms > state.time_ms() && state.by_id(user).is_some_and(is_kept)
    };
    Some(match account.invitation {
        Some(invitation) if waits(&invitation) => "invited",
        Some(invitation) if state.invited(&invitation.secret_sha256, state.time_ms()).is_ok() => {
            match invitation.mail() {
                MailStatus::NotMailed | MailStatus::Sent => "invited",
                MailStatus::Unsent => "unsent",
                MailStatus::Undeliverable => "undeliverable",
            }
        }
        _ if !account.passkeys.is_empty() => "passkey",
        _ if !account.has_password => "expired",
        _ if account.locked_until_ms > state.time_ms() => "locked",
        _ => "password",
    })
}

async fn change(
    context: &Arc<Context>,
    caller: &Caller,
    wanted: &Wanted,
    name: &str,
    change: UserChange,
) -> Result<(Id, Changed), Problem> {
    let user = local_user_id(&*context.newest().await?, name)?;
    let action = match change {
        UserChange::Reset(_) => "user.reset",
        UserChange::Groups(_) => "user.groups",
        UserChange::Rename(_) => "user.rename",
        UserChange::Merge(_) => "user.merge",
        UserChange::Owner(true) => "user.make_owner",
        UserChange::Owner(false) => "user.remove_owner",
        UserChange::Unlock(()) => "user.unlock",
        UserChange::Delete(()) => "user.delete",
    };
    let body = Body::ChangeUser(ChangeUser { user, change: Some(change) });
    Ok((user, context.change(caller, wanted, action, &format!("user/{user}"), body).await?))
}

/// Finds a user by name or ID, and prefers a local user to namesakes.
pub(crate) fn local_user_id(state: &Applied, name: &str) -> Result<Id, Problem> {
    let local = state.local_directory().and_then(|local| state.find::<User>(IndexKey::scoped(local.id(), name)));
    local.map_or_else(|| user_id(state, name), |user| Ok(user.id()))
}

/// The user of this name, preferring a local one.
pub(crate) fn existing(state: &Applied, name: &str) -> Option<User> {
    state.by_id::<User>(local_user_id(state, name).ok()?)
}

/// A note about new local users, if the administrator may have meant the users of a synchronised directory.
pub(crate) fn not_synchronised(state: &Applied) -> Option<String> {
    let name = state.rows::<Directory>().find(|it| it.sync.is_some() && it.login.is_none())?.name;
    Some(format!(
        "new users are local, so the sync of `{name}` cannot disable them; to invite its users, give their names as in \
         `selvedge user list`"
    ))
}

/// Returns true for an address or `directory/userName`. A short name such as `ann` may be meant for a newcomer, who
/// must not get the account of a namesake.
pub(crate) fn is_specific(name: &str) -> bool {
    name.contains(['@', '/'])
}

pub(crate) fn qualified_name(state: &Applied, user: &User) -> String {
    let directory = user.directory.and_then(|id| state.by_id::<Directory>(id));
    directory.map_or_else(|| user.user_name.clone(), |directory| format!("{}/{}", directory.name, user.user_name))
}

/// A new secret, and what the log stores of it.
pub(crate) fn invitation(life_s: Option<u64>, is_owner: Option<bool>) -> Result<(String, Invite), Problem> {
    let secret = new_secret(INVITATION_PREFIX).ok_or_else(no_randomness)?;
    let life_ms = life_s.unwrap_or(LIFE_S_DEFAULT).saturating_mul(1_000);
    let invite = Invite { secret_sha256: sha256(&secret).to_vec(), life_ms, is_owner, by_mail: false };
    Ok((secret, invite))
}

pub(crate) fn invitation_link(context: &Context, secret: &str) -> String {
    format!("{}/login/invitation?code={secret}", context.public_url)
}

/// The user and expiry of the first of these invitations that is stored. None is if the request was a retry.
pub(crate) fn stored_invitation(state: &Applied, secrets: &[String]) -> Result<(User, u64), Problem> {
    let account = secrets.iter().find_map(|secret| state.find::<Account>(IndexKey::secret(&sha256(secret))));
    account.and_then(|it| Some((state.by_id::<User>(it.id())?, it.invitation?.expires_ms))).ok_or_else(shown_before)
}

fn invited(
    context: &Context,
    changed: &Changed,
    secret: String,
    mut notes: Vec<String>,
    occasion: mail::Occasion,
) -> Result<Response, Problem> {
    let state = changed.state(context)?;
    let invitation = invitation_link(context, &secret);
    let secrets = [secret];
    let (user, expires_ms) = stored_invitation(&state, &secrets)?;
    let (id, disabled) = (user.id().to_string(), user.disabled);
    let inherited = super::names::inheritance(&state, &user).filter(|_| matches!(occasion, mail::Occasion::Invitation));
    let unsettled =
        state.reuse(user.id()).filter(|_| inherited.is_some()).map(|reuse| state.exact_name(reuse.kind, reuse.id));
    notes.extend(inherited);
    let mut invitee = Invitee { user_name: user.user_name, invitation: Some(invitation.clone()), ..Invitee::default() };
    notes.extend(mail::send(context, &state, std::slice::from_mut(&mut invitee), &secrets, expires_ms, occasion));
    let invited = Invited {
        id,
        invitation,
        mail_to: invitee.mail_to,
        expires_ms,
        disabled,
        unsettled,
        notes,
        changed: changed.info(context),
    };
    Ok(changed.answer(StatusCode::CREATED, invited))
}
