//! Directories whose users and groups are the members and teams of a GitHub organisation.
//!
//! **Invariant:** organisations, users and teams are matched by numeric ID. The organisation's name counts only for the
//! directory's first sign-in.
//! **Invariant:** a sign-in sets the user's groups in the same command, so no deny is missed in between.

use super::{group, login, sign_out, user};
use crate::command::{ChangeGroup, ConfirmedLogin, GithubMember, GithubOrganisation, GroupFields, UserFields};
use crate::decide::{Draft, invalid, not_found};
use crate::rows::{Directory, Group, HolderKind, Login, User};
use crate::state::{IndexKey, Shared};
use crate::{Event, Id, Rejected, RejectedCode, State, spec};

/// Checks new sign-in settings of any kind against the directory as it is.
pub(crate) fn check_settings(state: &State, old: Option<&Directory>, new: &spec::Directory) -> Result<(), Rejected> {
    let wrong = |message: &str| Err(invalid(format!("directory `{}`: {message}", new.name)));
    let name = &new.github_organisation;
    if let Some(old) = old
        && let Some(bound) = &old.github
    {
        let is_unchanged = old.login.as_ref().is_some_and(|login| login.github_organisation == *name);
        if bound.server != new.github_server() || !(is_unchanged || bound.name.eq_ignore_ascii_case(name)) {
            return wrong(&format!(
                "its users belong to the GitHub organisation `{}` at {}: create a new directory for another \
                 organisation or identity provider",
                bound.name, bound.server
            ));
        }
    }
    if !new.is_github() {
        return Ok(());
    }
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
        return wrong("`github_organisation` must be the name in the organisation's URL, such as `acme`");
    }
    if new.github_server().split_once("://").is_none_or(|(_, host)| host.contains(['/', '?', '#'])) {
        return wrong("`issuer` must be `https://github.com`, or the URL of your GitHub server without a path");
    }
    let unsupported = [
        ("claim", !new.claim.is_empty()),
        ("attribute", new.attribute() != spec::UserAttribute::ExternalId),
        ("claims", !new.claims.is_empty()),
        ("scopes", !new.scopes.is_empty()),
        ("step_up", !new.step_up.is_empty()),
        ("saml_metadata", new.is_saml()),
    ];
    if let Some((field, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
        return wrong(&format!("`{field}` cannot be used with `github_organisation`"));
    }
    // Another source's IDs could equal GitHub's.
    let has_other_source = |old: &Directory| {
        let has_rows = state.count_of::<User>(old.id()) + state.count_of::<Group>(old.id()) > 0;
        old.is_local || !old.token_sha256.is_empty() || (has_rows && old.github.is_none())
    };
    if old.is_some_and(has_other_source) {
        return wrong("GitHub needs a directory without other users or a SCIM token: choose another `name`");
    }
    Ok(())
}

/// Creates or updates the user who is signing in, and their groups. Does nothing for other kinds of directories.
pub(crate) fn sign_in(draft: &mut Draft, directory: &Directory, member: Option<&GithubMember>) -> Result<(), Rejected> {
    match member {
        Some(member) => put_member(draft, directory, member),
        None if directory.is_github() => Err(denied("users of this directory must sign in with GitHub")),
        None => Ok(()),
    }
}

/// Applies the result of checking a login again. Returns false if the login has ended.
pub(crate) fn recheck(draft: &mut Draft, row: &Login, result: &ConfirmedLogin) -> Result<bool, Rejected> {
    if result.left_organisation {
        return row.user.map_or(Ok(()), |user| deactivate(draft, user)).map(|()| false);
    }
    let Some(member) = &result.github else { return Ok(true) };
    let user = draft.state.user_in(row).filter(|user| user.external_id == member.id.to_string());
    let directory = user.and_then(|user| draft.state.by_id::<Directory>(user.directory?));
    // Rejecting the command would let one user hold up the others in it.
    let is_valid = directory.is_some_and(|directory| put_member(draft, &directory, member).is_ok());
    if !is_valid {
        login::end(draft, row);
    }
    Ok(is_valid)
}

/// A user's portal tokens may depend on any of their GitHub logins. Storing the user has those sessions evaluated again.
pub(crate) fn before_logout(draft: &mut Draft, login: &Login) {
    if login.method == Login::GITHUB
        && let Some(user) = draft.state.user_in(login)
        && !draft.state.portal_tokens_of(user.id(), draft.now_ms()).is_empty()
    {
        draft.emit(Event::UserPut(user));
    }
}

fn deactivate(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    let Some(user) = draft.state.by_id::<User>(id) else { return Ok(()) };
    let Some(directory) = user.directory else { return Ok(()) };
    sign_out::next_generation(draft, user)?;
    let user = draft.state.by_id::<User>(id).ok_or_else(|| not_found("user", id))?;
    let fields = UserFields { active: false, ..fields_of(&user) };
    user::update(draft, directory, user, &fields, false)
}

fn put_member(draft: &mut Draft, directory: &Directory, member: &GithubMember) -> Result<(), Rejected> {
    if !directory.is_github_organisation(&member.organisation) {
        return Err(denied("the user is not a member of this directory's GitHub organisation"));
    }
    if directory.github.as_deref() != Some(&member.organisation) {
        let github = Some(Box::new(member.organisation.clone()));
        draft.emit(Event::DirectoryPut(Directory { github, ..directory.clone() }));
    }
    let user = put_user(draft, directory, member)?;
    for (team, slug) in &member.teams {
        join(draft, directory.id(), user.id(), team.to_string(), slug)?;
    }
    let has_left = |group: &Group| {
        group.directory == directory.id
            && !group.external_id.parse::<u64>().is_ok_and(|id| member.teams.contains_key(&id))
    };
    let left: Vec<Group> = draft.state.groups_of(&user).filter(has_left).collect();
    left.iter().try_for_each(|left| {
        let change = ChangeGroup { id: left.id(), remove: vec![user.id()], ..ChangeGroup::default() };
        group::change_in(draft, directory.id(), &change)
    })
}

/// Returns the user with the groups that they had before.
fn put_user(draft: &mut Draft, directory: &Directory, member: &GithubMember) -> Result<User, Rejected> {
    let fields = UserFields {
        user_name: member.user_name.clone(),
        external_id: member.id.to_string(),
        display_name: member.display_name.clone(),
        active: true,
        attributes: "{}".to_owned(),
    };
    let namesake = draft.state.find::<User>(IndexKey::scoped(directory.id(), &fields.user_name));
    if let Some(other) = namesake.filter(|other| other.external_id != fields.external_id) {
        let renamed = UserFields { user_name: former_name(&other.user_name, &other.external_id), ..fields_of(&other) };
        user::update(draft, directory.id(), other, &renamed, false)?;
    }
    match draft.state.user_of(directory, &fields.external_id)? {
        Some(user) => user::update(draft, directory.id(), user.clone(), &fields, false).map(|()| user),
        None => user::insert(draft, directory.id(), &fields),
    }
}

/// Adds a user to a team's group, which is created or renamed if necessary.
fn join(draft: &mut Draft, directory: Id, user: Id, external_id: String, slug: &str) -> Result<(), Rejected> {
    let rename = |row: &Group, name| ChangeGroup { id: row.id(), display_name: Some(name), ..ChangeGroup::default() };
    let mut named = draft.state.find::<Group>(IndexKey::scoped(directory, slug));
    if let Some(other) = named.take_if(|other| other.external_id != external_id) {
        group::change_in(draft, directory, &rename(&other, former_name(slug, &other.external_id)))?;
    }
    let known =
        named.or_else(|| draft.state.sharing(&Shared::External(directory, external_id.clone())).into_iter().next());
    if let Some(known) = known {
        return group::change_in(draft, directory, &ChangeGroup { add: vec![user], ..rename(&known, slug.to_owned()) });
    }
    let count = draft.ids.len();
    group::create_in(
        draft,
        directory,
        &GroupFields { display_name: slug.to_owned(), external_id, members: vec![user] },
    )?;
    // The outcome of a sign-in names only the login.
    draft.ids.truncate(count);
    Ok(())
}

/// The name of a user or team whose name another has taken. GitHub's names never contain `~`.
fn former_name(name: &str, external_id: &str) -> String {
    format!("{name}~{external_id}")
}

fn fields_of(user: &User) -> UserFields {
    let User { user_name, external_id, display_name, active, attributes, .. } = user.clone();
    UserFields { user_name, external_id, display_name, active, attributes }
}

fn denied(why: &str) -> Rejected {
    Rejected::new(RejectedCode::Forbidden, why)
}

impl State {
    /// Returns true for a GitHub user or team. Members choose those names, so taking one must not give access.
    pub fn is_self_named(&self, kind: HolderKind, id: Id) -> bool {
        let directory = match kind {
            HolderKind::User => self.by_id::<User>(id).and_then(|user| user.directory),
            HolderKind::Group => self.group_without_users(id).and_then(|group| group.directory),
            HolderKind::Workload => None,
        };
        directory.and_then(|id| self.by_id::<Directory>(id)).is_some_and(|directory| directory.github.is_some())
    }

    /// For a GitHub user, until when brokers can check their membership, which takes a login. 0 if they have none.
    pub(crate) fn github_checks_until_ms(&self, user: Id) -> Option<u64> {
        self.by_id::<Directory>(self.by_id::<User>(user)?.directory?)?.github?;
        let is_checked = |login: &Login| login.method == Login::GITHUB && self.user_in(login).is_some();
        Some(self.logins_of(user).into_iter().filter(is_checked).map(|login| login.expires_ms).max().unwrap_or(0))
    }
}

impl Directory {
    /// Returns true if its users sign in with GitHub.
    pub fn is_github(&self) -> bool {
        self.login.as_deref().is_some_and(spec::Directory::is_github)
    }

    /// Returns true if the members of this organisation are its users.
    pub fn is_github_organisation(&self, organisation: &GithubOrganisation) -> bool {
        let Some(settings) = self.login.as_deref().filter(|settings| settings.is_github()) else { return false };
        settings.github_server() == organisation.server
            && match &self.github {
                Some(bound) => bound.id == organisation.id,
                None => settings.github_organisation.eq_ignore_ascii_case(&organisation.name),
            }
    }
}
