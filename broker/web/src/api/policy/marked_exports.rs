//! Reads files that CLIs before 0.4.0 exported from a later cluster, with unknown fields as marks inside other text.
//!
//! **Invariant:** no restriction is left out. Without this reader, a temporary permit in such a file would be permanent.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use selvedge_domain::State;
use selvedge_domain::spec::{Key, Kind, Object};

use super::objects::of_kind;

/// Precedes the date in the first line of a policy's Cedar text, and after the name of a member.
const MARK: &str = "// selvedge-expires: ";
/// Precedes the GitHub organisation, after a directory's client ID.
const GITHUB_MARK: &str = " // selvedge-github-organisation: ";

/// Turns the marks back into fields. A policy gets its short form back if its text is unchanged.
pub(crate) fn decode(state: &State, objects: &mut [Object]) {
    let stored = LazyCell::new(|| of_kind(state, Some(Kind::Policy)));
    for object in objects {
        match object {
            Object::Policy(policy) if policy.allow.is_none() && policy.deny.is_none() => {
                let marked = policy.cedar.split_once(MARK).and_then(|(before, rest)| {
                    let (date, after) = rest.split_once('\n').unwrap_or((rest, ""));
                    (!date.trim().is_empty()).then(|| (date.trim().to_owned(), format!("{before}{after}")))
                });
                if let Some((date, cedar)) = marked {
                    policy.cedar = cedar;
                    if policy.expires.is_empty() {
                        policy.expires = date;
                    }
                } else if !policy.cedar.contains("principal.directory") {
                    continue;
                }
                let key = Key { kind: Kind::Policy, name: policy.name.clone() };
                if let Ok(at) = stored.binary_search_by_key(&key, Object::key)
                    && let Object::Policy(old) = &stored[at]
                    && old.cedar.trim() == policy.cedar.trim()
                {
                    policy.allow.clone_from(&old.allow);
                    policy.deny.clone_from(&old.deny);
                }
            }
            Object::Directory(directory) if !directory.is_github() => {
                if let Some((client_id, organisation)) = directory.client_id.clone().rsplit_once(GITHUB_MARK) {
                    client_id.clone_into(&mut directory.client_id);
                    organisation.clone_into(&mut directory.github_organisation);
                }
            }
            Object::Group(group) => {
                // A directory can give a member any name, including one that looks like somebody else's with a date.
                let members = LazyCell::new(|| member_names(state, &group.name));
                for entry in
                    group.users.iter_mut().filter(|entry| entry.contains(MARK) && !members.contains(entry.as_str()))
                {
                    if let Some((name, date)) = entry.clone().rsplit_once(MARK) {
                        name.trim_end().clone_into(entry);
                        group.expires.entry(entry.clone()).or_insert_with(|| date.to_owned());
                    }
                }
            }
            _ => {}
        }
    }
}

/// The names under which a group's members are listed now.
fn member_names(state: &State, group: &str) -> BTreeSet<String> {
    let own = of_kind(state, Some(Kind::Group)).into_iter().filter_map(|object| match object {
        Object::Group(it) if it.name.eq_ignore_ascii_case(group) => Some(it.users),
        _ => None,
    });
    own.flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_marked_client_id_gives_a_directory_its_github_organisation() {
        let directory = |fields| serde_json::from_value::<super::Object>(json!({ "Directory": fields })).unwrap();
        let issuer = "https://github.com";
        let client_id = "a // selvedge-github-organisation: acme";
        let mut objects = [directory(json!({ "name": "github", "issuer": issuer, "client_id": client_id }))];
        super::decode(&selvedge_domain::testing::Replica::new().state, &mut objects);
        let expected = json!({ "name": "github", "issuer": issuer, "client_id": "a", "github_organisation": "acme" });
        assert_eq!(objects, [directory(expected)]);
    }
}
