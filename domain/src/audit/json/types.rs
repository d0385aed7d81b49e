//! The name and the fields of every type of event. After a change, regenerate `docs/reference/events.md` and the golden
//! rows: `SELVEDGE_UPDATE=1 make test ARGS=event_types`.

use std::collections::BTreeMap;

use super::{SetId, events, fields, limits, table};
use crate::rows::{self, BrokerRole, PolicyMode, Transport};
use crate::{Event, Id, end_date, event, spec};

const HIDDEN: &str = "***";

events! {
    /// A user was created or changed. Joining or leaving a group is a `members.changed` instead.
    "user.put" UserPut(r: rows::User) {
        id: SetId,
        number: u32 => "Stands for the user in `members.changed`.",
        directory: SetId => "The user's directory.",
        user_name: String => "SCIM `userName`.",
        external_id: String => "SCIM `externalId`.",
        display_name: String => "SCIM `displayName`.",
        active: bool => "SCIM `active`.",
        groups: Vec<u32> => "The `number` of each of the user's groups at that time, including deleted ones.",
        generation: u64, version: u64 => "Change counter, used as the SCIM ETag.",
        created_ms: u64, modified_ms: u64, vouched_epoch: u32,
        disabled: bool => "Disabled by an administrator, whatever `active` says.",
        sign_outs: u64 => "How often `generation` was raised only to sign the user out.",
        suspended: Option<bool> = r.suspended.then_some(true) => "True while `active` is false only because of a shut-out, otherwise null.",
        expires_ms: Option<u64> = end_date::given(r.expires_ms) => "End date.",
        expired: Option<bool> = r.expired.then_some(true) => "True once the end date has passed, otherwise null.",
        membership_ends: Vec<EventMembershipEnd> = list::<_, EventMembershipEnd>(&r.membership_ends) => "End dates of memberships, including past ones.",
    }
    /// A group was created or changed. Its members are in `members.changed`.
    "group.put" GroupPut(r: rows::Group) {
        id: SetId,
        number: u32 => "Stands for the group in `user.put`.",
        directory: Option<Id> => "The group's directory.",
        display_name: String => "SCIM `displayName`.",
        external_id: String => "SCIM `externalId`.",
        version: u64 => "Change counter, used as the SCIM ETag.",
        created_ms: u64, modified_ms: u64,
        role: String = r.role().name() => "The administrator role of its members, or `none`.",
        pushed: bool = r.is_pushed() => "It comes from a directory.",
        prune: bool = r.directory.is_none() && !r.is_kept => "`apply --prune` may delete it.",
        disabled: bool => "It counts only where a policy takes access away.",
        // Invited groups can be very large, and each membership has a change of its own.
        users: Vec<String> = names(if r.is_local { &[] } else { &r.users }) => "The names that a configuration file lists.",
        expires: BTreeMap<String, String> = end_dates(&r.users) => "End dates of listed members, by name.",
    }
    /// Users joined or left a group. Deleting a user or group ends its memberships without this event.
    "members.changed" MembersChanged(r: event::MembersChanged) {
        group: SetId => "The group.",
        added: Vec<u32> => "The `number` of each user who joined.",
        removed: Vec<u32> => "The `number` of each user who left.",
        added_ids: Vec<Option<Id>> = known(&r.added_ids)
            => "Their IDs, in the order of `added`. Null if the event predates release 0.5.0 and the user was deleted since.",
        removed_ids: Vec<Option<Id>> = known(&r.removed_ids) => "The same for `removed`.",
    }
    /// An object was deleted.
    "deleted" Deleted(r: event::Deleted) {
        table: String = table(r.table) => "Its kind, such as `user`, `group` or `segment`; `other` for some kinds.",
        id: SetId, name: String,
    }
    /// An administrator settled or freed a name of this user, group or workload.
    "holder.put" HolderPut(r: rows::Holder) {
        id: SetId => "The earlier holder.",
        kind: String = r.kind().as_str() => "`User`, `Group` or `Workload`.",
        former_names: Vec<String> = texts(&r.names) => "The names that they have given up, and that still mean them.",
        same_as: Vec<Id> = same_as(r) => "The holders who are the same.",
        former_members: Vec<Id> => "For a denied group: the users who stay denied after leaving it.",
        different_from: Vec<Id> = r.different.as_slice() => "Later holders who are somebody else.",
    }
    /// A directory was created or changed.
    "directory.put" DirectoryPut(r: rows::Directory) {
        id: SetId, name: String, generation: u64,
        token_sha256: String = HIDDEN => "Always `***`.",
        login: Option<Box<spec::Directory>> => "Its identity provider.",
        token_made_by: Option<String> = maker(&r.token_maker) => "Who created its SCIM token.",
        sync: Option<Box<rows::DirectorySync>> => "Set while `selvedge directory sync` is expected to run.",
        silence_limit_s: Option<u32> = (r.silence_limit_s != 0).then_some(r.silence_limit_s) => "Longer silence is a health finding.",
    }
    /// The credentials of a local user changed.
    "account.put" AccountPut(r: rows::Account) {
        id: SetId => "The user.",
        owner: bool = r.is_owner => "The user has the role `owner`.",
        invited_until_ms: Option<u64> = r.invitation.as_ref().map(|it| it.expires_ms) => "Expiry of the open invitation.",
        passkey: bool = !r.passkeys.is_empty() => "The user has a passkey.",
        attempts: u32 => "Password attempts since the last successful one.",
        locked_until_ms: u64 => "End of the lockout.",
        password: bool = r.has_password => "The user has a password.",
        passkeys: Vec<String> = Vec::from_iter(r.passkeys.iter().map(|it| it.label().to_owned())) => "Names of the passkeys.",
    }
    /// A user signed in, or a sign-in changed.
    "login.put" LoginPut(r: rows::Login) {
        id: SetId,
        user: SetId => "The user.",
        device: Option<Id> => "The device; null for administrators and at portals.",
        login_ms: u64 => "When the user last authenticated.",
        expires_ms: u64,
        method: String => "`code`, `github`, `local`, `oidc` or `saml`.",
        omitted: Vec<String> => "Claims that the identity provider left out.",
        methods: Vec<String> => "Authentication methods (`amr`).",
        levels: Vec<String> => "Authentication levels (`acr`, or SAML's context class).",
        portal_group: Option<Id> = r.browser.as_ref().map(|it| it.group) => "Set for a sign-in at a portal.",
        claims: BTreeMap<String, Vec<String>> = claims(&r.claims, <[String]>::to_vec) => "The identity provider's claims.",
    }
    /// A user requested access, or the request was answered.
    "access_request.put" AccessRequestPut(r: rows::AccessRequest) {
        id: SetId,
        user: SetId => "The user.",
        segment: SetId => "The application.",
        target: String => "The requested `host:port`.",
        reason: String => "The user's reason.",
        asked_ms: u64 => "Time of the request.",
        life_ms: u64 => "Requested duration.",
        answer: String = r.answer().name() => "`open`, `approved`, `refused` or `ended`.",
        answered_ms: u64 => "Time of the answer.",
        until_ms: u64 => "End of the approval.",
        answered_by: String => "Who answered.",
        comment: String => "Their comment.",
    }
    /// An API token was created, changed or revoked.
    "token.put" TokenPut(r: rows::Token) {
        id: SetId, name: String,
        role: String = r.role().name() => "Its administrator role.",
        generation: u64, revoked: bool,
        expires_ms: u64 => "Expiry time; 0 for never.",
        secret_sha256: String = HIDDEN,
        sources: Vec<String> => "The only sources that a reporter may report for.",
        used_sources: Vec<String> => "The sources that a reporter without `sources` has reported for.",
        made_by: Option<String> = maker(&r.maker),
    }
    /// A token for a web application was created or adopted.
    "portal_token.put" PortalTokenPut(r: rows::PortalToken) {
        id: SetId, name: String,
        application: Id => "The web application.",
        principal: String = r.principal().to_string() => "The user or workload that it acts for.",
        created_ms: u64, expires_ms: u64, secret_sha256: String = HIDDEN, made_by: Option<String> = maker(&r.maker),
    }
    /// An application was created or changed.
    "segment.put" SegmentPut(r: rows::Segment) {
        id: SetId, name: String,
        hosts: Vec<String> => "Host names and patterns.",
        networks: Vec<String> => "Networks in CIDR form.",
        internet: bool => "Its destinations are on the internet.",
        exit: bool => "It is an exit.",
        shares_address: bool => "Restrictions on it do not cover its addresses.",
        hide_destinations: bool => "Allowed sessions are recorded without their destination.",
        credential: spec::ServerKind = r.credential() => "The kind of server for which brokers sign credentials.",
        ports: Vec<EventPortRange> = list::<_, EventPortRange>(&r.ports) => "Its ports.",
        inclusive: bool => "Less specific applications match too.",
        connector_groups: Vec<Id> => "The connector groups that serve it.",
        groups: Vec<Id> => "Its application groups.",
        idle_ms: u64 => "Idle timeout of sessions; 0 for none.",
        absolute_ms: u64 => "Maximum duration of sessions; 0 for none.",
        health_checks: spec::HealthChecks = r.health_checks() => "When connectors check it.",
        confined_to: Vec<String> => "If it is or was delegated: the networks that its names must resolve to.",
        disabled_by_lead: bool => "Only a team lead has disabled it.",
        check: Option<Box<spec::Check>> => "Its health check.",
        balance: bool => "Connectors spread users over the addresses of a name.",
        weights: Vec<u32> => "Empty, or one for each connector group.",
        offline_ms: u64 => "How long it stays reachable without a quorum.",
        disabled: bool => "Every connection is denied.",
        hold_ms: u64 = r.hold_ms() => "Reconnect grace period.",
        regions: Vec<String> => "The regions that may carry its sessions; empty for all.",
        preferred_regions: Vec<String> => "The regions that are tried first.",
        owners: Vec<String> = names(&r.owners) => "The groups that answer access requests.",
        notify_owners: bool => "They get mail about gains and losses of access.",
        published_by: String => "The join rule that publishes it, if any.",
    }
    /// An application group was created or renamed.
    "segment_group.put" SegmentGroupPut(r: rows::SegmentGroup) { id: SetId, name: String, }
    /// A policy was created or changed.
    "policy.put" PolicyPut(r: rows::Policy) {
        id: SetId, name: String,
        cedar: String = r.source.clone() => "Its Cedar text.",
        scope: Option<Id> => "For a team lead's policy: the application group that it is limited to.",
        references: Vec<EventReference> = list::<_, EventReference>(&r.references) => "The objects that it names.",
        mode: String = if r.mode() == PolicyMode::Simulate { "simulate" } else { "enforce" } => "`enforce` or `simulate`.",
        tests: Vec<spec::Expected> => "Expected verdicts.",
        expires_ms: Option<u64> = end_date::given(r.expires_ms) => "End date.",
        expired: Option<bool> = r.expired.then_some(true) => "True once the end date has passed, otherwise null.",
    }
    /// A delegation was created or changed.
    "delegation.put" DelegationPut(r: rows::Delegation) {
        id: SetId, name: String,
        segment_group: Id => "The delegated application group.",
        leads: Vec<EventLead> = list::<_, EventLead>(&r.leads) => "Its team leads.",
        hosts: Vec<String> => "The host names that leads may use.",
        networks: Vec<String> => "The networks that leads may use.",
        connector_groups: Vec<Id> => "The connector groups that leads may use.",
    }
    /// A region was created or changed.
    "region.put" RegionPut(r: rows::Region) {
        id: SetId, name: String,
        latitude: f64 => "Degrees north.",
        longitude: f64 => "Degrees east.",
        audit_boundary: String => "Limits where its audit records are copied.",
    }
    /// A DNS zone was created or changed.
    "zone.put" ZonePut(r: rows::Zone) {
        id: SetId, name: String,
        pass: bool => "Names that a caller cannot reach go to its other DNS servers.",
        search: bool => "It is a search domain.",
    }
    /// A connector group was created or changed.
    "connector_group.put" ConnectorGroupPut(r: rows::ConnectorGroup) {
        id: SetId, name: String, region: String => "Name of its region.",
    }
    /// A site was created or changed.
    "site.put" SitePut(r: rows::Site) { id: SetId, name: String, resolvers: Vec<String> => "Its DNS forwarders.", }
    /// A workload was placed at a site.
    "placement.put" PlacementPut(r: rows::Placement) {
        id: SetId, name: String,
        workload: Id => "The workload.",
        site: Id => "The site.",
        addresses: Vec<String> => "The workload's addresses there.",
    }
    /// The organisation's branding or rules changed.
    "organisation.put" OrganisationPut(r: rows::Organisation) {
        id: SetId, name: String = r.spec.name.clone(),
        display_name: String = r.spec.display_name.clone() => "The name that users see.",
        help: String = r.spec.help.clone() => "Where users get help.",
        logo: String = crate::logo::summary(&r.spec.logo) => "A short hash of the logo, if there is one.",
        approve_devices: bool = r.spec.approve_devices() => "True if new devices need approval.",
        password_recovery: bool = r.spec.password_recovery => "True if passwords can be recovered by mail.",
        login_life_s: u32 = r.spec.login_life_s => "Lifetime of local sign-ins, in seconds; 0 for the default.",
    }
    /// A posture profile was created or changed.
    "posture.put" PosturePut(r: rows::Posture) {
        id: SetId, name: String = r.profile.name.clone(), profile: spec::Posture => "Its conditions.",
    }
    /// A software identity was created or changed.
    "software.put" SoftwarePut(r: rows::Software) with spec::Software = r.spec => { id: SetId, }
    /// A log receiver was created or changed.
    "receiver.put" ReceiverPut(r: rows::Receiver) with spec::Receiver = r.spec() => { id: SetId, }
    /// A notification channel was created or changed.
    "channel.put" ChannelPut(r: rows::Channel) with spec::Channel = r.spec => { id: SetId, }
    /// A portal group was created or changed.
    "portal_group.put" PortalGroupPut(r: rows::PortalGroup) with spec::PortalGroup = r.spec => { id: SetId, }
    /// A web application was created or changed.
    "web_application.put" WebApplicationPut(r: rows::WebApplication) with spec::WebApplication = r.spec => { id: SetId, }
    /// A join rule was created or changed.
    "join_rule.put" JoinRulePut(r: rows::JoinRule) with spec::JoinRule = r.spec => {
        id: SetId, made_by: Option<String> = maker(&r.maker),
    }
    /// The phone settings of a portal group changed.
    "phone_access.put" PhoneAccessPut(r: rows::PhoneAccess) {
        id: Id = r.group => "The portal group.",
        disabled: bool = !r.enabled => "Phones cannot connect.",
        endpoint: String => "The WireGuard endpoint.",
        groups: Vec<Id> => "The groups whose members may use phones.",
        all_applications: bool => "Every application is offered to phones.",
        applications: Vec<Id> => "The applications that are offered.",
        application_groups: Vec<Id> => "The application groups that are offered.",
        public_key: String = hex::encode(&r.public_key) => "The portals' WireGuard key, in hex.",
    }
    /// A join token or one-time code was created, used or revoked.
    "enrol_key.put" EnrolKeyPut(r: rows::EnrolKey) {
        id: SetId,
        kind: String = r.kind().as_str() => "What it enrols, such as `device` or `connector`.",
        name: String,
        target: Option<Id> => "The user, workload, site, connector group or portal group that it is for.",
        uses: u32 => "Uses so far.",
        uses_max: u32 => "Maximum number of uses.",
        expires_ms: u64, revoked: bool, secret_sha256: String = HIDDEN, made_by: Option<String> = maker(&r.maker),
    }
    /// A machine enrolled.
    "enrolled" Enrolled(r: rows::Enrolment) {
        key: Option<Id> => "The join token or one-time code.",
        key_sha256: String = hex::encode(&r.key_sha256),
        made: Option<Id> => "The enrolled identity; null for a broker.",
        node: String = r.node.to_string() => "For a broker, its node ID.",
        at_ms: u64 => "Time of enrolment.",
    }
    /// A device was enrolled or changed.
    "device.put" DevicePut(r: rows::Device) {
        id: SetId,
        user: SetId => "Its user.",
        name: String, key_sha256: String = hex::encode(&r.key_sha256),
        generation: u64, revoked: bool, enrolled_ms: u64, vouched_epoch: u32,
        disabled: bool => "Disabled by an administrator.",
        @omit phone: Option<bool> = r.phone.as_ref().map(|_| true) => "True for a phone.",
        @omit unapproved: Option<bool> = r.unapproved.then_some(true) => "True until an administrator approves it.",
        @omit portal_group: Option<Id> = r.phone.as_ref().map(|it| it.group) => "A phone's portal group.",
        @omit made_by: Option<Option<String>> = r.phone.as_ref().map(|it| maker(&it.maker)) => "Who created a phone's profile.",
    }
    /// A source reported facts about a device.
    "device_facts.put" DeviceFactsPut(r: rows::DeviceFacts) {
        device: Id => "The device.",
        source: String => "Name of the source.",
        at_ms: u64 => "Time of the report.",
        facts: BTreeMap<String, String> => "The facts, by name.",
    }
    /// A workload was created or changed.
    "workload.put" WorkloadPut(r: rows::Workload) {
        id: SetId, name: String,
        instances: u64 => "Number of keys enrolled for it.",
        generation: u64, revoked: bool, vouched_epoch: u32,
    }
    /// A connector was enrolled or changed.
    "connector.put" ConnectorPut(r: rows::Connector) {
        id: SetId, name: String, group: SetId => "Its connector group.", key_sha256: String = hex::encode(&r.key_sha256),
        generation: u64, revoked: bool, enrolled_ms: u64, vouched_epoch: u32,
    }
    /// A gateway was enrolled or changed.
    "gateway.put" GatewayPut(r: rows::Gateway) {
        id: SetId, name: String, site: Id => "Its site.", key_sha256: String = hex::encode(&r.key_sha256),
        generation: u64, revoked: bool, enrolled_ms: u64, vouched_epoch: u32,
    }
    /// An agent was enrolled or changed.
    "agent.put" AgentPut(r: rows::Agent) {
        id: SetId, name: String, site: Id => "Its site.", key_sha256: String = hex::encode(&r.key_sha256),
        generation: u64, revoked: bool, enrolled_ms: u64, vouched_epoch: u32,
    }
    /// A portal was enrolled or changed.
    "portal.put" PortalPut(r: rows::Portal) {
        id: SetId, name: String, group: Id => "Its portal group.", key_sha256: String = hex::encode(&r.key_sha256),
        generation: u64, revoked: bool, enrolled_ms: u64, vouched_epoch: u32,
        signing_key: String = hex::encode(&r.signing_key) => "The public key that verifies its identity headers, in hex.",
    }
    /// A machine joined by a join rule, or its claims changed.
    "ephemeral.put" EphemeralPut(r: rows::Ephemeral) {
        id: SetId, name: String,
        rule: Id => "The join rule.",
        subject: Option<String> = r.subject.map(|it| it.to_string()) => "The identity that it joined as.",
        key_sha256: String = hex::encode(&r.key_sha256),
        joined_ms: u64 => "When it joined.",
        expires_ms: u64,
        claims: BTreeMap<String, String> = claims(&r.proof.claims, |values| values.join(","))
            => "The claims of its token; several values are joined by commas.",
    }
    /// A certificate was issued or revoked.
    "certificate.put" CertificatePut(r: rows::Certificate) {
        serial: String => "Serial number, in hex.",
        subject: String => "SPIFFE ID.",
        key_sha256: String = hex::encode(&r.key_sha256),
        not_after_ms: u64 => "Expiry time.",
        revoked: bool,
        generation: u64 => "The subject's generation when it was issued.",
    }
    /// A broker reported whether a connector is available.
    "availability.put" AvailabilityPut(r: rows::Availability) {
        connector: SetId => "The connector.",
        broker: String = r.broker.to_string() => "Node ID of the broker.",
        stream: u64 => "Number of the connector's control stream.",
        up: bool => "The connector is connected.",
        down: Vec<String> => "Each `host:port` that it cannot reach.",
        since_ms: u64 => "Time of the last change.",
    }
    /// The microsegmentation mode of an agent, site or policy changed.
    "enforcement.put" EnforcementPut(r: rows::Enforcement) {
        id: SetId => "The agent, site or policy.",
        mode: rows::Mode = r.mode() => "The new mode.",
        until_ms: u64 => "When the mode reverts unless it is confirmed; 0 for never.",
        before: rows::Mode = r.before() => "The mode that it reverts to.",
    }
    /// A private name got an IPv4 address.
    "address.put" AddressPut(r: rows::Address) {
        id: SetId, name: String,
        number: u32 => "Index of the address in the pool.",
        principal: Option<Id> => "The user or workload that first asked for it.",
        used_ms: u64 => "Time of last use, to the day.",
    }
    /// Connectors found other addresses for a host name. Restrictions on the name cover them.
    "location.put" LocationPut(r: rows::Location) {
        id: SetId, name: String,
        addresses: Vec<String> => "Its addresses, including those of the last ten minutes.",
    }
    /// An update plan changed. Machines are given as `kind/ID`.
    "update_plan.put" UpdatePlanPut(r: rows::UpdatePlan) {
        name: String,
        target: String => "The version to install.",
        window: String => "The maintenance window.",
        source: String => "Where releases are downloaded.",
        paused: bool => "The rollout is paused.",
        canaries: Vec<String> = texts(&r.canaries.named) => "Machines that update first.",
        canary_count: u32 = r.canaries.count => "Number of canaries that the cluster chooses.",
        soak_ms: u64 => "How long canaries must stay healthy.",
        soak: Option<String> = r.soak.as_ref().map(|it| it.phase().name().to_owned()) => "`healthy`, `interrupted` or `passed`.",
        skipped: Vec<String> = texts(&r.skipped) => "Machines that are skipped.",
        updating: Vec<String> = texts(r.attempts.iter().map(|it| it.machine)) => "Machines that were told to update.",
        withdrawn: Vec<String> = texts(r.attempts.iter().filter(|it| it.withdrawn_ms != 0).map(|it| it.machine))
            => "Those whose update was withdrawn.",
        postponed: Vec<String> = texts(r.retries.iter().map(|it| it.machine)) => "Machines that will be retried.",
        needs_backup: bool => "A backup must come first.",
        backup_requested: bool = r.backup_requested_ms != 0 => "That backup was requested.",
        failure: Option<String> = r.failure.as_ref().map(ToString::to_string) => "Why the rollout stopped.",
        updated: String = r.updated.join(", ") => "The machines that finished last, with their versions.",
    }
    /// The cluster's settings or its policy revision changed.
    "cluster.put" ClusterPut(r: rows::Cluster) {
        cluster_id: String = hex::encode(&r.cluster_id) => "The cluster's ID, in hex.",
        trust_domain: String => "Trust domain of its SPIFFE IDs.",
        version: u32 => "Cluster version.",
        lease_ms: u64 => "Duration of a broker's lease.",
        hold_ms: u64 => "How long sessions are paused after a lease expires.",
        policy_revision: u64 => "Revision of the configuration.",
        knock_secret: String = HIDDEN => "Always `***`.",
        rolled_back_ms: Option<u64> = (r.rolled_back_ms != 0).then_some(r.rolled_back_ms) => "When a rollback was detected.",
        held_before_epoch: u32 => "Identities from before this epoch are quarantined until they are released.",
        journal_keep_ms: u64 = r.journal_keep_ms() => "How long events are kept.",
        limits: BTreeMap<String, u64> = limits(r) => "The value of each limit.",
        autopilot_voters: Option<u32> = r.autopilot.as_ref().map(|it| it.voters) => "Voters that the autopilot keeps; 0 if it is off.",
        leader_region: Option<String> = r.autopilot.as_ref().map(|it| it.leader_region.clone()) => "The region that should lead.",
    }
    /// A broker joined, changed or was removed.
    "broker.put" BrokerPut(r: rows::Broker) {
        node: String = r.node.to_string() => "Node ID.",
        name: String,
        region: String => "Name of its region.",
        host: String => "Its TLS server name.",
        edge: String => "Advertised address of the `edge` listener.",
        web: String => "The same for `web`.",
        peer: String => "The same for `peer`.",
        roles: Vec<String> = texts(r.roles().map(BrokerRole::name)) => "Any of `voter`, `issuer`, `web` and `edge`.",
        generation: u64,
        removed: bool => "Removed permanently.",
        draining: bool => "It accepts no new sessions.",
        drain_until_ms: u64 => "When a drain closes the remaining sessions.",
        joined_ms: u64 => "When it joined.",
    }
    /// A broker registered to propose changes. This is not about users' clients.
    "client.put" ClientPut(r: rows::Client) {
        id: SetId,
        node: String = r.node.to_string() => "Node ID of the broker.",
        boot: String = format!("{:016x}", r.boot) => "Identifies the broker's start, in hex.",
    }
    /// The certificate authority (CA) changed.
    "ca.put" CaPut(r: rows::Ca) {
        fingerprint: String = r.current.fingerprint.clone() => "Fingerprint of the current CA.",
        phase: String = r.phase().name() => "`idle`, `trust_both`, `sign_new` or `rolling_back`.",
        expires_ms: u64 = r.current.expires_ms(),
        signed_by: Option<String> = signed_by(&r.current) => "Name of your own CA, if that signed it.",
        next: Option<String> = r.next.as_ref().map(|it| it.fingerprint.clone()) => "During a rotation: the new CA's fingerprint.",
        next_expires_ms: Option<u64> = r.next.as_ref().map(rows::CaAuthority::expires_ms) => "The new CA's `expires_ms`.",
        next_signed_by: Option<String> = r.next.as_ref().and_then(signed_by) => "The new CA's `signed_by`.",
        emergency: bool = r.compromised_below != 0 && r.compromised_below == r.current.serial
            => "The current CA comes from an emergency rotation.",
    }
    /// A certificate was ordered from ACME, or the order ended.
    "web_certificate.put" WebCertificatePut(r: rows::WebCertificate) {
        id: SetId, name: String,
        authority: String => "Directory URL of the CA that issued it.",
        broker: String = r.broker.to_string() => "Node ID of the broker that ordered last.",
        error: String => "Why the last order failed, if it did.",
    }
    /// A key that signs users in to servers was created, or began or ceased to sign.
    "server_key.put" ServerKeyPut(r: rows::ServerKey) {
        id: SetId, name: String,
        kind: spec::ServerKind = r.kind() => "The kind of server.",
        signs: bool => "New credentials are signed with it.",
    }
    /// A key that seals secrets was created or shared.
    "secret_key.put" SecretKeyPut(r: rows::SecretKey) {
        scope: String = r.scope().name() => "`brokers` or `web`.",
        number: u32 => "Its number in the scope.",
        made_ms: u64 => "Creation time.",
        brokers: Vec<String> = texts(r.shares.iter().map(|it| it.node)) => "Node IDs of the brokers that have it.",
    }
    /// A key that no longer seals any secret was deleted.
    "secret_key.gone" SecretKeyGone(r: event::SecretKeyGone) {
        scope: String = r.scope().name() => "`brokers` or `web`.",
        number: u32 => "Its number in the scope.",
    }
    /// A secret field of an object was stored.
    "secret.put" SecretPut(r: rows::Secret) {
        table: String = table(r.table) => "The object's kind, as in `deleted`.",
        object: Id => "The object.",
        field: String => "Name of the field.",
        value: EventSealed = EventSealed { sealed: true } => "Stands for the secret.",
    }
    /// Old events were deleted.
    "journal.compacted" JournalCompacted(r: event::JournalCompacted) {
        upto_seq: u64 => "Sequence number of the last deleted event.",
    }
    /// A restore or recovery began a new epoch.
    "epoch.began" EpochBegan(r: event::EpochBegan) {
        after: SetId => "Position of the restored state.",
        holds: bool => "Earlier identities are quarantined.",
    }
    /// An administrator set cluster time.
    "time.set" TimeSet(r: event::TimeSet) { from_ms: u64 => "The old time.", to_ms: u64 => "The new time.", }
}

fields! {
    /// The end date of a membership.
    EventMembershipEnd(r: rows::MembershipEnd) { group: Id => "The group.", expires_ms: u64 => "End date.", }
}

fields! {
    /// A range of ports.
    EventPortRange(r: rows::PortRange) {
        transport: String = if r.transport() == Transport::Udp { "udp" } else { "tcp" } => "`tcp` or `udp`.",
        first: u32 => "First port.",
        last: u32 => "Last port.",
    }
}

fields! {
    /// An object that a policy names.
    EventReference(r: rows::Reference) {
        kind: String => "Cedar entity type, such as `Group`.",
        id: Option<Id> => "Null until somebody has the name. The object may have been deleted.",
        name: String,
        namesakes: Vec<Id> => "Other holders of that name, which a deny rule covers too. Those who took it over in the same directory may be left out.",
    }
}

fields! {
    /// A team lead, or a group of them.
    EventLead(r: rows::Reference) {
        kind: String => "`User` or `Group`.",
        id: Option<Id> => "The user or group.",
        name: String,
    }
}

/// A secret, which is never shown.
#[derive(serde::Serialize, utoipa::ToSchema)]
struct EventSealed {
    /// Always true.
    sealed: bool,
}

fn list<'a, S, T: From<&'a S>>(stored: &'a [S]) -> Vec<T> {
    stored.iter().map(T::from).collect()
}

fn names(references: &[rows::Reference]) -> Vec<String> {
    texts(references.iter().map(|it| &it.name))
}

fn end_dates(users: &[rows::Reference]) -> BTreeMap<String, String> {
    users.iter().filter(|it| it.expires_ms != 0).map(|it| (it.name.clone(), end_date::text(it.expires_ms))).collect()
}

fn same_as(holder: &rows::Holder) -> Vec<Id> {
    holder.predecessors.iter().filter(|link| link.by() == rows::Succession::Same).map(|link| link.id).collect()
}

fn known(ids: &[Id]) -> Vec<Option<Id>> {
    ids.iter().map(|id| (*id != Id::default()).then_some(*id)).collect()
}

fn maker(maker: &Option<rows::Maker>) -> Option<String> {
    maker.as_ref().map(|maker| maker.name.clone())
}

fn claims<T>(claims: &BTreeMap<String, rows::ClaimValues>, shown: impl Fn(&[String]) -> T) -> BTreeMap<String, T> {
    claims.iter().map(|(name, claim)| (name.clone(), shown(&claim.values))).collect()
}

fn texts(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

fn signed_by(authority: &rows::CaAuthority) -> Option<String> {
    authority.imported.as_ref().map(|imported| imported.signed_by.clone())
}
