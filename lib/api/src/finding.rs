//! What identifies a health finding: its kind and its subject.
//!
//! **Invariant:** the text of a released kind or subject never changes. Brokers of different builds compare it, and open
//! alerts are stored under it.

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($kind:ident = $name:literal, $about:ident, $during_outage:ident;)+) => {
        /// What a finding reports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum FindingKind {
            $(#[doc = concat!("`", $name, "`")] #[serde(rename = $name)] $kind,)+
        }

        impl FindingKind {
            /// Every kind that this build knows.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// The kind's name in JSON and in alerts.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$kind => $name,)+ }
            }

            /// The part of the deployment that has the problem.
            pub const fn about(self) -> About {
                match self { $(Self::$kind => About::$about,)+ }
            }

            /// Whether the problem can be observed while its subject is down.
            pub const fn during_outage(self) -> DuringOutage {
                match self { $(Self::$kind => DuringOutage::$during_outage,)+ }
            }
        }
    };
}

// `connector_offline` is masked because the last connector to fail replaces it with a finding about its group.
kinds! {
    AcmeFailed = "acme_failed", Broker, Visible;
    AddressUnknown = "address_unknown", Application, Visible;
    AddressesLow = "addresses_low", Cluster, Visible;
    AgentModifiedProgram = "agent_modified_program", Agent, Visible;
    AgentOffline = "agent_offline", Agent, Visible;
    AgentRolledBack = "agent_rolled_back", Agent, Visible;
    AgentRulesTooLarge = "agent_rules_too_large", Agent, Masked;
    ApplicationDegraded = "application_degraded", Application, Masked;
    ApplicationUnreachable = "application_unreachable", Application, Masked;
    AuditFilling = "audit_filling", Broker, Visible;
    AuditUnwritable = "audit_unwritable", Broker, Visible;
    BackupFailing = "backup_failing", Broker, Visible;
    BackupLocal = "backup_local", Broker, Visible;
    BackupNoKey = "backup_no_key", Broker, Visible;
    BackupOverdue = "backup_overdue", Broker, Visible;
    BlockListUnreadable = "block_list_unreadable", Machine, Masked;
    BrokerCutOff = "broker_cut_off", Broker, Visible;
    BrokerDetour = "broker_detour", Broker, Visible;
    BrokerLags = "broker_lags", Broker, Masked;
    BrokerOverloaded = "broker_overloaded", Broker, Visible;
    BrokerSilent = "broker_silent", Broker, Visible;
    BrokerStuck = "broker_stuck", Broker, Visible;
    BuildNewer = "build_newer", Cluster, Visible;
    BuildOlder = "build_older", Cluster, Visible;
    BuildsDiffer = "builds_differ", Cluster, Visible;
    CaExpired = "ca_expired", Cluster, Visible;
    CaExpiring = "ca_expiring", Cluster, Visible;
    CaRotationUnfinished = "ca_rotation_unfinished", Cluster, Visible;
    CertificateEnds = "certificate_ends", Certificate, Visible;
    CertificateReadmission = "certificate_readmission", Certificate, Visible;
    ChannelDropped = "channel_dropped", Channel, Visible;
    ChannelFailing = "channel_failing", Channel, Visible;
    ClockSkew = "clock_skew", Broker, Visible;
    ClusterRolledBack = "cluster_rolled_back", Cluster, Visible;
    CommandFailed = "command_failed", Broker, Visible;
    CommandSlow = "command_slow", Broker, Visible;
    ConnectorEjected = "connector_ejected", Connector, Masked;
    ConnectorGroupDown = "connector_group_down", Connector, Visible;
    ConnectorGroupUnused = "connector_group_unused", Connector, Visible;
    ConnectorOffline = "connector_offline", Connector, Masked;
    ConnectorWithoutGroup = "connector_without_group", Connector, Visible;
    DirectorySilent = "directory_silent", Cluster, Visible;
    DirectoryTokenRejected = "directory_token_rejected", Cluster, Visible;
    DirectoryWritesFailed = "directory_writes_failed", Cluster, Visible;
    DiskFull = "disk_full", Broker, Visible;
    DiskSlow = "disk_slow", Broker, Masked;
    EdgeUnreachable = "edge_unreachable", Broker, Visible;
    ExitNotEnabled = "exit_not_enabled", Connector, Masked;
    GatewayOffline = "gateway_offline", Gateway, Visible;
    GroupsWithSameName = "groups_with_same_name", Cluster, Visible;
    IdentitiesQuarantined = "identities_quarantined", Cluster, Visible;
    InvitationsUnsent = "invitations_unsent", Cluster, Visible;
    JobFailing = "job_failing", Broker, Visible;
    JobOverdue = "job_overdue", Broker, Visible;
    JoinRuleFailing = "join_rule_failing", Cluster, Visible;
    LeadDeleted = "lead_deleted", Cluster, Visible;
    LeaverMadeCredentials = "leaver_made_credentials", Cluster, Visible;
    LinkSlow = "link_slow", Broker, Masked;
    LocalTwins = "local_twins", Cluster, Visible;
    LoginsUnconfirmed = "logins_unconfirmed", Cluster, Visible;
    MachineCloned = "machine_cloned", Machine, Visible;
    MachineNotReady = "machine_not_ready", Machine, Masked;
    NameUnsettled = "name_unsettled", Cluster, Visible;
    NoLeader = "no_leader", Cluster, Visible;
    ObjectInvalid = "object_invalid", Policy, Visible;
    PhonesUnserved = "phones_unserved", Portal, Visible;
    PolicyTestFails = "policy_test_fails", Policy, Visible;
    PolicyUnresolved = "policy_unresolved", Policy, Visible;
    PortalCertificate = "portal_certificate", Portal, Masked;
    PortalGroupEmpty = "portal_group_empty", Portal, Visible;
    PortalOffline = "portal_offline", Portal, Visible;
    QuorumLost = "quorum_lost", Broker, Visible;
    RaiseEndsSessions = "raise_ends_sessions", Broker, Visible;
    ReceiverBehind = "receiver_behind", Receiver, Visible;
    ReceiverRejects = "receiver_rejects", Receiver, Visible;
    ReleaseUnavailable = "release_unavailable", Broker, Visible;
    RootKeyOnBroker = "root_key_on_broker", Broker, Visible;
    RulesVersion = "rules_version", Cluster, Visible;
    ShutOutHeld = "shut_out_held", Broker, Visible;
    ShutOutRefused = "shut_out_refused", Cluster, Visible;
    SyncDuplicate = "sync_duplicate", Cluster, Visible;
    SyncFailing = "sync_failing", Cluster, Visible;
    SyncHeld = "sync_held", Cluster, Visible;
    SyncLate = "sync_late", Cluster, Visible;
    SyncWarnings = "sync_warnings", Cluster, Visible;
    TotalsFailing = "totals_failing", Broker, Visible;
    UpdateFailed = "update_failed", Cluster, Visible;
    UpdateStalled = "update_stalled", Cluster, Visible;
    VotersMisplaced = "voters_misplaced", Cluster, Visible;
}

/// The part of a deployment that a kind of finding is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// The cluster as a whole, its directories and its credentials.
    Cluster,
    /// One broker.
    Broker,
    /// A connector or its group.
    Connector,
    /// A gateway.
    Gateway,
    /// A portal or its group.
    Portal,
    /// An agent or its site.
    Agent,
    /// A connector, gateway, portal or agent.
    Machine,
    /// The certificate of a broker or machine.
    Certificate,
    /// An application.
    Application,
    /// A policy.
    Policy,
    /// A log receiver.
    Receiver,
    /// A notification channel.
    Channel,
}

/// What happens to a finding while its subject is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuringOutage {
    /// It is still found, or only the broker that is down could find it.
    Visible,
    /// It disappears without being solved.
    Masked,
}

/// The object that has a problem.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Subject<'a> {
    /// The cluster as a whole.
    Cluster,
    /// A broker, by its name.
    Broker(&'a str),
    /// A machine. Names of machines need not be unique.
    Machine { name: &'a str, id: Id },
    /// Anything else that a name identifies, such as a policy or a CA.
    Named(&'a str),
    /// A log receiver, notification channel or peer, as one broker sees it.
    Remote { name: &'a str, broker: &'a str },
    /// A background job of a broker.
    Job { name: &'a str, broker: &'a str },
    /// A broker's copy of a release.
    Release { broker: &'a str, version: &'a str },
    /// All machines of one kind that run one build.
    Build { kind: &'a str, build: &'a str },
}

impl Subject<'_> {
    /// The text that identifies the subject among the findings of this kind.
    pub fn text(self, kind: FindingKind) -> String {
        match self {
            Self::Cluster => "cluster".to_owned(),
            Self::Broker(name) | Self::Named(name) => name.to_owned(),
            Self::Machine { name, .. } if kind == FindingKind::AgentRulesTooLarge => name.to_owned(),
            Self::Machine { name, id } => format!("{name} ({id})"),
            Self::Remote { name, broker } => format!("{name} from {broker}"),
            Self::Job { name, broker } => format!("{name} on {broker}"),
            Self::Release { broker, version } => format!("{broker} {version}"),
            Self::Build { kind, build } => format!("{kind} {build}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::Finding;

    #[test]
    fn kinds_and_subjects_are_sent_as_released_builds_send_them() {
        let machine = Subject::Machine { name: "dc", id: Id::new(1, 7) };
        for (kind, subject, expected) in [
            (FindingKind::NoLeader, Subject::Cluster, ["no_leader", "cluster"]),
            (FindingKind::ConnectorOffline, machine, ["connector_offline", "dc (1-7)"]),
            (FindingKind::AgentRulesTooLarge, machine, ["agent_rules_too_large", "dc"]),
            (FindingKind::BrokerDetour, Subject::Remote { name: "b", broker: "a" }, ["broker_detour", "b from a"]),
            (FindingKind::BuildOlder, Subject::Build { kind: "agent", build: "0.2.0" }, ["build_older", "agent 0.2.0"]),
        ] {
            let sent = json!(Finding::new(kind, subject, "", ""));
            assert_eq!([&sent["kind"], &sent["subject"]], expected);
        }
    }

    #[test]
    fn a_finding_of_an_unknown_kind_passes_through() {
        let sent = |kind| json!({ "kind": kind, "subject": "a (b)", "message": "m", "since_ms": 5, "next": "n" });
        let read = |kind| serde_json::from_value::<Finding>(sent(kind)).unwrap();
        assert_eq!(json!(read("from_the_future")), sent("from_the_future"));
        assert_eq!(read("from_the_future").key(), ("from_the_future".to_owned(), "a (b)".to_owned()));
        for kind in FindingKind::ALL {
            assert!(read(kind.as_str()).is(*kind), "{kind:?}");
        }
    }
}
