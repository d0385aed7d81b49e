//! What is known about users and their groups after a state was saved, whatever the source: a data directory, events or
//! audit records. A restore compares this once with the saved state.
//!
//! **Invariant:** a restriction counts if it was ever seen, because the evidence of its end may be all that survived of
//! several changes. Nothing that is replayed lifts a deny.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;
use serde_json::Value;

use super::names::LaterNames;
use crate::audit::{Change, json, lost};
use crate::command::Disabled;
use crate::decide::Beyond;
use crate::decide::people::end_date::may_grant;
use crate::end_date::Saved;
use crate::policy::is_there;
use crate::rows::{Account, Bar, HolderKind, User};
use crate::state::{IndexKey, Table};
use crate::{Event, Id, State};

/// Users and memberships as far as they are known. A missing field is unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LaterPeople {
    users: BTreeMap<Id, LaterUser>,
    pub names: LaterNames,
    /// The numbers by which events name members.
    numbers: BTreeMap<u32, Id>,
    /// By group and user: at each position, whether the user was a member.
    memberships: BTreeMap<(Id, Id), BTreeMap<Id, bool>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct LaterUser {
    /// The position of the newest evidence.
    at: Id,
    directory: Option<Id>,
    /// Every `userName` and `externalId` that the user has had.
    names: BTreeSet<String>,
    external_ids: BTreeSet<String>,
    /// By position; 0 for none.
    end_dates: BTreeMap<Id, u64>,
    revocations: u64,
    /// By an administrator.
    was_disabled: bool,
    /// Deactivated by the directory, or deleted.
    was_removed: bool,
    was_reset: bool,
}

impl LaterPeople {
    /// Reads a complete later state.
    pub fn read_state(&mut self, saved: &State, later: &State) {
        let at = later.position();
        self.names.read_state(saved, later);
        for user in later.rows::<User>().filter(|user| saved.by_id(user.id()).as_ref() != Some(user)) {
            for group in later.group_ids_of(&user) {
                self.membership(at, group, user.id(), true);
            }
            self.user_fields(at, user.id(), &json::row(&Event::UserPut(user)));
        }
        for user in saved.rows::<User>().filter(|user| !super::state::is_lost(later, user.id())) {
            let new = later.by_id::<User>(user.id());
            if new.is_none() {
                self.user_removed(at, user.id());
            }
            for group in saved.group_ids_of(&user) {
                let stays =
                    later.group_head(group).zip(new.as_ref()).is_some_and(|(it, new)| new.groups.contains(&it.number));
                if !stays {
                    self.membership(at, group, user.id(), false);
                }
            }
        }
        // A denied list goes on denying the names of its deleted members.
        for list in later.listed_groups() {
            let deleted = Vec::from_iter(list.users.iter().filter(|listed| !is_there(later, listed)));
            if !deleted.is_empty() && saved.denying(list.id()).is_some() {
                let last_name = |id: Id| Some((id, later.last_identity(HolderKind::User, id)?.name));
                for (user, name) in deleted.into_iter().filter_map(|listed| last_name(listed.id?)) {
                    self.membership(at, list.id(), user, true);
                    self.user(at, user).names.insert(name);
                }
            }
        }
        // All that is left of a user who was deleted while disabled, or with an end date.
        for bar in later.rows::<Bar>().filter(|bar| saved.by_id::<Bar>(bar.id()).as_ref() != Some(bar)) {
            let fields = serde_json::json!({
                "directory": bar.directory, "user_name": bar.user_name, "external_id": bar.external_id,
                "disabled": !bar.is_only_date, "expires_ms": bar.expires_ms,
            });
            self.user_fields(at, bar.id(), &fields);
        }
    }

    /// Reads some or all fields of a user, as events and audit records have them.
    pub fn user_fields(&mut self, at: Id, id: Id, fields: &Value) {
        self.numbers.extend(u32::deserialize(&fields["number"]).ok().map(|number| (number, id)));
        let user = self.user(at, id);
        let text = |field: &str| fields[field].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        user.directory = user.directory.or_else(|| Id::deserialize(&fields["directory"]).ok());
        user.names.extend(text("user_name"));
        user.external_ids.extend(text("external_id"));
        user.end_dates.extend(fields.get("expires_ms").map(|date| (at, date.as_u64().unwrap_or(0))));
        user.was_disabled |= fields["disabled"] == true;
        user.was_removed |= fields["active"] == false;
        // A record has only the fields that differ, and `generation` alone would count earlier sign-outs.
        if let Some(generation) = fields["generation"].as_u64().filter(|_| fields.get("active").is_some()) {
            let revocations = generation.saturating_sub(fields["sign_outs"].as_u64().unwrap_or(0));
            user.revocations = user.revocations.max(revocations);
        }
    }

    /// Reads one change in an audit record.
    pub fn read_change(&mut self, at: Id, change: &Change) {
        let group = |values: &serde_json::Map<String, Value>| Id::deserialize(values.get("group_id")?).ok();
        let member = change.user.strip_prefix("user/").and_then(|id| id.parse().ok());
        if let (Some(group), Some(user)) = (group(&change.new).or_else(|| group(&change.old)), member) {
            self.membership(at, group, user, change.new.contains_key("group_id"));
            self.user(at, user).names.extend((!change.name.is_empty()).then(|| change.name.clone()));
        } else if let ("group", Ok(id)) = (change.kind.as_str(), change.id.parse()) {
            self.names.read_group(id, &change.new.clone().into());
        } else if let ("user", Ok(id)) = (change.kind.as_str(), change.id.parse()) {
            let mut fields = if change.change == "deleted" { change.old.clone() } else { change.new.clone() };
            fields.remove("generation");
            fields.entry("user_name").or_insert_with(|| change.name.clone().into());
            self.user_fields(at, id, &fields.into());
            self.user(at, id).was_removed |= change.change == "deleted";
        }
    }

    /// Notes that a user was deleted, or deactivated by their directory.
    pub fn user_removed(&mut self, at: Id, id: Id) {
        self.user(at, id).was_removed = true;
    }

    /// Notes that an administrator has disabled a user.
    pub fn user_disabled(&mut self, at: Id, id: Id) {
        self.user(at, id).was_disabled = true;
    }

    /// Notes that a user's passkey or password was reset.
    pub fn user_reset(&mut self, at: Id, id: Id) {
        self.user(at, id).was_reset = true;
    }

    /// Notes that a user has joined or left a group.
    pub fn membership(&mut self, at: Id, group: Id, user: Id, is_member: bool) {
        self.memberships.entry((group, user)).or_default().insert(at, is_member);
    }

    /// The user whom an event means by a number.
    pub fn numbered(&self, saved: &State, number: u32) -> Option<Id> {
        saved.find_id(Table::User, &IndexKey::Number(number)).or_else(|| self.numbers.get(&number).copied())
    }

    /// Adds what a restore must replay or list about users and groups.
    pub fn compare(&self, saved: &State, beyond: &mut Beyond) {
        let mut names = self.names.clone();
        for (&id, later) in &self.users {
            names.add(
                HolderKind::User,
                id,
                later.directory,
                later.names.iter().cloned(),
                later.external_ids.iter().cloned(),
            );
            match saved.by_id::<User>(id) {
                Some(old) => later.compare(saved, &old, beyond),
                None => later.keep_out(saved, id, beyond),
            }
        }
        beyond.holdings = names.into_holdings(saved);
        let mut left = BTreeMap::<Id, Vec<Id>>::new();
        // For each group: whether it is denied, and whether it may also give access.
        let mut effects = BTreeMap::new();
        for (&(group, user), history) in &self.memberships {
            let (Some(row), Some((&at, &is_member))) = (saved.group_without_users(group), history.last_key_value())
            else {
                continue;
            };
            let (is_denied, grants) = *effects.entry(group).or_insert_with(|| {
                let is_denied = saved.denying(group).is_some();
                (is_denied, !is_denied || may_grant(saved, &row))
            });
            let describe = |name: &str, verb: &str| (at, lost::membership(name, verb, &saved.unique_name(&row)));
            let Some(old) = saved.by_id::<User>(user) else {
                let name = self.users.get(&user).and_then(|it| it.names.first());
                beyond.lost.extend(name.filter(|_| is_denied && is_member).map(|name| describe(name, "joined")));
                continue;
            };
            let has_left = if is_denied { !is_member } else { history.values().any(|is_member| !is_member) };
            if has_left && grants {
                left.entry(group).or_default().push(user);
            } else if has_left && old.groups.contains(&row.number) {
                beyond.lost.insert(describe(&old.user_name, "left"));
            } else if is_denied && is_member && !old.groups.contains(&row.number) {
                beyond.lost.insert(describe(&old.user_name, "joined"));
            }
        }
        beyond.left.extend(left);
    }

    fn user(&mut self, at: Id, id: Id) -> &mut LaterUser {
        let user = self.users.entry(id).or_default();
        user.at = user.at.max(at);
        user
    }
}

impl LaterUser {
    fn compare(&self, saved: &State, old: &User, beyond: &mut Beyond) {
        let id = old.id();
        let is_barred = self.was_disabled && !old.disabled;
        let is_void = self.revocations > old.revocations() && !is_barred;
        let has_account = saved.by_id::<Account>(id).is_some();
        beyond.barred.extend(is_barred.then_some(Disabled::User(id)));
        if old.active && (self.was_removed || (is_void && !has_account)) {
            beyond.disabled.push(id);
        } else if self.was_reset || (is_void && has_account) {
            beyond.reset.push(id);
        }
        let dates = self.end_dates.values().filter(|date| ![0, old.expires_ms].contains(date));
        let date = dates.min().map(|&expires_ms| Saved { id, group: None, expires_ms });
        beyond.end_dates.extend(date.filter(|date| !beyond.end_dates.contains(date)));
    }

    /// For a user whom the saved state lacks: their directory will push them again.
    fn keep_out(&self, saved: &State, id: Id, beyond: &mut Beyond) {
        let expires_ms = self.end_dates.last_key_value().map_or(0, |(_, date)| *date);
        if !self.was_disabled && expires_ms == 0 {
            return;
        }
        let directories =
            Vec::from_iter(saved.directory_ids().filter(|it| self.directory.is_none_or(|own| own == *it)));
        if directories.is_empty() || self.names.is_empty() {
            let name = self.names.first().map_or(id.to_string(), |name| format!("`{name}`"));
            let what = match self.was_disabled {
                true => "was disabled".to_owned(),
                false => format!("got the end date {}", crate::end_date::text(expires_ms)),
            };
            beyond.lost.insert((self.at, format!("user {name}, who was created later, {what}")));
            return;
        }
        let external_ids = if self.external_ids.is_empty() { &[String::new()].into() } else { &self.external_ids };
        for directory in directories {
            let bar = |(user_name, external_id): (&String, &String)| Bar {
                id: Some(id),
                directory,
                user_name: user_name.clone(),
                external_id: external_id.clone(),
                disabled_by: if self.was_disabled { crate::rows::AdminRole::Admin as i32 } else { 0 },
                expires_ms,
                is_only_date: !self.was_disabled,
            };
            beyond
                .bars
                .extend(self.names.iter().flat_map(|name| external_ids.iter().map(move |it| (name, it))).map(bar));
        }
    }
}
