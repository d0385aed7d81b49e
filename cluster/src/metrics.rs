//! Names of this crate's metrics.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

/// Votes and leaderships that the autopilot has moved while this broker led.
pub const AUTOPILOT_CHANGES_TOTAL: &str = "selvedge_cluster_autopilot_changes_total";
/// Commands that this leader refused because the credential did not belong to their actor.
pub const CREDENTIALS_REFUSED_TOTAL: &str = "selvedge_cluster_credentials_refused_total";
/// Commands proposed on this broker, by `outcome` (`done`, `refused`, `unknown`, `busy`, `no_room`, `unavailable`).
pub const PROPOSALS_TOTAL: &str = "selvedge_cluster_proposals_total";
/// Time from proposal to answer.
pub const PROPOSAL_SECONDS: &str = "selvedge_cluster_proposal_seconds";
/// CPU time of the trial of a command.
pub const TRIAL_SECONDS: &str = "selvedge_cluster_trial_seconds";
/// Commands refused in their trial or by this leader, by `reason` (`slow`, `large`, `panic`).
pub const TRIALS_REFUSED_TOTAL: &str = "selvedge_cluster_trials_refused_total";
/// Time that this leader took to decide the commands of one entry.
pub const DECIDE_SECONDS: &str = "selvedge_cluster_decide_seconds";
/// Size of the entries that this leader wrote.
pub const ENTRY_BYTES: &str = "selvedge_cluster_entry_bytes";
/// Entries that changed nothing, because they were decided on another state.
pub const VOID_ENTRIES_TOTAL: &str = "selvedge_cluster_void_entries_total";
/// Commands per entry.
pub const ENTRY_COMMANDS: &str = "selvedge_cluster_entry_commands";
/// Commands waiting on the leader to be put into an entry.
pub const QUEUE_COMMANDS: &str = "selvedge_cluster_queue_commands";
/// Commands that this leader answered busy because too many of the same broker were waiting.
pub const QUEUE_REFUSED_TOTAL: &str = "selvedge_cluster_queue_refused_total";
/// Time to apply and publish one batch of entries.
pub const APPLY_SECONDS: &str = "selvedge_cluster_apply_seconds";
/// Index of the last entry applied.
pub const APPLIED_INDEX: &str = "selvedge_cluster_applied_index";
/// Index of the last entry enforced.
pub const ENFORCED_INDEX: &str = "selvedge_cluster_enforced_index";
/// Time from publishing a state to enforcing it.
pub const ENFORCE_SECONDS: &str = "selvedge_cluster_enforce_seconds";
/// 1 while this broker leads.
pub const LEADER: &str = "selvedge_cluster_leader";
/// Term of the last known leader.
pub const TERM: &str = "selvedge_cluster_term";
/// Time left on the freshness lease.
pub const LEASE_LEFT_SECONDS: &str = "selvedge_cluster_lease_left_seconds";
/// Renewals of the freshness lease, by `outcome` (`renewed`, `failed`).
pub const LEASE_RENEWALS_TOTAL: &str = "selvedge_cluster_lease_renewals_total";
/// Calls refused on the peer listener, by `reason` (`handshake`, `host`, `connections`, `cluster`, `epoch`, `node`,
/// `removed`, `role`, `forgot`, `claim`, `doubt`).
pub const PEER_REFUSED_TOTAL: &str = "selvedge_cluster_peer_refused_total";
/// Snapshots, by `kind` (`built`, `sent`, `installed`).
pub const SNAPSHOTS_TOTAL: &str = "selvedge_cluster_snapshots_total";
/// Entries by which another member lags, by `node`; 0 except on the leader. Members are bounded, so this label is too.
pub const PEER_LAG_ENTRIES: &str = "selvedge_cluster_peer_lag_entries";
/// Time since another member last answered the leader, by `node`; 0 except on the leader.
pub const PEER_SILENT_SECONDS: &str = "selvedge_cluster_peer_silent_seconds";
/// Brokers that this one reaches only through another.
pub const PEER_DETOURS: &str = "selvedge_cluster_peer_detours";
/// Entries applied here but not yet enforced.
pub const ENFORCED_LAG_ENTRIES: &str = "selvedge_cluster_enforced_lag_entries";
/// Time since a snapshot was last built or installed here, or since the start if there was none.
pub const SNAPSHOT_AGE_SECONDS: &str = "selvedge_cluster_snapshot_age_seconds";
/// Growth of the log since the last snapshot was begun, or since the start.
pub const LOG_SINCE_SNAPSHOT_BYTES: &str = "selvedge_cluster_log_since_snapshot_bytes";
/// This machine's wall clock minus cluster time.
pub const TIME_SKEW_SECONDS: &str = "selvedge_cluster_time_skew_seconds";
/// Distance of this leader's wall clock from the voters' median, milliseconds.
pub const CLOCK_OFFSET_MS: &str = "selvedge_cluster_clock_offset_milliseconds";

/// How full the fullest database disk is, percent.
pub const DISK_USED_PERCENT: &str = "selvedge_cluster_disk_used_percent";
/// Age of the oldest pending write to the log or the state.
pub const DISK_WAITING_SECONDS: &str = "selvedge_cluster_disk_waiting_seconds";
/// 1 while a disk of this broker is slow or stalled.
pub const DISK_SLOW: &str = "selvedge_cluster_disk_slow";
/// Number of times that another broker's state was found to differ from this one's.
pub const STATE_DIFFERS_TOTAL: &str = "selvedge_cluster_state_differs_total";

/// Watchers of the event stream.
pub const WATCHERS: &str = "selvedge_cluster_watchers";
/// Watchers disconnected because they took nothing for too long.
pub const WATCHERS_CUT_TOTAL: &str = "selvedge_cluster_watchers_cut_total";
/// The earliest time whose state this broker can rebuild.
pub const HISTORY_OLDEST: &str = "selvedge_cluster_history_oldest_timestamp_seconds";
/// Size of the history on this broker.
pub const HISTORY_BYTES: &str = "selvedge_cluster_history_bytes";
/// Events before an installed snapshot that have yet to be fetched.
pub const JOURNAL_MISSING_ROWS: &str = "selvedge_cluster_journal_missing_rows";
/// Number of times that another broker's older events did not match this cluster's.
pub const JOURNAL_DIFFERS_TOTAL: &str = "selvedge_cluster_journal_differs_total";
/// Events before an installed snapshot that were fetched.
pub const JOURNAL_FETCHED_ROWS_TOTAL: &str = "selvedge_cluster_journal_fetched_rows_total";

/// 1 while users, devices, workloads or connectors are on hold after a restore.
pub const RESTORED_HELD: &str = "selvedge_cluster_restored_held";

/// Describes the metrics to the recorder.
pub fn describe() {
    describe_counter!(
        CREDENTIALS_REFUSED_TOTAL,
        "commands and membership changes refused by this leader because of their credential"
    );
    describe_counter!(PROPOSALS_TOTAL, "commands proposed on this broker, by outcome");
    describe_histogram!(PROPOSAL_SECONDS, Unit::Seconds, "time from proposal to response");
    describe_histogram!(TRIAL_SECONDS, Unit::Seconds, "CPU time to try a command before it is proposed");
    describe_counter!(TRIALS_REFUSED_TOTAL, "commands refused because they take too long, change too much or panic");
    describe_histogram!(
        DECIDE_SECONDS,
        Unit::Seconds,
        "time that this leader took to decide the commands of one entry"
    );
    describe_histogram!(ENTRY_BYTES, Unit::Bytes, "size of the entries that this leader wrote");
    describe_counter!(VOID_ENTRIES_TOTAL, "entries that changed nothing, because they were decided on another state");
    metrics::counter!(VOID_ENTRIES_TOTAL).increment(0);
    describe_gauge!(DISK_SLOW, "1 while a disk of this broker is slow or stalled");
    describe_histogram!(ENTRY_COMMANDS, Unit::Count, "commands per entry");
    describe_gauge!(QUEUE_COMMANDS, Unit::Count, "commands waiting to be put into an entry");
    describe_counter!(
        QUEUE_REFUSED_TOTAL,
        "commands rejected by this leader because too many from one broker were queued"
    );
    describe_histogram!(APPLY_SECONDS, Unit::Seconds, "time to apply and publish one batch of entries");
    describe_gauge!(APPLIED_INDEX, "index of the last entry applied");
    describe_gauge!(ENFORCED_INDEX, "index of the last entry enforced");
    describe_histogram!(ENFORCE_SECONDS, Unit::Seconds, "time from publishing a state to enforcing it");
    describe_gauge!(WATCHERS, Unit::Count, "watchers of the event stream");
    describe_counter!(WATCHERS_CUT_TOTAL, "watchers of the event stream disconnected because they were too slow");
    describe_gauge!(
        HISTORY_OLDEST,
        Unit::Seconds,
        "Unix time before which this broker has no history; 0 if it has all"
    );
    describe_gauge!(HISTORY_BYTES, Unit::Bytes, "size of the history on this broker, before compression");
    describe_gauge!(JOURNAL_MISSING_ROWS, Unit::Count, "older events that this broker has yet to fetch from others");
    describe_counter!(JOURNAL_FETCHED_ROWS_TOTAL, "older events that this broker fetched from others");
    describe_gauge!(RESTORED_HELD, "1 while identities are quarantined after a restore");
    describe_counter!(
        JOURNAL_DIFFERS_TOTAL,
        "number of times that another broker's older events did not match this cluster's"
    );
    describe_gauge!(LEADER, "1 while this broker is the leader");
    describe_gauge!(TERM, "term of the last known leader");
    describe_gauge!(LEASE_LEFT_SECONDS, Unit::Seconds, "time left on the freshness lease");
    describe_counter!(LEASE_RENEWALS_TOTAL, "renewals of the freshness lease, by outcome");
    describe_counter!(PEER_REFUSED_TOTAL, "calls refused on the peer listener, by reason");
    describe_gauge!(DISK_USED_PERCENT, Unit::Percent, "how full the fullest database disk is");
    describe_gauge!(DISK_WAITING_SECONDS, Unit::Seconds, "age of the oldest pending write to the log or the state");
    describe_counter!(STATE_DIFFERS_TOTAL, "number of times that another broker's state was found to differ");
    describe_counter!(SNAPSHOTS_TOTAL, "snapshots, by kind");
    describe_gauge!(PEER_LAG_ENTRIES, Unit::Count, "entries by which another member lags, on the leader");
    describe_gauge!(PEER_SILENT_SECONDS, Unit::Seconds, "time since another member last answered, on the leader");
    describe_gauge!(PEER_DETOURS, Unit::Count, "brokers that this one reaches only through another");
    describe_gauge!(ENFORCED_LAG_ENTRIES, Unit::Count, "entries applied here but not yet enforced");
    describe_gauge!(SNAPSHOT_AGE_SECONDS, Unit::Seconds, "time since the last snapshot here, or since the start");
    describe_gauge!(LOG_SINCE_SNAPSHOT_BYTES, Unit::Bytes, "growth of the log since the last snapshot");
    describe_gauge!(TIME_SKEW_SECONDS, Unit::Seconds, "this machine's wall clock minus cluster time");
    describe_gauge!(CLOCK_OFFSET_MS, Unit::Milliseconds, "distance from the median of the voters' wall clocks");
    describe_counter!(AUTOPILOT_CHANGES_TOTAL, Unit::Count, "promotions, demotions and transfers by the autopilot");
    // Start at 0, so that the first one shows as an increase.
    metrics::counter!(AUTOPILOT_CHANGES_TOTAL).increment(0);
    metrics::counter!(STATE_DIFFERS_TOTAL).increment(0);
    metrics::counter!(JOURNAL_DIFFERS_TOTAL).increment(0);
    for outcome in ["done", "refused", "unknown", "busy", "unavailable"] {
        metrics::counter!(PROPOSALS_TOTAL, "outcome" => outcome).increment(0);
    }
    for reason in ["slow", "large", "panic"] {
        metrics::counter!(TRIALS_REFUSED_TOTAL, "reason" => reason).increment(0);
    }
    for outcome in ["renewed", "failed"] {
        metrics::counter!(LEASE_RENEWALS_TOTAL, "outcome" => outcome).increment(0);
    }
    let calls = ["cluster", "epoch", "node", "removed", "role", "forgot", "claim", "doubt"];
    for reason in ["handshake", "host", "connections"].into_iter().chain(calls) {
        metrics::counter!(PEER_REFUSED_TOTAL, "reason" => reason).increment(0);
    }
}
