//! Objects for the CLIs of earlier releases, which reject a whole list if one field is unknown.
//!
//! **Invariant:** no restriction is left out. End dates travel inside text that those CLIs pass on, so a file that one has
//! saved keeps its dates in any cluster of this release.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use axum::http::{HeaderMap, header};
use selvedge_broker_context::Problem;
use selvedge_domain::State;
use selvedge_domain::rows::{Organisation, PortalGroup, Region, Segment};
use selvedge_domain::spec::{Key, Kind, Object};
use selvedge_domain::state::IndexKey;

use super::objects::of_kind;

/// Precedes the date in the first line of a policy's Cedar text, and after the name of a member.
const MARK: &str = "// selvedge-expires: ";
/// Precedes the GitHub organisation, after a directory's client ID.
const GITHUB_MARK: &str = " // selvedge-github-organisation: ";

/// Returns true if the caller is a CLI from before this cluster version. Those up to version 3 do not name theirs.
pub(crate) fn is_before(version: u32, headers: &HeaderMap) -> bool {
    let own = || {
        let agent = headers.get(header::USER_AGENT)?.to_str().ok()?.strip_prefix("selvedge/")?;
        let Some((_, comment)) = agent.split_once('(') else { return Some(3) };
        comment.strip_prefix("cluster version ")?.strip_suffix(')')?.parse().ok()
    };
    own().is_some_and(|own: u32| own < version)
}

/// Leaves out health checks, balancing, offline access and mail to owners, which [`keep_version_5`] puts back. Refuses what a saved file or a rollback
/// must not lose.
pub(crate) fn hide_version_5(object: &mut Object, is_earlier_revision: bool) -> Result<(), Problem> {
    object.delegated_to_mut().into_iter().for_each(String::clear);
    match object {
        Object::Group(it) => it.prune = None,
        // Without `exit`, the file would describe another application.
        Object::Segment(it) if !is_earlier_revision && !it.exit => {
            (it.check, it.balance, it.weights, it.offline_for, it.notify_owners) = Default::default();
            it.credential = 0;
        }
        _ if object.needs_version_5() => {
            let name = object.key().name;
            return Err(Problem::conflict(format!("`{name}` has settings that this CLI does not know: upgrade it")));
        }
        _ => {}
    }
    Ok(())
}

/// Keeps the stored values of the fields that the caller cannot send.
pub(crate) fn keep_version_5(state: &State, object: &mut Object) -> Option<()> {
    match object {
        Object::Segment(it) => {
            let old = [&it.name, &it.renamed_from]
                .iter()
                .find_map(|name| state.find::<Segment>(IndexKey::name(name)))?
                .spec(state);
            (it.check, it.balance, it.weights, it.offline_for) = (old.check, old.balance, old.weights, old.offline_for);
            it.notify_owners = old.notify_owners;
            (it.exit, it.hide_destinations, it.credential) = (old.exit, old.hide_destinations, old.credential);
        }
        Object::PortalGroup(it) => it.region = state.find::<PortalGroup>(IndexKey::name(&it.name))?.spec.region,
        Object::Region(it) => it.audit_boundary = state.find::<Region>(IndexKey::name(&it.name))?.audit_boundary,
        Object::Organisation(it) => {
            let old = state.rows::<Organisation>().next()?.spec;
            it.approve_devices = old.approve_devices;
            it.password_recovery = old.password_recovery;
            it.login_life_s = old.login_life_s;
        }
        _ => {}
    }
    Some(())
}

/// Those CLIs turn a large `--prune` into explicit deletions, and do not know what is delegated.
pub(crate) fn check_deletes(state: &State, deletes: &[Key]) -> Result<(), Problem> {
    let allowed = BTreeSet::from_iter(selvedge_domain::prune::for_scope(state, None, deletes.to_vec()));
    match deletes.iter().find(|key| key.kind != Kind::Group && !allowed.contains(key)) {
        Some(key) => Err(Problem::conflict(format!(
            "`{}` is delegated to a team lead: upgrade this CLI to delete it, or to prune without it",
            key.name
        ))),
        None => Ok(()),
    }
}

/// Rewrites an object without the fields `expires`, `directories` and `github_organisation`.
pub(crate) fn encode(object: &mut Object) {
    match object {
        Object::Policy(policy) => {
            let date = std::mem::take(&mut policy.expires);
            if !date.is_empty() {
                policy.cedar = format!("{MARK}{date}\n{}", policy.cedar);
            }
            if !date.is_empty() || policy.allow.iter().chain(&policy.deny).any(|rule| !rule.directories.is_empty()) {
                policy.allow = None;
                policy.deny = None;
            }
        }
        Object::Directory(directory) if directory.is_github() => {
            let organisation = std::mem::take(&mut directory.github_organisation);
            directory.client_id = format!("{}{GITHUB_MARK}{organisation}", directory.client_id);
        }
        Object::Group(group) => {
            let dates = std::mem::take(&mut group.expires);
            for name in &mut group.users {
                if let Some(date) = dates.get(name.as_str()) {
                    *name = format!("{name} {MARK}{date}");
                }
            }
        }
        _ => {}
    }
}

/// Reverses [`encode`], whoever applies the file. A policy gets its short form back if its text is unchanged.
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
    fn a_github_directory_passes_through_a_released_cli() {
        let given = json!({ "Directory": {
        "name": "github", "issuer": "https://github.com", "client_id": "a", "github_organisation": "acme",
    } });
        let object: super::Object = serde_json::from_value(given).unwrap();
        let mut passed = [object.clone()];
        super::encode(&mut passed[0]);
        assert!(json!(passed)[0]["Directory"].get("github_organisation").is_none());
        super::decode(&selvedge_domain::testing::Replica::new().state, &mut passed);
        assert_eq!(json!(passed), json!([object]));
    }
}
