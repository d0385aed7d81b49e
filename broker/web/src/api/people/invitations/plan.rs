//! Turns a request into a log command and its preview.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use selvedge_api::invitations::{Invitations, Invitee, UserImport, UserResend};
use selvedge_api::names::Settlement;
use selvedge_broker_context::{Problem, spelling};
use selvedge_domain::command::{AddUser, InviteUsers, Resend};
use selvedge_domain::limits::{INVITATIONS_MAX, INVITED_GROUPS_MAX};
use selvedge_domain::rows::{Account, Group, HolderKind, Invitation, MailStatus, User};
use selvedge_domain::state::Table;
use selvedge_domain::{Actor, Body, Command, Id, Permission, Rejected, State};

use super::list::{self, Person};
use super::mail;
use crate::api::people::accounts::{
    existing, invitation, is_specific, local_user_id, not_synchronised, qualified_name,
};
use crate::api::people::import_progress::Progress;
use crate::api::people::{group_names, names};
use crate::api::policy::preview;

/// New groups that are compared with every existing one, to find typos.
const COMPARED_GROUPS_MAX: usize = 100;
/// New users whose inheritance is described.
const DESCRIBED_HEIRS_MAX: usize = 40;

#[derive(Default)]
pub(super) struct Plan {
    pub command: InviteUsers,
    /// One for each of the answer's users.
    pub secrets: Vec<String>,
    pub answer: Invitations,
}

pub(super) struct Planner {
    pub state: Arc<State>,
    pub actor: Actor,
    pub node: u64,
    pub progress: Arc<Progress>,
    pub now_ms: u64,
}

impl Planner {
    pub fn import(&self, request: &UserImport) -> Result<Plan, Problem> {
        let list = list::read(request, self.now_ms).map_err(|error| Problem::invalid(error.to_string()))?;
        let mut plan = Plan::default();
        plan.answer.notes = list.notes;
        plan.answer.columns = list.columns;
        let mut seen: BTreeMap<String, (usize, Person)> = BTreeMap::new();
        let mut groups = BTreeSet::new();
        let mut provisioned = BTreeMap::new();
        for (line, person) in self.progress.count("checking rows", list.rows) {
            let person = match person {
                Ok(person) => person,
                Err(inactive @ list::Error::Inactive { .. }) => {
                    plan.answer.skipped.push(format!("line {line}: {inactive}"));
                    continue;
                }
                Err(error) => {
                    plan.answer.problems.push(format!("line {line}: {error}"));
                    continue;
                }
            };
            let about = format!("line {line}: `{}`", person.user_name);
            if let Some((first, other)) = seen.get(&person.user_name.to_lowercase()) {
                if (&other.display_name, &other.groups) == (&person.display_name, &person.groups)
                    && other.expires_ms == person.expires_ms
                {
                    plan.answer.skipped.push(format!("{about} is also on line {first}"));
                } else {
                    plan.answer.problems.push(format!("{about} is also on line {first}, with other details: keep one"));
                }
                continue;
            }
            seen.insert(person.user_name.to_lowercase(), (line, person.clone()));
            if let Some(user) = existing(&self.state, &person.user_name).filter(|it| self.state.is_uninvited(it)) {
                match self.reason_to_skip(&person, &user) {
                    Some(reason) => plan.answer.skipped.push(format!("line {line}: {reason}")),
                    None => _ = provisioned.insert(user.id(), user),
                }
                continue;
            }
            if spelling::forms(&person.user_name).any(|name| !self.state.all_named(Table::User, &name).is_empty()) {
                plan.answer
                    .skipped
                    .push(format!("{about} already exists, and keeps their groups, end date and invitation"));
                continue;
            }
            let (secret, mut invite) = invitation(request.life_s, Some(false))?;
            let Person { user_name, display_name, groups: own, expires_ms } = person;
            if selvedge_domain::end_date::has_passed(expires_ms, self.now_ms) {
                plan.answer.problems.push(format!("{about}: the end date has passed"));
                continue;
            }
            let user = User { user_name: user_name.clone(), display_name: display_name.clone(), ..User::default() };
            let invitee = self.invitee(User { expires_ms, ..user }, own.clone(), request.no_mail);
            invite.by_mail = invitee.mail_to.is_some();
            let settlement = Settlement::for_new_user(request.settle).into();
            let add = AddUser { user_name, display_name, expires_ms, groups: Vec::new(), invite, settlement };
            if plan.secrets.is_empty() {
                // What prevents every import must not be blamed on a row.
                self.check(InviteUsers { new: vec![add.clone()], resent: Vec::new() })?;
            }
            for group in &own {
                // The command is rejected anyway if there are more.
                if groups.len() <= INVITED_GROUPS_MAX && groups.insert(group.to_lowercase()) {
                    match self.check_group(&add, group, plan.answer.notes.len() < COMPARED_GROUPS_MAX) {
                        Ok(note) => plan.answer.notes.extend(note),
                        Err(problem) => plan.answer.problems.push(format!("{about}: {}", problem.detail)),
                    }
                }
            }
            plan.answer.users.push(invitee);
            plan.command.new.push(AddUser { groups: own, ..add });
            plan.secrets.push(secret);
        }
        if !plan.command.new.is_empty() {
            plan.answer.notes.extend(not_synchronised(&self.state));
            self.add_inheritance(&mut plan);
        }
        if !provisioned.is_empty() {
            plan.answer.notes.push(format!("existing users of a directory: {}", provisioned.len()));
        }
        for user in provisioned.into_values() {
            self.add_existing(&mut plan, user, request.life_s, request.no_mail)?;
        }
        let dated = plan.command.new.iter().filter(|add| add.expires_ms != 0).count();
        plan.answer.notes.extend((dated > 0).then(|| format!("users with an end date: {dated}")));
        Ok(plan)
    }

    pub fn resend(&self, request: &UserResend) -> Result<Plan, Problem> {
        let choices = [!request.users.is_empty(), request.group.is_some(), request.all, request.unsent];
        if choices.into_iter().filter(|is_given| *is_given).count() != 1 {
            return Err(Problem::invalid("specify one of `users`, `group`, `all` and `unsent`"));
        }
        let state = &*self.state;
        let mut plan = Plan::default();
        let named: BTreeSet<Id> =
            request.users.iter().map(|name| local_user_id(state, name)).collect::<Result<_, _>>()?;
        let ids = match &request.group {
            Some(group) => self.members(group, &mut plan.answer)?,
            None if named.is_empty() => self.pending(request.unsent, &mut plan.answer),
            None => Vec::from_iter(named),
        };
        for id in self.progress.count("checking users", ids) {
            let user = state.by_id::<User>(id).ok_or_else(|| Problem::not_found(format!("user `{id}` not found")))?;
            self.add_existing(&mut plan, user, request.life_s, request.no_mail)?;
        }
        Ok(plan)
    }

    /// **Errors** if the log would reject the command.
    pub fn check(&self, command: InviteUsers) -> Result<(), Rejected> {
        self.state.check(self.now_ms, &Command::new(self.actor.clone(), self.node, None, Body::InviteUsers(command)))
    }

    /// Says what the new users inherit from earlier holders of their names.
    fn add_inheritance(&self, plan: &mut Plan) {
        let is_reused = |add: &&AddUser| {
            !self.state.holders(HolderKind::User, &add.user_name).is_empty()
                || self.state.bar_named(&add.user_name).is_some()
        };
        let new = Vec::from_iter(plan.command.new.iter().filter(is_reused).cloned());
        if new.is_empty() {
            return;
        }
        let body = Body::InviteUsers(InviteUsers { new, resent: Vec::new() });
        // If this is rejected, so is the whole list.
        let Ok((after, _)) =
            preview::after(&self.state, self.now_ms, &Command::new(self.actor.clone(), self.node, None, body))
        else {
            return;
        };
        let mut notes = Vec::new();
        for invitee in &mut plan.answer.users {
            let Some(user) = existing(&after, &invitee.user_name) else { continue };
            invitee.mail_to.take_if(|_| user.disabled);
            invitee.end_date = (user.expires_ms != 0).then(|| selvedge_domain::end_date::text(user.expires_ms));
            let is_unsettled = after.reuse(user.id()).is_some();
            // Describing one reads every object that names the earlier holder.
            if notes.len() < DESCRIBED_HEIRS_MAX {
                let note = names::inheritance(&after, &user);
                plan.answer.unsettled += usize::from(is_unsettled && note.is_some());
                notes.extend(note);
            } else {
                plan.answer.unsettled += usize::from(is_unsettled);
            }
        }
        plan.answer.notes.splice(..0, notes);
    }

    /// Why a row does not invite the provisioned user of its name. Ignoring a group or end date could widen their access.
    fn reason_to_skip(&self, row: &Person, user: &User) -> Option<String> {
        if let Err(rejected) = self.state.check_resend(user) {
            return Some(rejected.message);
        }
        let group_named = |name: &str| self.state.group_head(self.state.group_id_named(name).ok()?);
        let is_member = |name: &String| group_named(name).is_some_and(|it| user.groups.contains(&it.number));
        let why = if !is_specific(&row.user_name) {
            "and may be a namesake"
        } else if !row.groups.iter().all(is_member) || ![0, user.expires_ms].contains(&row.expires_ms) {
            "with other groups or another end date"
        } else {
            return None;
        };
        Some(format!("`{}` already exists, {why}: invite them separately", qualified_name(&self.state, user)))
    }

    fn add_existing(&self, plan: &mut Plan, user: User, life_s: Option<u64>, no_mail: bool) -> Result<(), Problem> {
        let (secret, mut invite) = invitation(life_s, None)?;
        let id = user.id();
        let groups = self.state.group_ids_of(&user).filter_map(|id| self.state.group_head(id));
        let groups = groups.map(|group| group.display_name).collect();
        let invitee = self.invitee(user, groups, no_mail);
        invite.by_mail = invitee.mail_to.is_some();
        plan.answer.users.push(invitee);
        plan.command.resent.push(Resend { user: id, invite });
        plan.secrets.push(secret);
        Ok(())
    }

    /// The members who need an invitation and have no valid one, so that a repeated request reaches only newcomers.
    fn members(&self, name: &str, answer: &mut Invitations) -> Result<Vec<Id>, Problem> {
        let state = &*self.state;
        let group = name.parse::<Id>().ok().and_then(|id| state.by_id::<Group>(id));
        let group = group.or_else(|| state.group_named(name).ok()).ok_or_else(|| {
            Problem::not_found("group not found, or several have this name: see `selvedge group list`")
        })?;
        let is_valid = |it: Invitation| state.invited(&it.secret_sha256, self.now_ms).is_ok();
        let mut found = Vec::new();
        for user in state.members_of(&group) {
            if !(state.is_pending(&user) || state.is_uninvited(&user)) {
                continue;
            }
            let account = state.by_id::<Account>(user.id());
            if let Err(rejected) = state.check_resend(&user) {
                answer.skipped.push(rejected.message);
            } else if account.is_some_and(|it| it.is_owner || it.invitation.is_some_and(is_valid)) {
                answer.skipped.push(format!("`{}` is already invited: resend to replace the link", user.user_name));
            } else {
                found.push(user.id());
            }
        }
        if found.len() > INVITATIONS_MAX {
            let rest = found.len() - INVITATIONS_MAX;
            answer.notes.push(format!("at most {INVITATIONS_MAX} at once: repeat this for the other {rest}"));
            found.truncate(INVITATIONS_MAX);
        }
        Ok(found)
    }

    fn check_group(&self, member: &AddUser, group: &str, finds_typos: bool) -> Result<Option<String>, Problem> {
        let member = AddUser { groups: vec![group.to_owned()], ..member.clone() };
        self.check(InviteUsers { new: vec![member], resent: Vec::new() })?;
        group_names::check_imported(&self.state, group, finds_typos)
    }

    /// Those whose invitations expire first, so that repeated requests reach everybody.
    fn pending(&self, only_unsent: bool, answer: &mut Invitations) -> Vec<Id> {
        let state = &*self.state;
        let mut found = Vec::new();
        for account in state.rows::<Account>() {
            let mail = account.invitation.as_ref().map(Invitation::mail);
            if only_unsent && !matches!(mail, Some(MailStatus::Unsent | MailStatus::Undeliverable)) {
                continue;
            }
            let Some(user) = state.by_id::<User>(account.id()).filter(|user| state.is_pending(user)) else { continue };
            if let Err(rejected) = state.check_resend(&user) {
                answer.skipped.push(rejected.message);
            } else if account.is_owner && state.need(&self.actor, Permission::Own).is_err() {
                answer.skipped.push(format!("`{}` can be invited only by another owner", user.user_name));
            } else {
                found.push((account.invitation.map(|it| it.expires_ms), user.id()));
            }
        }
        if found.len() > INVITATIONS_MAX {
            let rest = found.len() - INVITATIONS_MAX;
            answer.notes.push(format!("at most {INVITATIONS_MAX} at once: resend again for the other {rest}"));
        }
        found.sort_unstable();
        found.into_iter().take(INVITATIONS_MAX).map(|(_, id)| id).collect()
    }

    fn invitee(&self, user: User, groups: Vec<String>, no_mail: bool) -> Invitee {
        let mail_to = mail::recipient(&self.state, &user, &groups).filter(|_| !no_mail);
        let end_date = (user.expires_ms != 0).then(|| selvedge_domain::end_date::text(user.expires_ms));
        Invitee {
            address: selvedge_broker_jobs::notify::address_of(&user).map(|address| address.to_string()),
            user_name: user.user_name,
            end_date,
            display_name: user.display_name,
            groups,
            mail_to,
            invitation: None,
        }
    }
}
