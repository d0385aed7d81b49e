//! End dates on the overview and on a user's page.

use selvedge_api::end_dates::EndDateView;
use selvedge_api::people::UserView;
use selvedge_domain::end_date::text;
use selvedge_domain::spec::Kind;

use crate::frame::link;

/// What expires, and the page on which to change that.
pub(super) fn describe(it: &EndDateView) -> (String, String) {
    let lifts = if it.lifts_deny { " (lifts a deny)" } else { "" };
    let user = link("/console/people/user", &[("id", &it.id)]);
    match &it.group {
        Some(group) => (format!("{} in {group}{lifts}", it.name), user),
        None if it.kind == "user" => (format!("User {}", it.name), user),
        None => (format!("Policy {}{lifts}", it.name), crate::editor::link_to(Kind::Policy, &it.name)),
    }
}

/// A sentence about the user's own end date and about that of each membership, with the form that changes it.
pub(super) fn of_user(user: &UserView) -> Vec<(String, String)> {
    let name = format!("{}/{}", user.directory, user.user_name);
    let form = |group: &str, date: &str| {
        link("/console/task", &[("task", "end-date"), ("user", &name), ("group", group), ("expires", date)])
    };
    let own = match user.expires_ms.map(text) {
        Some(date) => (format!("Access {} at {date}", if user.expired { "ended" } else { "ends" }), form("", &date)),
        None => ("Access has no end date".to_owned(), form("", "")),
    };
    let memberships = user.membership_ends.iter().map(|(group, at_ms)| {
        let date = text(*at_ms);
        (format!("Leaves {group} at {date}"), form(group, &date))
    });
    std::iter::once(own).chain(memberships).collect()
}
