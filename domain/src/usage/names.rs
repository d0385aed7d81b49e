//! Names for proposed objects: valid, readable and not taken.

use std::collections::BTreeSet;

use crate::rows::{Group, Policy, Segment, Software, User};
use crate::state::State;

/// Longest name, in characters: longer ones are hard to read in tables.
const CHARS_MAX: usize = 60;

/// Names that are taken.
pub(crate) struct Names(BTreeSet<String>);

impl Names {
    pub(super) fn of_segments(state: &State) -> Self {
        Self(state.rows::<Segment>().map(|row| row.name.to_lowercase()).collect())
    }

    pub(super) fn of_groups(state: &State) -> Self {
        Self(state.rows::<Group>().map(|row| row.display_name.to_lowercase()).collect())
    }

    pub(crate) fn of_software(state: &State) -> Self {
        Self(state.rows::<Software>().map(|row| row.spec.name.to_lowercase()).collect())
    }

    pub(crate) fn of_policies(state: &State) -> Self {
        Self(state.rows::<Policy>().map(|row| row.name.to_lowercase()).collect())
    }

    /// Takes this name, or a similar one if it is taken.
    pub(crate) fn take(&mut self, wanted: &str) -> String {
        let plain = plain(wanted);
        let numbered = (2..).map(|number| format!("{plain}-{number}"));
        let free = std::iter::once(plain.clone()).chain(numbered).find(|name| !self.0.contains(name));
        let name = free.unwrap_or(plain);
        self.0.insert(name.clone());
        name
    }

    pub(crate) fn is_taken(&self, wanted: &str) -> bool {
        self.0.contains(&plain(wanted))
    }
}

/// Lower-case letters and digits, joined by dashes.
pub(super) fn plain(text: &str) -> String {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '.' && c != '_').filter(|word| !word.is_empty());
    let name = words.collect::<Vec<_>>().join("-").to_lowercase();
    let name: String = name.chars().take(CHARS_MAX).collect();
    if name.is_empty() { "unnamed".to_owned() } else { name }
}

/// `a`, `a-and-b`, `a-and-3-more`.
pub(super) fn joined(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [one, other] => format!("{one}-and-{other}"),
        [one, others @ ..] => format!("{one}-and-{}-more", others.len()),
    }
}

/// How policies and lists refer to a user: with the directory if others have a user of the same name.
pub(super) fn of_user(state: &State, user: &User) -> String {
    let is_it = state.user_named(&user.user_name).is_ok_and(|found| found.id() == user.id());
    if is_it { user.user_name.clone() } else { within(state, user.directory, &user.user_name) }
}

/// How policies refer to a group.
pub(super) fn of_group(state: &State, group: &Group) -> String {
    let is_it = state.group_named(&group.display_name).is_ok_and(|found| found.id() == group.id());
    if is_it { group.display_name.clone() } else { within(state, group.directory, &group.display_name) }
}

fn within(state: &State, directory: Option<crate::Id>, name: &str) -> String {
    let directory = directory.and_then(|id| state.by_id::<crate::rows::Directory>(id));
    directory.map_or_else(|| name.to_owned(), |directory| format!("{}/{name}", directory.name))
}
