//! Portal groups, web applications, and the keys of portals.

use std::collections::BTreeMap;

use super::apply::put_row;
use super::web_application::{canonical, hostname};
use crate::command::{PublishSigningKey, Rejected, RejectedCode, ShareChallenge};
use crate::decide::people::portal_token;
use crate::decide::{Draft, check_sha256, invalid, not_found};
use crate::event::Event;
use crate::id::Id;
use crate::limits::{OPEN_PATHS_BYTES_MAX, WEB_APPLICATIONS_MAX};
use crate::name::Host;
use crate::rows::{Challenge, Portal, PortalGroup, Region, Segment, WebApplication};
use crate::spec;
use crate::state::{IndexKey, State};

/// Bytes of an uncompressed P-256 point.
const POINT_BYTES: usize = 65;
/// Longest time for which a portal can keep the others from ordering for a name.
const CHALLENGE_MS_MAX: u64 = 15 * 60_000;

pub(crate) fn put_group(draft: &mut Draft, written: &spec::PortalGroup) -> Result<(), Rejected> {
    let wrong = |why: String| invalid(format!("portal group `{}`: {why}", written.name));
    if u16::try_from(written.port).is_err() {
        return Err(wrong(format!("`port` is {}, must be between 1 and 65535", written.port)));
    }
    if !has_region(draft.state, written) {
        return Err(not_found("region", &written.region));
    }
    let mut spec = written.clone();
    if !spec.hostname.is_empty() {
        spec.hostname = hostname(&written.hostname).map_err(wrong)?;
    }
    put_row(draft, &written.name, |id| PortalGroup { id: Some(id), spec }, Event::PortalGroupPut, PortalGroup::id);
    Ok(())
}

fn has_region(state: &State, group: &spec::PortalGroup) -> bool {
    group.region.is_empty() || state.find::<Region>(IndexKey::name(&group.region)).is_some()
}

pub(crate) fn put_application(draft: &mut Draft, written: &spec::WebApplication) -> Result<(), Rejected> {
    let spec = canonical(written).map_err(|why| invalid(format!("web application `{}`: {why}", written.name)))?;
    let group = draft.state.find::<PortalGroup>(IndexKey::name(&spec.portal_group));
    let group = group.ok_or_else(|| not_found("portal group", &spec.portal_group))?.id();
    let segment = draft.state.find::<Segment>(IndexKey::name(&spec.segment));
    let segment = segment.ok_or_else(|| not_found("application", &spec.segment))?.id();
    let before = draft.state.find::<WebApplication>(IndexKey::name(&written.name));
    if let Some(before) = before.filter(|before| before.spec.token_life_s != spec.token_life_s) {
        portal_token::shorten(draft, before.id(), spec.token_life_s);
    }
    let row = |id| WebApplication { id: Some(id), spec, group, segment };
    put_row(draft, &written.name, row, Event::WebApplicationPut, WebApplication::id);
    Ok(())
}

/// Rejects deleting a group that has portals: they would not join a new group of the same name.
pub(crate) fn check_has_no_portal(state: &State, group: Id, name: &str) -> Result<(), Rejected> {
    let Some(portal) = state.portals_of(group).pop() else { return Ok(()) };
    let message = format!("portal group `{name}` still has the portal `{}`: revoke it first", portal.name);
    Err(Rejected::new(RejectedCode::InUse, message))
}

/// After all changes: every application has its group and a place in its segment, and no host name is used twice.
pub(crate) fn check_applications(state: &State) -> Result<(), Rejected> {
    let mut taken = BTreeMap::new();
    let mut take = |hostname: String, by: String| match taken.insert(hostname.clone(), by.clone()) {
        Some(other) => Err(Rejected::new(RejectedCode::Conflict, format!("{other} and {by} both use `{hostname}`"))),
        None => Ok(()),
    };
    let mut counts = BTreeMap::new();
    for group in state.rows::<PortalGroup>() {
        counts.insert(group.id(), (0, 0));
        if !has_region(state, &group.spec) {
            let message = format!("portal group `{}` is in a region that is being deleted", group.spec.name);
            return Err(Rejected::new(RejectedCode::InUse, message));
        }
        if !group.spec.hostname.is_empty() {
            take(group.spec.hostname, format!("portal group `{}`", group.spec.name))?;
        }
    }
    for application in state.rows::<WebApplication>() {
        let what = format!("web application `{}`", application.spec.name);
        let in_use = |kind| Rejected::new(RejectedCode::InUse, format!("{what}: its {kind} is being deleted"));
        let (count, bytes) = counts.get_mut(&application.group).ok_or_else(|| in_use("portal group"))?;
        *count += 1;
        if *count > WEB_APPLICATIONS_MAX {
            let message = format!("a portal group can have at most {WEB_APPLICATIONS_MAX} web applications");
            return Err(Rejected::new(RejectedCode::Limit, message));
        }
        *bytes += application.spec.open_paths.iter().map(prost::Message::encoded_len).sum::<usize>();
        if *bytes > OPEN_PATHS_BYTES_MAX {
            let message = format!("the open paths of a portal group can have at most {OPEN_PATHS_BYTES_MAX} bytes");
            return Err(Rejected::new(RejectedCode::Limit, message));
        }
        let segment = state.by_id::<Segment>(application.segment).ok_or_else(|| in_use("application"))?;
        // Brokers refuse a group without a region before they propose it, so that a stored one blocks no other change.
        let is_outside = |group: &PortalGroup| !group.spec.region.is_empty() && !segment.admits_portals(group);
        if let Some(group) = state.by_id(application.group).filter(is_outside) {
            let spec::PortalGroup { name, region, .. } = group.spec;
            return Err(invalid(format!(
                "{what}: portal group `{name}` is in `{region}`, outside the `regions` of application `{}`",
                segment.name
            )));
        }
        // A publisher that changes its ports must not keep administrators from applying anything.
        if segment.published_by.is_empty() {
            application.endpoint(state).map_err(|why| invalid(format!("{what}: {why}")))?;
        }
        take(application.spec.hostname, what)?;
    }
    Ok(())
}

pub(crate) fn publish_key(draft: &mut Draft, publish: &PublishSigningKey) -> Result<(), Rejected> {
    draft.need_broker()?;
    if publish.key.len() != POINT_BYTES || publish.key[0] != 4 {
        return Err(invalid("the signing key is not an uncompressed P-256 point"));
    }
    let portal = draft.state.by_id::<Portal>(publish.portal).filter(|portal| !portal.revoked);
    let portal = portal.ok_or_else(|| not_found("portal", publish.portal))?;
    if portal.signing_key != publish.key {
        draft.emit(Event::PortalPut(Portal { signing_key: publish.key.clone(), ..portal }));
    }
    Ok(())
}

/// An authority does not say which order it is checking, so only one portal of a group at a time has a challenge for a name.
pub(crate) fn share_challenge(draft: &mut Draft, share: &ShareChallenge) -> Result<(), Rejected> {
    draft.need_broker()?;
    let portal = draft.state.by_id::<Portal>(share.portal).filter(|portal| !portal.revoked);
    let portal = portal.ok_or_else(|| not_found("portal", share.portal))?;
    let mut challenge = None;
    if !share.hostname.is_empty() {
        check_sha256(&share.digest)?;
        Host::parse(&share.hostname).map_err(|error| invalid(error.to_string()))?;
        let mut others = draft.state.portals_of(portal.group).into_iter().filter(|other| other.id != portal.id);
        let is_in_the_way = |other: Challenge| other.hostname == share.hostname && other.until_ms > draft.now_ms();
        if others.any(|other| other.challenge.is_some_and(is_in_the_way)) {
            return Err(Rejected::new(RejectedCode::Conflict, "another portal is ordering this certificate"));
        }
        let until_ms = draft.now_ms() + share.life_ms.min(CHALLENGE_MS_MAX);
        challenge = Some(Challenge { hostname: share.hostname.clone(), digest: share.digest.clone(), until_ms });
    }
    draft.put_quiet(&Portal { challenge, ..portal });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, Apply, ApplyPut, Body, LogIn, LogInOn, LogOut, Revoke, Subject, UserFields};
    use crate::decide::BeginEpoch;
    use crate::limits::BROWSER_LOGINS_MAX;
    use crate::rows::{Browser, Directory, EnrolKind, Login};
    use crate::spec::{Key, Kind};
    use crate::testing::{CLUSTER_ID, NODE, Replica, apply, broker_fields, enrol, key};

    const BASE: &str = "kind: Region\nname: eu\nlatitude: 1\nlongitude: 1\n---\nkind: ConnectorGroup\nname: eu\nregion: eu\n---\n\
        kind: PortalGroup\nname: partners\nhostname: apps.example.com\n---\n\
        kind: Segment\nname: wiki\nhosts: [wiki.internal]\ntcp: [80]\nconnector_groups: [eu]\n---\n\
        kind: Segment\nname: lab\nhosts: ['*.lab.internal']\ntcp: [8000-8099]\nconnector_groups: [eu]\n";

    fn file(text: &str) -> Body {
        let objects = crate::document::parse("f", text, &|_, _| Err(String::new())).unwrap();
        apply(objects.into_iter().map(|(_, object)| ApplyPut::new(object, None)).collect())
    }

    fn application(fields: &str) -> Body {
        file(&format!("{{kind: WebApplication, name: a, portal_group: partners, {fields}}}"))
    }

    #[test]
    fn a_user_keeps_the_newest_logins_and_signs_out_of_one_browser_at_a_time() {
        let mut replica = Replica::new();
        let directory = "{kind: Directory, name: d, issuer: 'https://id.example', client_id: x, domains: [a.test], create_users: true}";
        replica.done(replica.owner(), file(&format!("{BASE}---\n{directory}")));
        let directory = replica.state.find::<Directory>(IndexKey::name("d")).unwrap().id();
        let group = replica.state.find::<PortalGroup>(IndexKey::name("partners")).unwrap().id();
        for number in 0..BROWSER_LOGINS_MAX + 2 {
            let login = LogIn {
                directory,
                subject: "ann".to_owned(),
                fields: Some(UserFields {
                    user_name: "ann@a.test".into(),
                    attributes: "{}".into(),
                    ..UserFields::default()
                }),
                login_ms: replica.state.time_ms(),
                name: number.to_string(),
                on: Some(LogInOn::Portal(Browser { group, key: vec![number as u8 % 2; 32], code_sha256: vec![1; 32] })),
                ..LogIn::default()
            };
            replica.done(Actor::BROKER, Body::LogIn(login));
        }
        let numbers = |replica: &Replica| {
            replica.state.rows::<Login>().map(|row| row.name.parse().unwrap()).collect::<Vec<usize>>()
        };
        assert_eq!(numbers(&replica), Vec::from_iter(2..BROWSER_LOGINS_MAX + 2));
        let login = replica.state.find::<Login>(IndexKey::name("2")).unwrap().id();
        replica.done(Actor::BROKER, Body::LogOutBrowser(LogOut { login, refused: false }));
        assert_eq!(numbers(&replica), Vec::from_iter((3..BROWSER_LOGINS_MAX + 2).step_by(2)));
    }

    #[test]
    fn a_broker_creates_join_tokens_only_for_its_built_in_portal() {
        let mut replica = Replica::new();
        let group = "{kind: PortalGroup, name: built-in, hostname: a.test}";
        replica.done(replica.owner(), file(&format!("{BASE}---\n{group}")));
        // An earlier release may have a group of this name, always with a start page.
        assert_eq!(replica.refused(Actor::BROKER, key(EnrolKind::Portal, "built-in", 1)), RejectedCode::Forbidden);
        let group = file("{kind: PortalGroup, name: built-in}");
        replica.done(replica.owner(), group);
        for (kind, target, uses) in [
            (EnrolKind::Portal, "partners", 1),
            (EnrolKind::Portal, "built-in", 2),
            (EnrolKind::Workload, "built-in", 1),
        ] {
            assert_eq!(replica.refused(Actor::BROKER, key(kind, target, uses)), RejectedCode::Forbidden);
        }
        replica.done(Actor::BROKER, key(EnrolKind::Portal, "built-in", 1));
    }

    #[test]
    fn a_restore_replaces_a_built_in_portal_unless_it_was_deleted() {
        for is_deleted in [false, true] {
            let mut replica = Replica::new();
            replica.done(replica.owner(), file("{kind: PortalGroup, name: built-in}"));
            replica.done(Actor::BROKER, key(EnrolKind::Portal, "built-in", 1));
            replica.done(replica.enrolment(), enrol(EnrolKind::Portal, 1));
            if is_deleted {
                let portal = Subject::Portal(replica.state.rows::<Portal>().next().unwrap().id());
                replica.done(replica.owner(), Body::Revoke(Revoke { subject: Some(portal) }));
                replica.done(replica.owner(), Body::delete(portal));
            }
            let begin = BeginEpoch {
                cluster_id: CLUSTER_ID,
                epoch: 2,
                broker: broker_fields(NODE + 1),
                owner_sha256: [10; 32],
                holds: false,
                beyond: Default::default(),
                sealing_key: Vec::new(),
            };
            replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
            assert_eq!(replica.state.admits_built_in_portal(), !is_deleted);
        }
    }

    #[test]
    fn an_application_leads_only_to_a_host_and_port_of_its_segment() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        replica.done(owner.clone(), file(BASE));
        let group = replica.state.find::<PortalGroup>(IndexKey::name("partners")).unwrap().id();
        for (fields, endpoint) in [
            ("segment: lab, host: X.lab.internal, port: 8001", "tcp/x.lab.internal:8001"),
            ("segment: wiki", "tcp/wiki.internal:80"),
        ] {
            replica.done(owner.clone(), application(&format!("hostname: A.example.com, {fields}")));
            let found = replica.state.web_application_at(group, "a.example.com").unwrap();
            assert_eq!(found.endpoint(&replica.state).unwrap().to_string(), endpoint);
        }
        for fields in [
            "hostname: a.example.com, segment: wiki, host: hr.internal",
            "hostname: a.example.com, segment: wiki, port: 22",
            "hostname: a.example.com, segment: lab, port: 8001",
            "hostname: a.example.com, segment: lab, host: x.lab.internal",
            "hostname: 'https://a.example.com', segment: wiki",
            "hostname: a.example.com, segment: wiki, trusted_origins: ['*']",
        ] {
            assert_eq!(replica.refused(owner.clone(), application(fields)), RejectedCode::Invalid, "{fields}");
        }
        let taken = application("hostname: apps.example.com, segment: wiki");
        assert_eq!(replica.refused(owner.clone(), taken), RejectedCode::Conflict);
        for (kind, name) in [(Kind::Segment, "wiki"), (Kind::PortalGroup, "partners")] {
            let deletes = vec![Key { kind, name: name.to_owned() }.into()];
            assert_eq!(
                replica.refused(owner.clone(), Body::Apply(Apply { deletes, ..Apply::default() })),
                RejectedCode::InUse
            );
        }
    }
}
