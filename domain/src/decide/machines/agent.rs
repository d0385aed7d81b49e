//! Software identities, the inventories of hosts, and modes.

use prost::Message as _;

use super::site;
use crate::agent::{INVENTORY_BYTES_MAX, PUBLIC, TRIAL_MS_MAX};
use crate::command::{ConfirmMode, Rejected, RejectedCode, SetMode};
use crate::decide::policy::apply::put_row;
use crate::decide::{Draft, invalid, not_found};
use crate::event::Event;
use crate::id::Id;
use crate::limits::Limit;
use crate::permission::Permission;
use crate::policy::is_about_talk;
use crate::rows::{Agent, Enforcement, Inventory, Mode, Policy, PolicyMode, Site, Software};
use crate::spec;
use crate::state::{IndexKey, Table};

/// Longest name or path in a software identity.
const FACT_BYTES_MAX: usize = 512;

pub(crate) fn put_software(draft: &mut Draft, written: &spec::Software) -> Result<(), Rejected> {
    let spec = canonical(draft, written).map_err(|why| invalid(format!("software `{}`: {why}", written.name)))?;
    if let Some(name) = spec.sites.iter().find(|name| draft.state.find::<Site>(IndexKey::name(name)).is_none()) {
        return Err(not_found("site", name));
    }
    put_row(draft, &written.name, |id| Software { id: Some(id), spec }, Event::SoftwarePut, Software::id);
    Ok(())
}

fn canonical(draft: &Draft, written: &spec::Software) -> Result<spec::Software, String> {
    let spec::Software { name: _, packages, paths, sha256, units, containers, users, parents, hosts, sites, addresses } =
        written;
    let of_programs = || [packages, paths, sha256, units, containers, users, parents, hosts].into_iter().flatten();
    let all = || of_programs().chain(sites).chain(addresses);
    let count_max = draft.limit(Limit::SegmentTargets);
    if all().count() > count_max || all().any(|fact| fact.trim().is_empty() || fact.len() > FACT_BYTES_MAX) {
        return Err(format!("at most {count_max} entries, each of 1 to {FACT_BYTES_MAX} bytes"));
    }
    match (of_programs().next(), addresses.first()) {
        (None, None) => {
            return Err("at least one selector is required, such as `packages`, `paths` or `addresses`".to_owned());
        }
        (Some(_), Some(_)) => {
            return Err("`addresses` is for hosts without an agent, and can only be combined with `sites`".to_owned());
        }
        _ => {}
    }
    if let Some(path) = paths.iter().chain(parents).find(|path| !path.starts_with(['/', '*'])) {
        return Err(format!("`{path}` is not an absolute path"));
    }
    if let Some(hash) = sha256.iter().find(|hash| hash.len() != 64 || !hash.bytes().all(|b| b.is_ascii_hexdigit())) {
        return Err(format!("`{hash}` is not a SHA-256 hash of 64 hexadecimal digits"));
    }
    let address = |text: &String| match text.eq_ignore_ascii_case(PUBLIC) {
        true => Ok(PUBLIC.to_owned()),
        false => site::network(text).map(|network| network.to_string()),
    };
    // As `systemctl` takes them.
    let unit = |unit: &String| match unit.ends_with(".service") || unit.ends_with('*') {
        true => unit.clone(),
        false => format!("{unit}.service"),
    };
    Ok(spec::Software {
        sha256: sha256.iter().map(|hash| hash.to_ascii_lowercase()).collect(),
        units: units.iter().map(unit).collect(),
        addresses: addresses.iter().map(address).collect::<Result<_, _>>()?,
        ..written.clone()
    })
}

pub(crate) fn report(draft: &mut Draft, inventory: &Inventory) -> Result<(), Rejected> {
    draft.need_broker()?;
    let id = inventory.id();
    draft.state.by_id::<Agent>(id).filter(|agent| !agent.revoked).ok_or_else(|| not_found("agent", id))?;
    if inventory.encoded_len() > INVENTORY_BYTES_MAX {
        let message = format!("an inventory can have at most {INVENTORY_BYTES_MAX} bytes");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    draft.put_quiet(inventory);
    Ok(())
}

pub(crate) fn set_mode(draft: &mut Draft, set: &SetMode) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let (state, now_ms, id) = (&*draft.state, draft.now_ms(), set.target);
    let mode = Mode::try_from(set.mode).map_err(|_| invalid("unknown mode"))?;
    if !(1_000..=TRIAL_MS_MAX).contains(&set.trial_ms) {
        return Err(invalid("the confirmation timeout must be between 1 second and 24 hours"));
    }
    let agent = state.by_id::<Agent>(id).filter(|agent| !agent.revoked);
    match state.by_id::<Policy>(id) {
        Some(policy) if !is_about_talk(&policy) => {
            return Err(invalid(format!(
                "policy `{}` is not a microsegmentation policy, so it is always enforced",
                policy.name
            )));
        }
        Some(_) if matches!(mode, Mode::Observe | Mode::Simulate) => {
            return Err(invalid("the mode of a policy is `enforce`, or `inherit` to follow each host"));
        }
        Some(policy) if mode == Mode::Enforce && policy.mode() == PolicyMode::Simulate => {
            return Err(invalid(format!("policy `{}` has `simulate: true`: remove that first", policy.name)));
        }
        None if agent.is_none() && state.by_id::<Site>(id).is_none() => {
            return Err(not_found("agent, site or policy", id));
        }
        _ => {}
    }
    let old = state.by_id::<Enforcement>(id).unwrap_or_default();
    // What an unconfirmed change would have rolled back to stays the way back.
    let before = if old.until_ms == 0 { old.mode() } else { old.before() };
    let site = agent.and_then(|agent| state.by_id::<Enforcement>(agent.site));
    let site_enforces = site.is_some_and(|site| site.at(now_ms) == Mode::Enforce);
    let enforces = |mode| mode == Mode::Enforce || (mode == Mode::Inherit && site_enforces);
    // A site's own trial may still end; that of a host which says `enforce` itself must not depend on it.
    let is_proven = before == Mode::Enforce || (enforces(before) && site.is_some_and(|site| site.until_ms == 0));
    let row = match enforces(mode) && !is_proven && mode != before {
        true => Enforcement { id: Some(id), mode: mode as i32, until_ms: now_ms + set.trial_ms, before: before as i32 },
        false => Enforcement { id: Some(id), mode: mode as i32, ..Enforcement::default() },
    };
    if row != old {
        draft.emit(Event::EnforcementPut(row));
    }
    Ok(())
}

pub(crate) fn confirm_mode(draft: &mut Draft, confirm: &ConfirmMode) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let conflict = |message| Err(Rejected::new(RejectedCode::Conflict, message));
    match draft.state.by_id::<Enforcement>(confirm.target) {
        Some(row) if row.is_rolled_back(draft.now_ms()) => {
            conflict("enforcement was already rolled back: set the mode again")
        }
        Some(row) if row.until_ms != 0 => {
            draft.emit(Event::EnforcementPut(Enforcement { until_ms: 0, before: 0, ..row }));
            Ok(())
        }
        Some(row) if row.mode() == Mode::Enforce => Ok(()),
        _ => conflict("no enforcement is waiting for a confirmation"),
    }
}

/// Deletes the mode of an object that is being deleted. Rejects that for an enforced policy: if it came back, it would
/// protect nothing.
pub(crate) fn delete_mode(draft: &mut Draft, id: Id, key: &spec::Key) -> Result<(), Rejected> {
    let Some(row) = draft.state.by_id::<Enforcement>(id) else { return Ok(()) };
    if key.kind == spec::Kind::Policy && row.at(draft.now_ms()) == Mode::Enforce {
        let name = &key.name;
        let message = format!("policy `{name}` is enforced: run `selvedge agent mode inherit --policy {name}` first");
        return Err(Rejected::new(RejectedCode::InUse, message));
    }
    draft.delete_quiet(Table::Enforcement, id.key().to_vec());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ApplyPut, Body};
    use crate::spec::Object;
    use crate::testing::{Replica, apply};

    #[test]
    fn a_new_enforcement_rolls_back_unless_it_is_confirmed_in_time() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        let site = Object::Site(spec::Site { name: "dc".to_owned(), resolvers: Vec::new() });
        replica.done(owner.clone(), apply(vec![ApplyPut::new(site, None)]));
        let target = replica.state.find::<Site>(IndexKey::name("dc")).unwrap().id();
        let set = |mode: Mode| Body::SetMode(SetMode { target, mode: mode as i32, trial_ms: 300_000 });
        let confirm = || Body::ConfirmMode(ConfirmMode { target });
        let after = |replica: &Replica, ms| replica.state.by_id::<Enforcement>(target).unwrap().at(replica.now_ms + ms);

        replica.done(owner.clone(), set(Mode::Simulate));
        // Setting it twice confirms nothing.
        replica.done(owner.clone(), set(Mode::Enforce));
        replica.done(owner.clone(), set(Mode::Enforce));
        assert_eq!((after(&replica, 290_000), after(&replica, 310_000)), (Mode::Enforce, Mode::Simulate));
        replica.now_ms += 310_000;
        assert_eq!(replica.refused(owner.clone(), confirm()), RejectedCode::Conflict);

        replica.done(owner.clone(), set(Mode::Enforce));
        replica.done(owner.clone(), confirm());
        replica.done(owner, set(Mode::Enforce));
        assert_eq!(after(&replica, 310_000), Mode::Enforce);
    }

    #[test]
    fn software_that_would_match_everything_or_nothing_is_rejected() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        for fields in [
            "",
            r#", "paths": ["bin/x"]"#,
            r#", "sha256": ["abc"]"#,
            r#", "addresses": ["10.0.7.5/16"]"#,
            r#", "addresses": ["10.0.0.1"], "users": ["root"]"#,
        ] {
            let software = serde_json::from_str(&format!(r#"{{"name": "x"{fields}}}"#)).unwrap();
            let body = apply(vec![ApplyPut::new(Object::Software(Box::new(software)), None)]);
            assert_eq!(replica.refused(owner.clone(), body), RejectedCode::Invalid, "{fields}");
        }
    }
}
