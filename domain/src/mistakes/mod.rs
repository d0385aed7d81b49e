//! Values that are well-formed, but can never mean what their author meant.
//!
//! **Invariant:** brokers look for these before they propose a change, never when they apply one, so stored objects load
//! whatever they contain.

mod country;
mod join_rule;
mod policy;
mod posture;
mod restriction;

use std::net::IpAddr;

use ipnet::IpNet;

pub use join_rule::STANDARD_CLAIMS;
pub use restriction::{NameKind, declared_attributes, is_known_attribute, never_evaluated, unknown_names, waits_for};

use crate::command::{Apply, ApplyPut, CompiledPolicy, PolicyReference};
use crate::name::{Host, check_object};
use crate::spec::{Directory, Key, Kind, Object, Policy, Receiver, Segment, Software};
use crate::{State, residency, rows};

/// The first mistake in an object, with its correction.
pub fn of(put: &ApplyPut) -> Option<String> {
    let object = put.object.as_ref()?;
    let (kind, checked) = match object {
        Object::Policy(written) => ("policy", policy::check(written, put.compiled.as_ref())),
        Object::JoinRule(rule) => ("join rule", join_rule::check(rule)),
        Object::Posture(profile) => ("posture", posture::check(profile)),
        Object::Segment(written) => ("segment", segment(written)),
        Object::Software(written) => ("software", software(written)),
        Object::Directory(written) => ("directory", directory(written)),
        Object::Receiver(written) => ("receiver", receiver(written)),
        _ => return None,
    };
    checked.err().map(|why| format!("{kind} `{}`: {why}", object.key().name))
}

/// The stored objects that would be refused if they were new, and why. Missing users, groups, workloads and posture checks
/// are left to [`crate::policy::unresolved`] and [`crate::policy::profiles`].
pub fn stored(state: &State) -> Vec<(Key, String)> {
    let segments = state.rows::<rows::Segment>().filter(|row| !row.preferred_regions.is_empty());
    let objects = segments
        .map(|row| Object::Segment(row.spec(state)))
        .chain(state.rows::<rows::JoinRule>().map(|row| Object::JoinRule(row.spec.into())))
        .chain(state.rows::<rows::Posture>().map(|row| Object::Posture(row.profile.into())))
        .chain(state.rows::<rows::Software>().map(|row| Object::Software(row.spec.into())))
        .chain(state.rows::<rows::Directory>().filter_map(|row| row.login).map(Object::Directory))
        .chain(state.rows::<rows::Receiver>().map(|row| Object::Receiver(row.spec().into())));
    let mut found =
        Vec::from_iter(objects.filter_map(|object| Some((object.key(), of(&ApplyPut::new(object, None))?))));
    found.extend(state.rows().filter_map(|row| stored_policy(state, row)));
    found.extend(residency::portals_without_region(state, &Apply::default()));
    found
}

fn stored_policy(state: &State, row: rows::Policy) -> Option<(Key, String)> {
    let key = Key { kind: Kind::Policy, name: row.name.clone() };
    let mut unknown = restriction::unknown_in_conditions(state, &row.template).into_iter();
    let attribute = unknown
        .find(|(kind, _)| *kind == NameKind::Attribute)
        .map(|(_, name)| format!("policy `{}`: no user has the attribute `{name}`, so it restricts nobody", row.name));
    let reference = |own: &rows::Reference| {
        let name = if own.holder_kind().is_some() { own.name.clone() } else { crate::policy::name_now(state, own) };
        PolicyReference { kind: own.kind.clone(), name }
    };
    let compiled =
        CompiledPolicy { references: row.references.iter().map(reference).collect(), template: row.template };
    let written = Policy { name: row.name, allow: row.allow, deny: row.deny, tests: row.tests, ..Policy::default() };
    let put = ApplyPut::new(Object::Policy(written), Some(compiled));
    Some((key, of(&put).or_else(|| never_evaluated(state, &put, &[])).or(attribute)?))
}

/// A warning about a network that is written like one machine's address: it covers more than its author may have meant.
pub fn wide_network(object: &Object) -> Option<String> {
    let (kind, texts): (_, Vec<&String>) = match object {
        Object::Segment(segment) => ("segment", segment.networks.iter().collect()),
        Object::Policy(policy) => {
            let rules = policy.allow.iter().chain(&policy.deny);
            let conditions = rules.flat_map(|rule| rule.when.iter().chain(&rule.unless));
            ("policy", conditions.flat_map(|conditions| &conditions.network).collect())
        }
        _ => return None,
    };
    let given = texts.iter().filter_map(|text| text.parse::<IpNet>().ok()).find(|given| *given != given.trunc())?;
    let (name, all, one) = (object.key().name, given.trunc(), given.addr());
    Some(format!("{kind} `{name}`: `{given}` matches all of `{all}`; for one machine, write `{one}`"))
}

fn segment(segment: &Segment) -> Result<(), String> {
    let is_admitted = |region: &String| segment.regions.iter().any(|one| one.to_lowercase() == region.to_lowercase());
    match segment.preferred_regions.iter().find(|region| !segment.regions.is_empty() && !is_admitted(region)) {
        Some(region) => Err(format!("`{region}` is preferred, but never used: add it to `regions`")),
        None => Ok(()),
    }
}

fn software(software: &Software) -> Result<(), String> {
    let is_package = |name: &&String| !name.contains(['/', '=', ',', ' ']);
    if let Some(name) = software.packages.iter().find(|name| !is_package(name)) {
        return Err(format!("`packages`: `{name}` is not the name of one package, without version or path"));
    }
    for path in software.paths.iter().chain(&software.parents) {
        if path.ends_with('/') {
            return Err(format!("`{path}` is a directory: for every program in it, write `{path}*`"));
        }
        if ["//", "/./", "/../"].iter().any(|part| path.contains(part)) || path.trim() != path {
            return Err(format!("agents never report `{path}`: write the path as `realpath` prints it"));
        }
    }
    for unit in &software.units {
        if let Some((name, "socket" | "timer" | "target" | "scope" | "slice" | "path")) = unit.rsplit_once('.') {
            return Err(format!("`units`: only services are supported: write `{name}.service` instead of `{unit}`"));
        }
        if unit.contains(['/', ',', ' ']) {
            return Err(format!("`units`: `{unit}` is not the name of one service, such as `nginx.service`"));
        }
    }
    if let Some(name) = software.containers.iter().find(|name| name.contains([':', '/'])) {
        return Err(format!("`containers`: `{name}` is an image: write the name or ID of the container"));
    }
    match software.users.iter().find(|name| name.contains([':', ','])) {
        Some(name) => Err(format!("`users`: `{name}` is not the name of one user")),
        None => Ok(()),
    }
}

fn directory(directory: &Directory) -> Result<(), String> {
    if let Some(issuer) = directory.issuer.strip_suffix("/.well-known/openid-configuration") {
        return Err(format!("`issuer` is the URL of the discovery document: write `{issuer}`"));
    }
    let fields = [("issuer", &directory.issuer), ("client_id", &directory.client_id), ("claim", &directory.claim)];
    let claims = directory.claims.values().map(|claim| ("claims", claim));
    fields.into_iter().chain(claims).try_for_each(|(field, text)| without_padding(field, text))
}

fn receiver(receiver: &Receiver) -> Result<(), String> {
    if let Some((host, port)) = receiver.address.rsplit_once(':') {
        let without_zone = host.trim_matches(['[', ']']).split('%').next().unwrap_or_default();
        if port.parse() == Ok(0_u16) || (Host::parse(host).is_err() && without_zone.parse::<IpAddr>().is_err()) {
            return Err(format!("`{}` is not a valid address: write `HOST:PORT`", receiver.address));
        }
    }
    match receiver.filter.iter().flat_map(|filter| &filter.segments).find(|name| check_object(name).is_err()) {
        Some(name) => {
            Err(format!("`filter.segments`: `{name}` is not a valid application name: list each application by name"))
        }
        None => Ok(()),
    }
}

/// Refuses what is compared exactly with text that never begins or ends with a space.
fn without_padding(field: &str, text: &str) -> Result<(), String> {
    match text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}') {
        bare if bare == text => Ok(()),
        bare => Err(format!("`{field}`: {text:?} begins or ends with an invisible character: write `{bare}`")),
    }
}

#[cfg(test)]
mod tests;
