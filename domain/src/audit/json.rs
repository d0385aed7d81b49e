//! Events as JSON, for people and scripts. Hashes of secrets appear as `***`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::Id;
use crate::event::Event;
use crate::limits::Limit;
use crate::rows::{self, BrokerRole, PolicyMode, Transport};
use crate::state::Table;

const HIDDEN: &str = "***";

fn id(id: Option<Id>) -> Value {
    id.map_or(Value::Null, |id| Value::String(id.to_string()))
}

fn maker(maker: &Option<rows::Maker>) -> Option<&str> {
    maker.as_ref().map(|maker| maker.name.as_str())
}

fn ids(ids: &[Id]) -> Vec<String> {
    ids.iter().map(Id::to_string).collect()
}

/// Current value of each limit of the installation.
pub fn limits(cluster: &rows::Cluster) -> BTreeMap<String, u64> {
    Limit::ALL.into_iter().map(|limit| (limit.name().to_owned(), cluster.limit(limit))).collect()
}

/// The row that an event wrote, or the key of the row that it deleted.
pub fn row(event: &Event) -> Value {
    match event {
        Event::ClusterPut(r) => json!({
            "cluster_id": hex::encode(&r.cluster_id), "trust_domain": r.trust_domain, "version": r.version,
            "lease_ms": r.lease_ms, "hold_ms": r.hold_ms, "policy_revision": r.policy_revision, "knock_secret": HIDDEN,
            "rolled_back_ms": (r.rolled_back_ms != 0).then_some(r.rolled_back_ms),
            "held_before_epoch": r.held_before_epoch, "journal_keep_ms": r.journal_keep_ms(), "limits": limits(r),
            "autopilot_voters": r.autopilot.as_ref().map(|it| it.voters),
            "leader_region": r.autopilot.as_ref().map(|it| &it.leader_region),
        }),
        Event::BrokerPut(r) => json!({
            "node": r.node.to_string(), "name": r.name, "region": r.region, "host": r.host, "edge": r.edge,
            "web": r.web, "peer": r.peer, "roles": r.roles().map(BrokerRole::name).collect::<Vec<_>>(),
            "generation": r.generation, "removed": r.removed, "draining": r.draining, "drain_until_ms": r.drain_until_ms, "joined_ms": r.joined_ms,
        }),
        Event::RegionPut(r) => json!({
            "id": id(r.id), "name": r.name, "latitude": r.latitude, "longitude": r.longitude,
            "audit_boundary": r.audit_boundary,
        }),
        Event::ZonePut(r) => json!({ "id": id(r.id), "name": r.name, "pass": r.pass, "search": r.search }),
        Event::ConnectorGroupPut(r) => json!({ "id": id(r.id), "name": r.name, "region": r.region }),
        Event::SegmentGroupPut(r) => json!({ "id": id(r.id), "name": r.name }),
        Event::SegmentPut(r) => json!({
            "id": id(r.id), "name": r.name, "hosts": r.hosts, "networks": r.networks, "internet": r.internet,
            "ports": r.ports.iter().map(|range| json!({
                "transport": if range.transport() == Transport::Udp { "udp" } else { "tcp" },
                "first": range.first, "last": range.last,
            })).collect::<Vec<_>>(),
            "inclusive": r.inclusive, "connector_groups": ids(&r.connector_groups), "groups": ids(&r.groups),
            "idle_ms": r.idle_ms, "absolute_ms": r.absolute_ms, "health_checks": r.health_checks(),
            "confined_to": r.confined_to, "disabled_by_lead": r.disabled_by_lead,
            "check": r.check, "balance": r.balance, "weights": r.weights, "offline_ms": r.offline_ms,
            "disabled": r.disabled, "hold_ms": r.hold_ms(), "regions": r.regions, "preferred_regions": r.preferred_regions,
            "owners": r.owners.iter().map(|owner| &owner.name).collect::<Vec<_>>(), "published_by": r.published_by,
        }),
        Event::PolicyPut(r) => json!({
            "id": id(r.id), "name": r.name, "cedar": r.source, "scope": id(r.scope),
            "references": r.references.iter().map(|reference| json!({
                "kind": reference.kind, "id": id(reference.id), "name": reference.name,
                "namesakes": ids(&reference.namesakes),
            })).collect::<Vec<_>>(),
            "mode": if r.mode() == PolicyMode::Simulate { "simulate" } else { "enforce" }, "tests": r.tests,
            "expires_ms": crate::end_date::given(r.expires_ms), "expired": r.expired.then_some(true),
        }),
        Event::ReceiverPut(r) => {
            let mut fields = serde_json::to_value(r.spec()).unwrap_or_default();
            fields["id"] = id(r.id);
            fields
        }
        Event::Deleted(r) => json!({ "table": table(r.table), "id": id(r.id), "name": r.name }),
        Event::TokenPut(r) => json!({
            "id": id(r.id), "name": r.name, "role": r.role().name(),
            "generation": r.generation, "revoked": r.revoked, "expires_ms": r.expires_ms, "secret_sha256": HIDDEN,
            "sources": r.sources, "used_sources": r.used_sources,
            "made_by": maker(&r.maker),
        }),
        Event::DirectoryPut(r) => json!({
            "id": id(r.id), "name": r.name, "generation": r.generation, "token_sha256": HIDDEN, "login": r.login,
            "token_made_by": maker(&r.token_maker), "sync": r.sync,
        }),
        Event::UserPut(r) => json!({
            "id": id(r.id), "number": r.number, "directory": id(r.directory), "user_name": r.user_name,
            "external_id": r.external_id, "display_name": r.display_name, "active": r.active, "groups": r.groups,
            "generation": r.generation, "version": r.version, "created_ms": r.created_ms, "modified_ms": r.modified_ms,
            "vouched_epoch": r.vouched_epoch, "disabled": r.disabled, "sign_outs": r.sign_outs,
            "expires_ms": crate::end_date::given(r.expires_ms), "expired": r.expired.then_some(true),
            "membership_ends": Vec::from_iter(r.membership_ends.iter().map(|end| json!({
                "group": end.group, "expires_ms": end.expires_ms,
            }))),
        }),
        Event::GroupPut(r) => json!({
            "id": id(r.id), "number": r.number, "directory": id(r.directory), "display_name": r.display_name,
            "external_id": r.external_id, "version": r.version, "created_ms": r.created_ms, "modified_ms": r.modified_ms,
            "role": r.role().name(), "pushed": r.is_pushed(), "prune": r.directory.is_none() && !r.is_kept, "disabled": r.disabled,
            // Invited groups can be very large, and each membership has a change of its own.
            "users": r.users.iter().filter(|_| !r.is_local).map(|user| &user.name).collect::<Vec<_>>(),
            "expires": BTreeMap::from_iter(
                r.users.iter().filter(|it| it.expires_ms != 0).map(|it| (&it.name, crate::end_date::text(it.expires_ms)))
            ),
        }),
        Event::MembersChanged(r) => json!({ "group": id(r.group), "added": r.added, "removed": r.removed }),
        Event::EnrolKeyPut(r) => json!({
            "id": id(r.id), "kind": r.kind().as_str(),
            "name": r.name, "target": id(r.target), "uses": r.uses, "uses_max": r.uses_max,
            "expires_ms": r.expires_ms, "revoked": r.revoked, "secret_sha256": HIDDEN,
            "made_by": maker(&r.maker),
        }),
        Event::Enrolled(r) => json!({
            "key": id(r.key), "key_sha256": hex::encode(&r.key_sha256), "made": id(r.made),
            "node": r.node.to_string(), "at_ms": r.at_ms,
        }),
        Event::DevicePut(r) => device(r),
        Event::PhoneAccessPut(r) => json!({
            "id": r.group.to_string(), "disabled": !r.enabled, "endpoint": r.endpoint, "groups": ids(&r.groups),
            "all_applications": r.all_applications, "applications": ids(&r.applications),
            "application_groups": ids(&r.application_groups), "public_key": hex::encode(&r.public_key),
        }),
        Event::WorkloadPut(r) => json!({
            "id": id(r.id), "name": r.name, "instances": r.instances, "generation": r.generation,
            "revoked": r.revoked, "vouched_epoch": r.vouched_epoch,
        }),
        Event::ConnectorPut(r) => json!({
            "id": id(r.id), "name": r.name, "group": id(r.group), "key_sha256": hex::encode(&r.key_sha256),
            "generation": r.generation, "revoked": r.revoked, "enrolled_ms": r.enrolled_ms,
            "vouched_epoch": r.vouched_epoch,
        }),
        Event::CertificatePut(r) => json!({
            "serial": r.serial, "subject": r.subject, "key_sha256": hex::encode(&r.key_sha256),
            "not_after_ms": r.not_after_ms, "revoked": r.revoked, "generation": r.generation,
        }),
        Event::AvailabilityPut(r) => availability(r),
        Event::ClientPut(r) => {
            json!({ "id": id(r.id), "node": r.node.to_string(), "boot": format!("{:016x}", r.boot) })
        }
        Event::JournalCompacted(r) => json!({ "upto_seq": r.upto_seq }),
        Event::EpochBegan(r) => json!({ "after": id(r.after), "holds": r.holds }),
        Event::TimeSet(r) => json!({ "from_ms": r.from_ms, "to_ms": r.to_ms }),
        Event::SecretKeyPut(r) => json!({
            "scope": r.scope().name(), "number": r.number, "made_ms": r.made_ms,
            "brokers": r.shares.iter().map(|share| share.node.to_string()).collect::<Vec<_>>(),
        }),
        Event::SecretKeyGone(r) => json!({ "scope": r.scope().name(), "number": r.number }),
        Event::SecretPut(r) => json!({
            "table": table(r.table), "object": id(Some(r.object)), "field": r.field, "value": { "sealed": true },
        }),
        Event::SitePut(r) => json!({ "id": id(r.id), "name": r.name, "resolvers": r.resolvers }),
        Event::PlacementPut(r) => json!({
            "id": id(r.id), "name": r.name, "workload": r.workload.to_string(), "site": r.site.to_string(),
            "addresses": r.addresses,
        }),
        Event::GatewayPut(r) => json!({
            "id": id(r.id), "name": r.name, "site": r.site.to_string(), "key_sha256": hex::encode(&r.key_sha256),
            "generation": r.generation, "revoked": r.revoked, "enrolled_ms": r.enrolled_ms,
            "vouched_epoch": r.vouched_epoch,
        }),
        Event::AgentPut(r) => json!({
            "id": id(r.id), "name": r.name, "site": r.site.to_string(), "key_sha256": hex::encode(&r.key_sha256),
            "generation": r.generation, "revoked": r.revoked, "enrolled_ms": r.enrolled_ms,
            "vouched_epoch": r.vouched_epoch,
        }),
        Event::SoftwarePut(r) => with_id(json!(r.spec), id(r.id)),
        Event::DelegationPut(r) => json!({
            "id": id(r.id), "name": r.name, "segment_group": id(Some(r.segment_group)),
            "leads": r.leads.iter().map(|lead| json!({
                "kind": lead.kind, "id": id(lead.id), "name": lead.name,
            })).collect::<Vec<_>>(),
            "hosts": r.hosts, "networks": r.networks, "connector_groups": ids(&r.connector_groups),
        }),
        Event::ChannelPut(r) => with_id(json!(r.spec), id(r.id)),
        Event::JoinRulePut(r) => {
            let mut fields = with_id(json!(r.spec), id(r.id));
            fields["made_by"] = maker(&r.maker).into();
            fields
        }
        Event::EphemeralPut(r) => json!({
            "id": id(r.id), "name": r.name, "rule": r.rule.to_string(), "subject": r.subject.map(|it| it.to_string()),
            "key_sha256": hex::encode(&r.key_sha256), "joined_ms": r.joined_ms, "expires_ms": r.expires_ms,
            "claims": r.proof.claims.iter().map(|(name, claim)| (name, claim.values.join(","))).collect::<BTreeMap<_, _>>(),
        }),
        Event::OrganisationPut(r) => json!({
            "id": id(r.id), "name": r.spec.name, "display_name": r.spec.display_name, "help": r.spec.help,
            "logo": crate::logo::summary(&r.spec.logo),
        }),
        Event::PortalGroupPut(r) => with_id(json!(r.spec), id(r.id)),
        Event::WebApplicationPut(r) => with_id(json!(r.spec), id(r.id)),
        Event::PortalPut(r) => json!({
            "id": id(r.id), "name": r.name, "group": r.group.to_string(), "key_sha256": hex::encode(&r.key_sha256),
            "generation": r.generation, "revoked": r.revoked, "enrolled_ms": r.enrolled_ms,
            "vouched_epoch": r.vouched_epoch, "signing_key": hex::encode(&r.signing_key),
        }),
        Event::AccountPut(r) => json!({
            "id": id(r.id), "owner": r.is_owner, "invited_until_ms": r.invitation.as_ref().map(|it| it.expires_ms),
            "passkey": !r.passkeys.is_empty(), "attempts": r.attempts, "locked_until_ms": r.locked_until_ms,
            "password": r.has_password, "passkeys": r.passkeys.iter().map(rows::Passkey::label).collect::<Vec<_>>(),
        }),
        Event::UpdatePlanPut(r) => {
            let list = |machines: &[rows::UpdateMachine]| Vec::from_iter(machines.iter().map(ToString::to_string));
            let updating = Vec::from_iter(r.attempts.iter().map(|it| it.machine));
            let withdrawn = Vec::from_iter(r.attempts.iter().filter(|it| it.withdrawn_ms != 0).map(|it| it.machine));
            let postponed = Vec::from_iter(r.retries.iter().map(|it| it.machine));
            json!({
                "name": r.name, "target": r.target, "window": r.window, "source": r.source, "paused": r.paused,
                "canaries": list(&r.canaries.named), "canary_count": r.canaries.count, "soak_ms": r.soak_ms,
                "soak": r.soak.as_ref().map(|it| it.phase().name()), "skipped": list(&r.skipped),
                "updating": list(&updating), "withdrawn": list(&withdrawn), "postponed": list(&postponed),
                "needs_backup": r.needs_backup, "backup_requested": r.backup_requested_ms != 0,
                "failure": r.failure.as_ref().map(ToString::to_string), "updated": r.updated.join(", "),
            })
        }
        Event::CaPut(r) => {
            let signed_by = |it: &rows::CaAuthority| it.imported.as_ref().map(|imported| imported.signed_by.clone());
            let next = r.next.as_ref();
            json!({
                "fingerprint": r.current.fingerprint, "phase": r.phase().name(), "expires_ms": r.current.expires_ms(),
                "signed_by": signed_by(&r.current), "next": next.map(|it| &it.fingerprint),
                "next_expires_ms": next.map(rows::CaAuthority::expires_ms), "next_signed_by": next.and_then(signed_by),
                "emergency": r.compromised_below != 0 && r.compromised_below == r.current.serial,
            })
        }
        Event::WebCertificatePut(r) => json!({
            "id": id(r.id), "name": r.name, "authority": r.authority, "broker": r.broker.to_string(), "error": r.error,
        }),
        Event::PortalTokenPut(r) => json!({
            "id": id(r.id), "name": r.name, "application": r.application.to_string(), "principal": r.principal().to_string(),
            "created_ms": r.created_ms, "expires_ms": r.expires_ms, "secret_sha256": HIDDEN, "made_by": maker(&r.maker),
        }),
        Event::EnforcementPut(r) => {
            json!({ "id": id(r.id), "mode": r.mode(), "until_ms": r.until_ms, "before": r.before() })
        }
        Event::PosturePut(r) => json!({ "id": id(r.id), "name": r.profile.name, "profile": r.profile }),
        Event::DeviceFactsPut(r) => json!({
            "device": id(Some(r.device)), "source": r.source, "at_ms": r.at_ms, "facts": r.facts,
        }),
        Event::AddressPut(r) => json!({
            "id": id(r.id), "name": r.name, "number": r.number, "principal": id(r.principal), "used_ms": r.used_ms,
        }),
        Event::AccessRequestPut(r) => json!({
            "id": id(r.id), "user": id(r.user), "segment": id(r.segment), "target": r.target, "reason": r.reason,
            "asked_ms": r.asked_ms, "life_ms": r.life_ms, "answer": r.answer().name(), "answered_ms": r.answered_ms,
            "until_ms": r.until_ms, "answered_by": r.answered_by, "comment": r.comment,
        }),
        Event::LoginPut(r) => json!({
            "id": id(r.id), "user": id(r.user), "device": id(r.device), "login_ms": r.login_ms,
            "expires_ms": r.expires_ms, "method": r.method, "omitted": r.omitted, "methods": r.methods, "levels": r.levels,
            "portal_group": id(r.browser.as_ref().map(|browser| browser.group)),
            "claims": r.claims.iter().map(|(name, claim)| (name, &claim.values)).collect::<BTreeMap<_, _>>(),
        }),
    }
}

fn device(r: &rows::Device) -> Value {
    let mut fields = json!({
        "id": id(r.id), "user": id(r.user), "name": r.name, "key_sha256": hex::encode(&r.key_sha256),
        "generation": r.generation, "revoked": r.revoked, "enrolled_ms": r.enrolled_ms,
        "vouched_epoch": r.vouched_epoch, "disabled": r.disabled,
    });
    if let Some(phone) = &r.phone {
        fields["phone"] = true.into();
        fields["portal_group"] = id(Some(phone.group));
        fields["made_by"] = maker(&phone.maker).into();
    }
    fields
}

fn availability(r: &rows::Availability) -> Value {
    json!({
        "connector": id(r.connector), "broker": r.broker.to_string(), "stream": r.stream, "up": r.up, "down": r.down,
        "since_ms": r.since_ms,
    })
}

fn with_id(mut fields: Value, id: impl Into<Value>) -> Value {
    fields["id"] = id.into();
    fields
}

fn table(number: u32) -> &'static str {
    match u8::try_from(number).ok().and_then(Table::from_number) {
        Some(Table::Region) => "region",
        Some(Table::Zone) => "zone",
        Some(Table::ConnectorGroup) => "connector_group",
        Some(Table::SegmentGroup) => "segment_group",
        Some(Table::Segment) => "segment",
        Some(Table::Policy) => "policy",
        Some(Table::Receiver) => "receiver",
        Some(Table::Channel) => "channel",
        Some(Table::Delegation) => "delegation",
        Some(Table::User) => "user",
        Some(Table::Group) => "group",
        Some(Table::Directory) => "directory",
        Some(Table::Login) => "login",
        Some(Table::Account) => "account",
        Some(Table::WebCertificate) => "web_certificate",
        Some(Table::Site) => "site",
        Some(Table::Placement) => "placement",
        Some(Table::Software) => "software",
        Some(Table::Organisation) => "organisation",
        Some(Table::PortalGroup) => "portal_group",
        Some(Table::WebApplication) => "web_application",
        Some(Table::PhoneAccess) => "phone_access",
        Some(Table::Posture) => "posture",
        Some(Table::Connector) => "connector",
        Some(Table::Gateway) => "gateway",
        Some(Table::Agent) => "agent",
        Some(Table::Portal) => "portal",
        Some(Table::PortalToken) => "portal_token",
        Some(Table::JoinRule) => "join_rule",
        Some(Table::Ephemeral) => "ephemeral",
        Some(Table::Workload) => "workload",
        _ => "other",
    }
}
