//! Enrolment: secrets with a limited number of uses, the identities they enrol, and their certificates.

use super::{retire, site};
use crate::command::{ActorKind, CertificateIssued, CreateEnrolKey, Enrol, Rejected, RejectedCode, Subject};
use crate::credential::CredentialKind;
use crate::decide::people::{login, maker};
use crate::decide::register;
use crate::decide::{Draft, check_device_name, check_name, check_secret, check_sha256, forbidden, invalid, not_found};
use crate::enrolled::Home;
use crate::event::Event;
use crate::id::Id;
use crate::limits::{CODE_DAYS_MAX, CODE_USES_MAX, Limit};
use crate::permission::Permission;
use crate::rows::{
    AdminRole, Agent, AuthorityStanding, Broker, BrokerRole, Certificate, Connector, Device, EnrolKey, EnrolKind,
    Enrolment, Gateway, HolderKind, Portal, PortalGroup, User, Workload,
};
use crate::state::{IndexKey, Table};

pub(crate) fn create_key(draft: &mut Draft, create: &CreateEnrolKey) -> Result<(), Rejected> {
    if !is_for_built_in_portal(draft, create) {
        draft.need(Permission::Enrol)?;
    }
    check_name(&create.name)?;
    let cluster = draft.state.cluster().unwrap_or_default();
    let (uses_max, life_ms_max) = (cluster.limit(Limit::KeyUses), cluster.limit(Limit::KeyLifeMs));
    if !(1..=uses_max).contains(&create.uses_max.into()) {
        return Err(invalid(format!("uses must be between 1 and {uses_max}")));
    }
    if !(1..=life_ms_max).contains(&create.life_ms) {
        return Err(invalid(format!(
            "the lifetime of a join token or one-time code must be between 1 and {life_ms_max} ms"
        )));
    }
    check_secret(draft.state, &create.secret_sha256, None)?;
    let kind = EnrolKind::try_from(create.kind).unwrap_or(EnrolKind::Unspecified);
    if create.ephemeral && kind != EnrolKind::Connector {
        return Err(invalid(
            "only connector join tokens can be ephemeral; for workloads and portals, write a `JoinRule`",
        ));
    }
    let mut roles = Vec::new();
    let target = match kind {
        EnrolKind::Unspecified => return Err(invalid("unknown enrolment kind")),
        EnrolKind::Broker => {
            draft.need(Permission::Own)?;
            let named = BrokerRole::parse_list(&create.target);
            let named = named.ok_or_else(|| invalid("broker roles must be `voter`, `issuer`, `web` or `edge`"))?;
            roles = named.into_iter().map(|role| role as i32).collect();
            None
        }
        EnrolKind::Connector | EnrolKind::Gateway | EnrolKind::Agent | EnrolKind::Portal => {
            let find = |home: Home| {
                home.find(draft.state, &create.target).ok_or_else(|| not_found(home.as_str(), &create.target))
            };
            kind.home().map(find).transpose()?
        }
        EnrolKind::Device => {
            let user = find_user(draft, &create.target)?;
            check_code(draft, create, &user)?;
            Some(user.id())
        }
        EnrolKind::Workload => {
            check_name(&create.target)?;
            match draft.state.find::<Workload>(IndexKey::name(&create.target)) {
                // Policies refer to the revoked workload: a `forbid` for this name would not apply to a new one.
                Some(workload) if workload.revoked => {
                    let name = workload.name;
                    let message = format!(
                        "the workload `{name}` was revoked: use another name, or run `selvedge workload delete {name}` first"
                    );
                    return Err(Rejected::new(RejectedCode::Conflict, message));
                }
                Some(workload) => Some(workload.id()),
                None => {
                    let id = site::create_workload(draft, &create.target);
                    register::arrive(draft, HolderKind::Workload, id, None);
                    Some(id)
                }
            }
        }
    };
    let id = draft.next_id();
    draft.emit(Event::EnrolKeyPut(EnrolKey {
        id: Some(id),
        kind: kind as i32,
        secret_sha256: create.secret_sha256.clone(),
        target,
        uses_max: create.uses_max,
        uses: 0,
        expires_ms: draft.now_ms() + create.life_ms,
        revoked: false,
        name: create.name.clone(),
        roles,
        target_generation: generation_of(draft, kind, target),
        maker: maker::actor(draft),
        ephemeral: create.ephemeral,
    }));
    draft.ids.push(id);
    Ok(())
}

/// An issuer enrols the portal on its own server, once an administrator has created the group for it.
fn is_for_built_in_portal(draft: &Draft, create: &CreateEnrolKey) -> bool {
    create.kind() == EnrolKind::Portal
        && create.target == PortalGroup::BUILT_IN
        && create.uses_max == 1
        && draft.need_broker().is_ok()
        && draft.need_broker_role(BrokerRole::Issuer).is_ok()
        && draft.state.admits_built_in_portal()
}

/// A one-time code acts as its user: an enroller makes only small ones, and nobody one for a user who outranks them.
fn check_code(draft: &Draft, create: &CreateEnrolKey, user: &User) -> Result<(), Rejected> {
    for role in draft.state.roles_of(user) {
        draft.need_role(role, || format!("creating a one-time code for the administrator `{}`", user.user_name))?;
    }
    if create.uses_max > CODE_USES_MAX || create.life_ms > CODE_DAYS_MAX * 86_400_000 {
        draft.need_role(AdminRole::Admin, || {
            format!("creating a one-time code for more than {CODE_USES_MAX} uses or {CODE_DAYS_MAX} days")
        })?;
    }
    Ok(())
}

pub(crate) fn revoke_key(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need(Permission::Enrol)?;
    let mut key = draft.state.by_id::<EnrolKey>(id).ok_or_else(|| not_found("join token or one-time code", id))?;
    if key.kind() == EnrolKind::Broker {
        draft.need_role(AdminRole::Owner, || "revoking a broker's join token".to_owned())?;
    }
    key.revoked = true;
    draft.emit(Event::EnrolKeyPut(key));
    Ok(())
}

pub(crate) fn enrol(draft: &mut Draft, enrol: &Enrol) -> Result<(), Rejected> {
    if draft.actor.kind != ActorKind::Enrolment {
        return Err(forbidden());
    }
    let mut key = draft
        .state
        .find::<EnrolKey>(IndexKey::secret(&enrol.secret_sha256))
        .ok_or_else(|| Rejected::new(RejectedCode::KeyUnknown, "unknown join token or one-time code"))?;
    if draft.actor.id != Some(key.id()) {
        return Err(forbidden());
    }
    check_sha256(&enrol.key_sha256)?;
    if key.kind != enrol.kind {
        return Err(Rejected::new(RejectedCode::KeyMismatch, "the join token or code is for a different role"));
    }
    if key.revoked || key.expires_ms <= draft.now_ms() {
        return Err(Rejected::new(
            RejectedCode::KeyVoid,
            "the join token or code has expired or was revoked: ask for a new one",
        ));
    }
    if key.target_generation != generation_of(draft, key.kind(), key.target) {
        let message =
            "the join token or code is no longer valid: its user or workload has since been disabled or revoked";
        return Err(Rejected::new(RejectedCode::KeyVoid, message));
    }
    maker::check_code(draft.state, &key)?;
    if let Some(before) = draft.state.row::<Enrolment>(&Enrolment::key_of(key.id(), &enrol.key_sha256)) {
        // A repeated request gets another certificate, but only for what was enrolled before.
        if before.node != enrol.node {
            return Err(Rejected::new(
                RejectedCode::Conflict,
                "this public key is already enrolled for another broker",
            ));
        }
        draft.ids.extend(before.made);
        return Ok(());
    }
    // A broker can do as much as an owner's token.
    let rank = if key.kind() == EnrolKind::Broker { CredentialKind::AdminToken } else { CredentialKind::JoinToken };
    let is_exempt = key.kind() == EnrolKind::Device || (draft.state.replays_tail && key.kind() != EnrolKind::Broker);
    if !is_exempt && draft.state.departed_maker(rank, key.maker.clone()).is_some() {
        return Err(Rejected::new(
            RejectedCode::KeyVoid,
            "the join token is suspended, because its creator has left: an administrator can adopt it with `selvedge key adopt`",
        ));
    }
    if key.uses >= key.uses_max {
        return Err(Rejected::new(
            RejectedCode::KeyExhausted,
            format!("the join token or code has no uses left: it was used {} times", key.uses),
        ));
    }
    let name = if enrol.name.is_empty() { "unnamed" } else { &enrol.name };
    if key.kind() == EnrolKind::Device { check_device_name(name) } else { check_name(name) }?;
    key.uses += 1;
    draft.emit(Event::EnrolKeyPut(key.clone()));
    let made = make(draft, &key, name, enrol)?;
    if let Some(agent) = made.and_then(|id| draft.state.by_id::<Agent>(id)) {
        retire::inherit_enforcement(draft, &agent);
    }
    let at_ms = draft.now_ms();
    draft.emit(Event::Enrolled(Enrolment {
        key: key.id,
        key_sha256: enrol.key_sha256.clone(),
        made,
        node: enrol.node,
        at_ms,
    }));
    draft.ids.extend(made);
    Ok(())
}

/// Generation of the user or workload that an enrolment secret is for; 0 for other kinds.
fn generation_of(draft: &Draft, kind: EnrolKind, target: Option<Id>) -> u64 {
    let target = target.unwrap_or_default();
    let generation = match kind {
        EnrolKind::Device => draft.state.by_id::<User>(target).map(|user| user.generation),
        EnrolKind::Workload => draft.state.by_id::<Workload>(target).map(|workload| workload.generation),
        EnrolKind::Connector
        | EnrolKind::Gateway
        | EnrolKind::Agent
        | EnrolKind::Portal
        | EnrolKind::Broker
        | EnrolKind::Unspecified => None,
    };
    generation.unwrap_or_default()
}

fn make(draft: &mut Draft, key: &EnrolKey, name: &str, enrol: &Enrol) -> Result<Option<Id>, Rejected> {
    let id = draft.next_id();
    let target = key.target.unwrap_or_default();
    let enrolled_ms = draft.now_ms();
    if let Some(home) = key.kind().home() {
        home.name(draft.state, target).ok_or_else(|| not_found(home.as_str(), target))?;
    }
    macro_rules! machine {
        ($put:ident($row:ident { $($field:ident: $value:expr),* })) => {{
            let (name, key_sha256) = (name.to_owned(), enrol.key_sha256.clone());
            let row =
                $row { id: Some(id), name, $($field: $value,)* key_sha256, generation: 1, enrolled_ms, ..$row::default() };
            draft.emit(Event::$put(row));
            Ok(Some(id))
        }};
    }
    match key.kind() {
        EnrolKind::Connector => machine!(ConnectorPut(Connector { group: Some(target), ephemeral: key.ephemeral })),
        EnrolKind::Gateway => machine!(GatewayPut(Gateway { site: target })),
        EnrolKind::Agent => machine!(AgentPut(Agent { site: target })),
        EnrolKind::Portal => machine!(PortalPut(Portal { group: target })),
        EnrolKind::Device => {
            let user = draft.state.by_id::<User>(target).filter(User::is_enabled);
            let user = user.ok_or_else(|| Rejected::new(RejectedCode::KeyVoid, "the user is not active"))?;
            not_held(draft, user.id(), user.vouched_epoch)?;
            draft.emit(Event::DevicePut(Device {
                id: Some(id),
                user: Some(target),
                disabled_by: 0,
                name: name.to_owned(),
                key_sha256: enrol.key_sha256.clone(),
                generation: 1,
                revoked: false,
                enrolled_ms,
                vouched_epoch: 0,
                disabled: false,
                phone: None,
                unapproved: false,
            }));
            login::by_code(draft, id, &user)?;
            Ok(Some(id))
        }
        EnrolKind::Workload => {
            let mut workload = draft.state.by_id::<Workload>(target).ok_or_else(|| not_found("workload", target))?;
            if workload.revoked {
                return Err(Rejected::new(RejectedCode::KeyVoid, "the workload was revoked"));
            }
            not_held(draft, target, workload.vouched_epoch)?;
            workload.instances += 1;
            draft.emit(Event::WorkloadPut(workload));
            Ok(Some(target))
        }
        EnrolKind::Broker => {
            if enrol.node == 0 || draft.state.row::<Broker>(&enrol.node.to_be_bytes()).is_some() {
                return Err(Rejected::new(RejectedCode::Conflict, "this node ID was already used"));
            }
            draft.emit(Event::BrokerPut(Broker {
                node: enrol.node,
                name: name.to_owned(),
                generation: 1,
                joined_ms: enrolled_ms,
                roles: key.roles.clone(),
                ..Broker::default()
            }));
            Ok(None)
        }
        EnrolKind::Unspecified => Err(invalid("unknown enrolment kind")),
    }
}

pub(crate) fn certificate_issued(draft: &mut Draft, issued: &CertificateIssued) -> Result<(), Rejected> {
    let first = draft.actor.kind == ActorKind::Bootstrap && draft.state.count(Table::Broker) <= 1;
    if !first {
        draft.need_broker()?;
    }
    if draft.state.row::<Certificate>(issued.serial.as_bytes()).is_some() {
        return Err(Rejected::new(RejectedCode::Conflict, "the serial number was already used"));
    }
    check_sha256(&issued.key_sha256)?;
    let found = match issued.of.ok_or_else(|| invalid("the subject is missing"))? {
        Subject::Device(id) if draft.state.by_id::<Device>(id).is_some_and(|device| device.disabled) => None,
        Subject::Device(id) if draft.state.is_phone(id) => return Err(invalid("a phone cannot have a certificate")),
        Subject::Broker(node) => {
            let broker = draft.state.row::<Broker>(&node.to_be_bytes());
            let generation = broker.filter(|broker| !broker.removed).map(|broker| broker.generation);
            // Brokers are never held.
            generation.or(first.then_some(1)).map(|generation| (generation, u32::MAX, Id::default()))
        }
        subject => {
            let enrolled = draft.state.enrolled(subject).filter(|enrolled| !enrolled.revoked);
            enrolled.map(|enrolled| (enrolled.generation, enrolled.vouched_epoch, enrolled.id))
        }
    };
    let (generation, vouched_epoch, id) =
        found.ok_or_else(|| Rejected::new(RejectedCode::Forbidden, "the subject does not exist or was revoked"))?;
    not_held(draft, id, vouched_epoch)?;
    if draft.state.stored(Table::Readmission, &issued.key_sha256).is_some() {
        draft.delete_quiet(Table::Readmission, issued.key_sha256.clone());
    }
    mark_renewed(draft, issued)?;
    put_certificate(draft, issued.clone(), generation);
    Ok(())
}

/// Marks the certificate that a renewal replaces. A revocation or an emergency rotation may have overtaken the request.
fn mark_renewed(draft: &mut Draft, issued: &CertificateIssued) -> Result<(), Rejected> {
    let is_renewal = !issued.replaces.is_empty();
    let old = draft.state.row::<Certificate>(issued.replaces.as_bytes());
    let is_overtaken = match (old.filter(|old| is_renewal && old.subject == issued.subject), issued.of) {
        (Some(old), _) if !old.revoked => {
            draft.put_quiet(&Certificate { renewed: true, ..old });
            false
        }
        // A broker's old certificate may have been signed without a quorum, and then has no row.
        (_, Some(Subject::Broker(_))) => {
            draft.state.authority_standing(issued.authority) == AuthorityStanding::Compromised
        }
        _ => is_renewal,
    };
    let message = "the certificate or its authority was withdrawn during the renewal: try again";
    if is_overtaken { Err(Rejected::new(RejectedCode::Conflict, message)) } else { Ok(()) }
}

pub(crate) fn put_certificate(draft: &mut Draft, issued: CertificateIssued, generation: u64) {
    let CertificateIssued { serial, subject, key_sha256, not_after_ms, authority, knows, .. } = issued;
    let issued_ms = draft.now_ms();
    draft.emit(Event::CertificatePut(Certificate {
        serial,
        subject,
        key_sha256,
        not_after_ms,
        revoked: false,
        generation,
        authority,
        knows,
        issued_ms,
        renewed: false,
    }));
}

pub(crate) fn not_held(draft: &Draft, id: Id, vouched_epoch: u32) -> Result<(), Rejected> {
    if draft.state.is_held(id, vouched_epoch) {
        let message = "quarantined after a restore: an administrator must release this identity, or its directory must \
             provision it again";
        return Err(Rejected::new(RejectedCode::Forbidden, message));
    }
    Ok(())
}

/// Finds a user by `userName` or `directory/userName`.
pub(crate) fn find_user(draft: &Draft, name: &str) -> Result<User, Rejected> {
    draft.state.user_named(name).map_err(|error| match error {
        crate::state::Unnamed::Unknown => not_found("user", name),
        crate::state::Unnamed::Ambiguous => {
            invalid(format!("several directories have a user `{name}`: write `directory/{name}`"))
        }
    })
}
