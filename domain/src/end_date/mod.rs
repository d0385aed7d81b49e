//! End dates of users, memberships and policies. In rows and commands, 0 stands for none.
//!
//! **Invariant:** decisions read the date, so access ends without a write. [`crate::Body::Expire`] follows, to void
//! credentials, update member lists and leave a record.
//! **Invariant:** a date stays stored after it has passed, so applying the same file again brings nothing back.

mod saved;
mod schedule;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use crate::rows::{Group, Policy, User};
use crate::state::{IndexKey, decoded};
use crate::{Envelope, Event, State};

pub use saved::{Saved, between, in_fields};
pub use schedule::Schedule;
pub use warnings::warnings;

/// In a file, removes an end date.
pub const NEVER: &str = "never";

/// Text that is not an end date.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not a valid end date: write a day or a time, such as `2030-03-31` or `2030-03-31T18:00:00+02:00`")]
pub struct Invalid(String);

/// Reads a time with an offset, or a day, which lasts until its end in UTC. Needs no time zone database.
pub fn parse(text: &str) -> Result<u64, Invalid> {
    let end_of_day =
        || Some(text.parse::<Date>().ok()?.tomorrow().ok()?.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp());
    let at = if text.len() == "2030-03-31".len() { end_of_day() } else { text.parse::<Timestamp>().ok() };
    let at_ms = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
    at_ms.filter(|at_ms| *at_ms != 0).ok_or_else(|| Invalid(text.chars().take(64).collect()))
}

/// Writes an end date in RFC 3339, in UTC; empty for none.
pub fn text(expires_ms: u64) -> String {
    match i64::try_from(expires_ms).map(Timestamp::from_millisecond) {
        _ if expires_ms == 0 => String::new(),
        Ok(Ok(at)) => at.to_string(),
        _ => expires_ms.to_string(),
    }
}

/// A stored end date as an option.
pub fn given(expires_ms: u64) -> Option<u64> {
    (expires_ms != 0).then_some(expires_ms)
}

/// Returns true if there is an end date, and it has been reached.
pub fn has_passed(expires_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms).contains(&expires_ms)
}

/// Returns true if the first end date is later than the second. No date is later than any.
pub(crate) fn is_later(one_ms: u64, other_ms: u64) -> bool {
    other_ms != 0 && (one_ms == 0 || one_ms > other_ms)
}

/// The action and target for the audit record of an expiry, given the first event of any command.
pub fn expiry_in(state: &State, first: &Envelope) -> Option<(&'static str, String)> {
    let before = first.before.as_deref().unwrap_or(&[]);
    match first.event.as_ref().filter(|_| first.actor == "broker")? {
        Event::UserPut(user) if user.expired && !decoded::<User>(before).expired => {
            Some(("user.expire", format!("user/{}", user.id())))
        }
        Event::PolicyPut(policy) if policy.expired && !decoded::<Policy>(before).expired => {
            Some(("policy.expire", format!("Policy/{}", policy.name)))
        }
        Event::MembersChanged(change) => {
            let user = state.find::<User>(IndexKey::Number(*change.removed.first()?));
            Some(("membership.expire", user.map_or_else(String::new, |user| format!("user/{}", user.id()))))
        }
        _ => None,
    }
}

impl User {
    /// The user at a time, whether or not the log has recorded what has expired by then.
    #[must_use]
    pub fn at(mut self, now_ms: u64) -> Self {
        self.expired |= has_passed(self.expires_ms, now_ms);
        for end in self.membership_ends.iter().filter(|end| end.expires_ms <= now_ms) {
            self.groups.retain(|number| *number != end.number);
        }
        self
    }

    /// The end date of the membership in the group with this number; 0 for none.
    pub fn member_until_ms(&self, group: u32) -> u64 {
        self.membership_ends.iter().find(|end| end.number == group).map_or(0, |end| end.expires_ms)
    }

    /// The end dates of the user and their memberships that have yet to be applied.
    pub(crate) fn end_dates<'a>(&'a self, state: &'a State) -> impl Iterator<Item = u64> + 'a {
        let memberships = self.membership_ends.iter().filter(move |end| {
            self.groups.contains(&end.number) && state.stored(crate::state::Table::Group, &end.group.key()).is_some()
        });
        memberships.map(|end| end.expires_ms).chain(given(self.expires_ms).filter(|_| !self.expired))
    }
}

impl State {
    /// The end dates of a group's members, by their names in files.
    pub fn member_end_dates(&self, group: &Group) -> BTreeMap<String, String> {
        let dated = group.users.iter().filter(|listed| listed.expires_ms != 0);
        dated.map(|listed| (crate::policy::name_now(self, listed), text(listed.expires_ms))).collect()
    }

    /// Returns true if an end date has taken a user's access or one of their roles since the log was last written.
    pub fn is_overdue(&self, user: &User, now_ms: u64) -> bool {
        let roles = |user: &User| {
            self.roles_of(user).filter(|role| !role.permissions().is_empty()).count()
                + self.scope_of_user(user).map_or(0, |scope| scope.delegations.len())
        };
        has_passed(user.expires_ms, now_ms)
            || (!user.membership_ends.is_empty() && roles(user) != roles(&user.clone().at(now_ms)))
    }
}
