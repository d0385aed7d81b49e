//! Checks the names of the groups that a user is added to, since a mistyped name creates a group.

use selvedge_broker_audit::clipped;
use selvedge_broker_context::{Problem, spelling};
use selvedge_broker_jobs::health::unresolved;
use selvedge_domain::State;
use selvedge_domain::limits::GROUP_CHANGES_MAX;
use selvedge_domain::rows::{AdminRole, Group};
use selvedge_domain::spec::{Key, Kind};

/// Names as they are stored: without the spaces of `a, b`, and composed, which terminals do differently.
pub(crate) fn tidied(names: &[String]) -> Vec<String> {
    names.iter().map(|name| spelling::composed(name.trim()).into_owned()).collect()
}

/// Returns what the administrator should know once the user has joined and left these groups.
///
/// **Errors** if a new group would have a name that is probably a mistake.
pub(crate) fn check(state: &State, joined: &[String], left: &[String]) -> Result<Vec<String>, Problem> {
    let mut notes = Vec::new();
    for (index, name) in joined.iter().chain(left).enumerate().take(GROUP_CHANGES_MAX) {
        match state.editable_groups(name).first() {
            Some(group) => notes.extend(overwritten(state, group)),
            None if index < joined.len() => notes.push(created(state, state.without_local_prefix(name))?),
            None => {}
        }
    }
    notes.dedup();
    Ok(notes)
}

/// Like [`check`], for one group of an import. The note suits the preview as well as the result.
pub(crate) fn check_imported(state: &State, name: &str, finds_typos: bool) -> Result<Option<String>, Problem> {
    if let Some(group) = state.editable_groups(name).first() {
        let has_role = group.role() != AdminRole::Unspecified;
        let role = has_role.then(|| format!("members of `{name}` get the role `{}`", group.role().name()));
        let role =
            role.or_else(|| state.is_lead_group(group).then(|| format!("members of `{name}` become team leads")));
        return Ok(role.or_else(|| overwritten(state, group)));
    }
    check_new(name)?;
    let known = if finds_typos { unresolved::names(state, "Group") } else { Vec::new() };
    Ok(Some(match probably_meant(name, &known) {
        Some(other) => format!("new group: `{name}`, although `{other}` exists"),
        None => format!("new group: `{name}`"),
    }))
}

/// The existing group that somebody probably meant, if this name would create a new one.
pub fn mistyped_group(state: &State, name: &str) -> Option<String> {
    if !state.editable_group_ids(name).is_empty() || state.group_named(name).is_ok() {
        return None;
    }
    probably_meant(name, &unresolved::names(state, "Group"))
}

fn check_new(name: &str) -> Result<(), Problem> {
    if let Some(hidden) = name.chars().find(|c| is_invisible(*c)) {
        let code = u32::from(hidden);
        return Err(Problem::invalid(format!(
            "the group name `{name}` has the invisible character U+{code:04X}: type the name instead of pasting it"
        )));
    }
    if name.contains([',', ';']) {
        return Err(Problem::invalid(format!("`{name}` looks like several groups: name each on its own")));
    }
    Ok(())
}

fn created(state: &State, name: &str) -> Result<String, Problem> {
    let name = clipped(name);
    check_new(&name)?;
    let similar = probably_meant(&name, &unresolved::names(state, "Group"));
    Ok(match similar {
        Some(other) => format!(
            "created the group `{name}`, although `{other}` exists; if that was a typo, run `selvedge group delete NAME`"
        ),
        None => format!("created the group `{name}`"),
    })
}

/// Names that differ only in their numbers are a series, not a typo.
fn probably_meant(name: &str, known: &[String]) -> Option<String> {
    let stem = |name: &str| name.to_lowercase().replace(|c: char| c.is_ascii_digit(), "");
    let is_numbered = |name: &str| name.contains(|c: char| c.is_ascii_digit());
    unresolved::similar(name, known).filter(|other| {
        other.eq_ignore_ascii_case(name) || !is_numbered(name) || !is_numbered(other) || stem(other) != stem(name)
    })
}

fn overwritten(state: &State, group: &Group) -> Option<String> {
    let name = group.display_name.clone();
    let repository = state.managed_by(&Key { kind: Kind::Group, name: name.clone() })?;
    Some(format!("the group `{name}` is managed by {repository}: change it there too, or the next `apply` undoes this"))
}

fn is_invisible(c: char) -> bool {
    selvedge_domain::name::is_invisible(c) || (c.is_whitespace() && c != ' ') || matches!(c, '\u{200c}' | '\u{200d}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numbered_series_is_not_a_typo() {
        let known = ["team1".to_owned()];
        let is_typo = |name| probably_meant(name, &known).is_some();
        assert_eq!(["team2", "Team10", "taem1", "team"].map(is_typo), [false, false, true, true]);
    }
}
