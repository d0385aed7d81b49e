//! Limits that `decide` enforces. Those on how much an installation may hold are in the state, where an owner can
//! change them. The others are fixed in the build.

pub use selvedge_types::limits::{ADDRESSES, LEASE_MS_MAX, NAME_CHARS_MAX, PUBLISHED_MAX};

/// Entries in each list of a delegation.
pub const DELEGATION_ENTRIES_MAX: usize = 256;
/// Applications and policies of one delegation, so that its leads cannot use up the limits of the cluster.
pub const DELEGATED_OBJECTS_MAX: usize = 1_000;

use serde::{Deserialize, Serialize};

/// A limit stored in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Limit {
    /// Policies in the cluster.
    Policies = 1,
    /// Log receivers in the cluster.
    Receivers = 2,
    /// Host patterns and networks in one application.
    SegmentTargets = 3,
    /// Port ranges in one application.
    SegmentPorts = 4,
    /// Maximum uses of one join token or one-time code.
    KeyUses = 5,
    /// Maximum lifetime of a join token or one-time code, in milliseconds.
    KeyLifeMs = 6,
    /// Days for which earlier states can be rebuilt.
    HistoryDays = 7,
    /// Size of the history on each broker, in MiB. Beyond it, the oldest records are deleted early.
    HistoryMib = 8,
}

impl Limit {
    /// Every limit.
    pub const ALL: [Self; 8] = [
        Self::Policies,
        Self::Receivers,
        Self::SegmentTargets,
        Self::SegmentPorts,
        Self::KeyUses,
        Self::KeyLifeMs,
        Self::HistoryDays,
        Self::HistoryMib,
    ];

    /// The limit's name, as users write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Policies => "policies",
            Self::Receivers => "receivers",
            Self::SegmentTargets => "segment_targets",
            Self::SegmentPorts => "segment_ports",
            Self::KeyUses => "key_uses",
            Self::KeyLifeMs => "key_life_ms",
            Self::HistoryDays => "history_days",
            Self::HistoryMib => "history_mib",
        }
    }

    /// The value until an owner changes it.
    pub fn default_value(self) -> u64 {
        match self {
            Self::Policies | Self::KeyUses => 100_000,
            Self::Receivers => 32,
            Self::SegmentTargets => 1_000,
            Self::SegmentPorts => 100,
            Self::KeyLifeMs => 400 * 24 * 3_600_000,
            Self::HistoryDays => 400,
            Self::HistoryMib => 1_024,
        }
    }

    /// The highest value that an owner can set.
    pub fn value_max(self) -> u64 {
        match self {
            Self::Policies => 1_000_000,
            Self::Receivers => 256,
            Self::SegmentTargets => 10_000,
            Self::SegmentPorts => 1_000,
            Self::HistoryDays => 3_660,
            Self::HistoryMib => 1 << 20,
            Self::KeyUses | Self::KeyLifeMs => self.default_value(),
        }
    }
}

/// Notification channels in the cluster.
pub const CHANNELS_MAX: usize = 16;
/// Bytes of one join rule, with its keys.
pub const JOIN_RULE_BYTES_MAX: usize = 32 * 1024;
/// How long an ephemeral identity lasts without a fresh token, unless its rule says otherwise.
pub const JOIN_LIFE_S_DEFAULT: u32 = 3_600;
/// The shortest life that a rule can give it.
pub const JOIN_LIFE_S_MIN: u32 = 10;
/// The longest.
pub const JOIN_LIFE_S_MAX: u32 = 86_400;
/// Identities that have joined by one rule.
pub const EPHEMERALS_MAX: usize = 10_000;
/// How long a connector of an ephemeral key is kept while it is offline.
pub const EPHEMERAL_OFFLINE_MS: u64 = 3_600_000;
/// Bytes of one Cedar policy.
pub const POLICY_BYTES_MAX: usize = 32 * 1024;
/// Expected verdicts in one policy.
pub const POLICY_TESTS_MAX: usize = 100;
/// Objects in one `Apply`.
pub const APPLY_OBJECTS_MAX: usize = 10_000;
/// Earlier revisions of the configuration that are kept.
pub const REVISIONS_MAX: usize = 1_000;
/// Bytes of all earlier revisions together.
pub const REVISIONS_BYTES_MAX: usize = 32 << 20;
/// Characters in the reason for a change.
pub const REASON_CHARS_MAX: usize = 500;
/// Bytes of SCIM attributes stored for one user or group.
pub const SCIM_BYTES_MAX: usize = 64 * 1024;
/// Members added or removed by one command.
pub const MEMBERS_CHANGE_MAX: usize = 100_000;
/// Users of a group that administrators define.
pub const GROUP_USERS_MAX: usize = 100_000;
/// Users in one row of a group's members.
pub const MEMBERS_ROW_MAX: usize = 1_024;
/// How long an approval lasts if nobody says otherwise, in milliseconds.
pub const APPROVAL_MS_DEFAULT: u64 = 8 * 3_600_000;
/// Longest approval, in milliseconds: 30 days.
pub const APPROVAL_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Names that can have one at a time. Some are left free, so that one is found quickly.
pub const ADDRESSES_MAX: usize = 50_000;
/// Names that have one because the same user or workload asked for them first.
pub const ADDRESSES_PER_PRINCIPAL_MAX: usize = 1_000;
/// How long a name keeps its address without being asked for, in milliseconds.
pub const ADDRESS_MS: u64 = 30 * 24 * 3_600_000;
/// Logins of one user at portals; another one ends the oldest.
pub const BROWSER_LOGINS_MAX: usize = 32;
/// Valid tokens for web applications of one user or workload.
pub const PORTAL_TOKENS_MAX: usize = 32;
/// Longest life of such a token, in seconds.
pub const PORTAL_TOKEN_LIFE_S_MAX: u32 = 366 * 24 * 3_600;
/// Open paths of one web application.
pub const OPEN_PATHS_MAX: usize = 16;
/// Bytes of the open paths of one portal group, whose settings must fit into one message.
pub const OPEN_PATHS_BYTES_MAX: usize = 512 * 1024;
/// Networks of one open path.
pub const OPEN_NETWORKS_MAX: usize = 64;
/// Pinned certificates of one web application.
pub const PINS_MAX: usize = 8;
/// Web applications of one portal group.
pub const WEB_APPLICATIONS_MAX: usize = 1_000;
/// Characters in the title of a web application.
pub const TITLE_CHARS_MAX: usize = 64;
/// Characters in the description of a web application.
pub const DESCRIPTION_CHARS_MAX: usize = 200;
/// Other origins that one web application trusts.
pub const TRUSTED_ORIGINS_MAX: usize = 8;
/// Requests of one user that can wait for an answer.
pub const REQUESTS_PER_USER_MAX: usize = 20;
/// Devices of one user that wait for approval.
pub const UNAPPROVED_DEVICES_MAX: usize = 5;
/// How long a request for access waits for an answer, and an answer is kept after it has ended, in milliseconds.
pub const REQUEST_MS: u64 = 30 * 24 * 3_600_000;
/// Lifetime of a login by one-time code, in milliseconds.
pub const CODE_LOGIN_MS: u64 = 7 * 24 * 3_600_000;
/// Uses of a one-time code that an `enroller` makes.
pub const CODE_USES_MAX: u32 = 10;
/// Lifetime of a one-time code that an `enroller` makes, in days.
pub const CODE_DAYS_MAX: u64 = 30;
/// Passkeys of one account.
pub const PASSKEYS_MAX: usize = 10;
/// How long after signing in a user may add or remove passkeys, in milliseconds.
pub const FRESH_LOGIN_MS: u64 = 10 * 60_000;
/// Failed attempts with a password after which an account is locked.
pub const PASSWORD_ATTEMPTS: u32 = 5;
/// The first lock-out, in milliseconds. Each further one lasts twice as long.
pub const LOCK_OUT_MS: u64 = 15 * 60_000;
/// The longest lock-out, in milliseconds.
pub const LOCK_OUT_MS_MAX: u64 = 24 * 3_600_000;
/// Pairs of holders that one command settles.
pub const SETTLED_PAIRS_MAX: usize = 100_000;
/// Users that one command invites.
pub const INVITATIONS_MAX: usize = 10_000;
/// Different groups that those users join.
pub const INVITED_GROUPS_MAX: usize = 1_000;
/// Groups that one command changes for a local user.
pub const GROUP_CHANGES_MAX: usize = 100;
/// Sources that one `reporter` token can report for.
pub const REPORTER_SOURCES_MAX: usize = 32;
/// Longest lifetime of an administrator's login, in milliseconds.
pub const ADMIN_LOGIN_MS_MAX: u64 = 12 * 3_600_000;
/// How long a user has to enter the code of a login, in milliseconds.
pub const LOGIN_CODE_MS: u64 = 600_000;
/// Logins with a code that can be waiting at once.
pub const LOGIN_CODES_MAX: usize = 20_000;
/// Open alerts of all destinations together. The leader keeps further ones in memory.
pub const OPEN_ALERTS_MAX: usize = 100_000;
/// Bytes of one open alert.
pub const OPEN_ALERT_BYTES_MAX: usize = 8 * 1024;
/// Bytes of one sealed secret.
pub const SECRET_BYTES_MAX: usize = 64 * 1024;
/// Secret fields of one object.
pub const SECRET_FIELDS_MAX: usize = 16;
/// Bytes of a cluster key sealed for one broker.
pub const KEY_SHARE_BYTES_MAX: usize = 256;
/// Outcomes kept per proposing client for retries.
pub const DEDUPE_WINDOW: u64 = 1_024;
/// Idle time after which a proposing client is forgotten, in milliseconds.
pub const CLIENT_IDLE_MS_MAX: u64 = 24 * 3_600_000;
/// Proposing clients remembered per broker, one for each of its boots. Beyond this, the client idle for longest is
/// forgotten.
pub const CLIENTS_PER_BROKER_MAX: usize = 256;
/// Availability changes in one command.
pub const AVAILABILITY_CHANGES_MAX: usize = 1_000;
/// Unreachable targets that one connector reports.
pub const DOWN_TARGETS_MAX: usize = 1_000;
/// Cursors in one command.
pub const CURSORS_MAX: usize = 256;
/// Shortest freshness lease that can be set, in milliseconds: `4 x election_timeout_max + 1.5 s` of the `lan` preset.
/// The leader rejects a lease that is too short for its own preset.
pub const LEASE_MS_MIN: u64 = 2_700;
/// The freshness lease of a new cluster, in milliseconds.
pub const LEASE_MS_DEFAULT: u64 = 10_000;
/// How long flows are held after the lease expires, in milliseconds.
pub const HOLD_MS_DEFAULT: u64 = 30_000;
/// How long a connector holds a session that has lost its path, unless its segment says otherwise, in seconds.
pub const SEGMENT_HOLD_S_DEFAULT: u32 = 120;
/// The longest time that a segment can set for that.
pub const SEGMENT_HOLD_S_MAX: u32 = 86_400;
/// Bytes in the path of a health check.
pub const CHECK_PATH_BYTES_MAX: usize = 256;
/// Largest weight of an application's connector group.
pub const WEIGHT_MAX: u32 = 1_000;
/// Default time for a broker to drain, in milliseconds: 8 hours.
pub const DRAIN_MS_DEFAULT: u64 = 8 * 3_600_000;
/// Longest time for a broker to drain, in milliseconds: 30 days.
pub const DRAIN_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Default retention period of the event journal, in milliseconds: 30 days.
pub const JOURNAL_KEEP_MS_DEFAULT: u64 = 30 * 24 * 3_600_000;
/// Shortest retention period of the event journal, in milliseconds.
pub const JOURNAL_KEEP_MS_MIN: u64 = 60_000;
/// The journal's chained hash is recorded at every event whose sequence number is a multiple of this.
pub const JOURNAL_MARK_EVERY: u64 = 256;
/// Posture profiles in the cluster: each decision about a session evaluates all of them.
pub const POSTURES_MAX: usize = 100;
/// Facts in one report about a device.
pub const FACTS_MAX: usize = 200;
/// Characters in the name or value of a fact.
pub const FACT_CHARS_MAX: usize = 400;
/// Sources that report about one device.
pub const DEVICE_SOURCES_MAX: usize = 8;
/// Shortest age of facts that a profile can require, in seconds.
pub const POSTURE_AGE_S_MIN: u32 = 60;
/// Longest age of facts that a profile can accept, in seconds: 90 days.
pub const POSTURE_AGE_S_MAX: u32 = 90 * 24 * 3_600;
/// How far the clock of a device management system may be ahead, in milliseconds.
pub const REPORT_AHEAD_MS: u64 = 300_000;
/// Bytes of the claims that are stored with one login.
pub const CLAIMS_BYTES_MAX: usize = 8 * 1024;
