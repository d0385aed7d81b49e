//! How a user proved who they are, and asking for a stronger way.

use selvedge_domain::spec;
use serde::{Deserialize, Serialize};

/// Most methods, and most levels, that are kept or asked for. They travel in a cookie.
const COUNT_MAX: usize = 8;
/// Longest of them.
const BYTES_MAX: usize = 128;

/// The methods (`amr`) and levels (`acr`) that a login has, or must have. What it must have may have alternatives,
/// separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Strength {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) methods: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) levels: Vec<String>,
}

impl Strength {
    /// Keeps as many as fit.
    pub(super) fn new(methods: Vec<String>, levels: Vec<String>) -> Self {
        let fits = |text: &String| (1..=BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
        let kept = |all: Vec<String>| all.into_iter().filter(fits).take(COUNT_MAX).collect();
        Self { methods: kept(methods), levels: kept(levels) }
    }

    /// The levels to ask a provider for, so that the login gets this strength.
    pub(super) fn levels_to_ask(&self, settings: &spec::Directory) -> Vec<String> {
        let for_methods =
            self.methods.iter().filter_map(|any| any.split(',').find_map(|one| settings.step_up.get(one)));
        self.levels.iter().flat_map(|any| any.split(',')).map(str::to_owned).chain(for_methods.cloned()).collect()
    }

    /// Says what a login lacks of this; none if it has all of it.
    pub(super) fn missing_in(&self, login: &Self) -> Option<String> {
        let kinds = [("method", &self.methods, &login.methods), ("level", &self.levels, &login.levels)];
        kinds.into_iter().find_map(|(kind, wanted, has)| {
            let is_met = |any: &String| has.contains(any) || any.split(',').any(|one| has.iter().any(|own| own == one));
            let missing = wanted.iter().find(|any| !is_met(any))?.replace(',', "` or `");
            let has = if has.is_empty() { "none".to_owned() } else { format!("`{}`", has.join("`, `")) };
            Some(format!("this needs a sign-in with the {kind} `{missing}`, but the identity provider reported {has}"))
        })
    }
}
