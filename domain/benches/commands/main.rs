//! Measures how long the leader takes to decide each command, with a quarter of the full size and with all of it. For the
//! full size, it also prints the size of the entry, and how long a follower takes to apply that.
//!
//! Four times the size should take about four times as long; a quadratic step takes sixteen times. The last column is a
//! hash of the outcome, state and journal, which an optimisation must leave unchanged.
//!
//! Arguments: the full size (10,000 by default), then the names of the scenarios to run (all by default).

mod applications;
mod machines;
mod people;

use anyhow::{Context as _, Result};
use selvedge_domain::testing::{NODE, Replica, apply, group_objects, objects};
use selvedge_domain::{Actor, Body, Changes, Command, Id, Outcome, entry, sha256};

type Scenario = fn(&mut Bench);

const SCENARIOS: [(&str, Scenario); 9] = [
    ("applications", applications::administrator),
    ("leads", applications::lead),
    ("publishing", applications::publishing),
    ("lists", people::lists),
    ("large", people::large),
    ("invitations", people::invitations),
    ("directory", people::directory),
    ("logins", people::logins),
    ("machines", machines::machines),
];

fn main() -> Result<()> {
    // Cargo adds `--bench`.
    let mut arguments = std::env::args().skip(1).filter(|it| it != "--bench");
    let size: usize = arguments.next().map_or(Ok(10_000), |it| it.parse()).context("the size must be a number")?;
    anyhow::ensure!((400..=10_000).contains(&size), "the size must be between 400 and 10000");
    let wanted = Vec::from_iter(arguments);
    let is_known = |name: &String| SCENARIOS.iter().any(|(known, _)| known == name);
    anyhow::ensure!(wanted.iter().all(is_known), "the scenarios are {:?}", SCENARIOS.map(|(name, _)| name));
    println!(
        "{:<72} {:>8} {:>8} {:>6} {:>8} {:>12}  result",
        "CPU time in ms",
        format!("n={}", size / 4),
        format!("n={size}"),
        "ratio",
        "follower",
        "entry bytes"
    );
    let mut slowest_ms = 0;
    for (_, scenario) in SCENARIOS.iter().filter(|(name, _)| wanted.is_empty() || wanted.iter().any(|it| it == name)) {
        let [small, large] = [size / 4, size].map(|n| Bench::run(n, *scenario));
        for (small, large) in small.iter().zip(&large) {
            let ratio = large.cpu_ms as f64 / small.cpu_ms.max(1) as f64;
            let Sample { name, cpu_ms, follower_ms, entry_bytes, result } = large;
            println!(
                "{name:<72} {:>8} {cpu_ms:>8} {ratio:>6.1} {follower_ms:>8} {entry_bytes:>12}  {result}",
                small.cpu_ms
            );
            slowest_ms = slowest_ms.max(large.cpu_ms);
        }
    }
    println!("RESULT slowest_ms={slowest_ms}");
    Ok(())
}

/// Returns true if a scenario measures this kind of command. A new kind needs a scenario, unless its work is bounded.
fn is_measured(body: &Body) -> bool {
    use Body::*;
    match body {
        Apply(_)
        | Publish(_)
        | RewindTime(_)
        | RecoverFromTheft(_)
        | SetLimit(_)
        | Forget(_)
        | CreateUser(_)
        | ReplaceUser(_)
        | DeleteUser(_)
        | CreateGroup(_)
        | ChangeGroup(_)
        | DeleteGroup(_)
        | PutDirectory(_)
        | AddUser(_)
        | InviteUsers(_)
        | ChangeUser(_)
        | RecordMail(_)
        | SetGroupRole(_)
        | SetEndDate(_)
        | Expire(_)
        | LogIn(_)
        | LogOut(_)
        | ProviderLogout(_)
        | ConfirmLogins(_)
        | SignOutUser(_)
        | AskLoginCode(_)
        | SettleNames(_)
        | RevokeMade(_)
        | AdoptMade(_)
        | RevokeToken(_)
        | Enrol(_)
        | Retire(_)
        | DeleteConnector(_)
        | DeleteRevoked(_)
        | RequestReadmission(_)
        | RemoveEnded(_)
        | Availability(_)
        | RecordSightings(_)
        | Locate(_)
        | RecordAlerts(_)
        | CutSessions(_)
        | ReportFacts(_)
        | AssignAddress(_)
        | ChangeUpdates(_)
        | AdvanceUpdate(_)
        | AddSecretKey(_)
        | ResealSecrets(_)
        | RemoveBroker(_)
        | CreateEnrolKey(_) => true,
        // A few rows, found by their keys.
        Misnamed(())
        | InitCluster(_)
        | Tick(())
        | DrainBroker(_)
        | PutSettings(_)
        | CompactJournal(_)
        | KeepJournal(_)
        | SetAutopilot(_)
        | GrantOffline(_)
        | MarkAudited(_)
        | SetTime(_)
        | CreateToken(_)
        | ChangeDirectory(_)
        | RecordProvisioning(_)
        | Suspend(_)
        | RecoverOwner(_)
        | ChangeSync(_)
        | MoveConnector(_)
        | Release(_)
        | RevokeEnrolKey(_)
        | CertificateIssued(_)
        | MoveCursors(_)
        | PutCheckpointKey(_)
        | ReportRollback(_)
        | AnswerLoginCode(_)
        | AcceptInvitation(_)
        | UseAccount(_)
        | SetPhoneAccess(_)
        | SetPhoneKey(_)
        | OrderCertificate(_)
        | ReportInventory(_)
        | SetMode(_)
        | ConfirmMode(_)
        | PublishSigningKey(_)
        | Join(_)
        | Leave(_) => false,
        // One pass over the rows of the brokers, of one portal group or of one user.
        RegisterClient(_) | PutBroker(_) | Revoke(_) | PutSealingKey(_) | ShareSecretKey(_) | ChangeCa(_)
        | ShareChallenge(_) | LogOutBrowser(_) | Disable(_) | RequestAccess(_) | AnswerAccess(_) | AddPhone(_)
        | ChangePasskeys(_) | ChangePassword(_) | ApproveDevice(_) | RevokePortalToken(_) => false,
        // Depends on the migration of a later release.
        RaiseMinVersion(_) => false,
        // At most six keys.
        AddServerKey(_) | SwitchServerKey(_) | DropServerKey(_) => false,
        // A few rows, and the binding of a new workload that `CreateEnrolKey` measures.
        Readmit(_) | CreatePortalToken(_) => false,
        #[cfg(feature = "next")]
        RenameToken(_) => false,
    }
}

struct Sample {
    name: &'static str,
    cpu_ms: u64,
    follower_ms: u64,
    entry_bytes: usize,
    result: String,
}

/// The state of one scenario. Every command must succeed.
struct Bench {
    /// The size: at 10,000, transactions, lists and imports are at their limits.
    n: usize,
    replica: Replica,
    owner: Actor,
    samples: Vec<Sample>,
}

impl Bench {
    fn run(n: usize, scenario: Scenario) -> Vec<Sample> {
        let replica = Replica::new();
        let mut bench = Self { n, owner: replica.owner(), replica, samples: Vec::new() };
        bench.prepare(bench.owner.clone(), apply(group_objects()));
        scenario(&mut bench);
        bench.samples
    }

    /// Applies a command without measuring it, and returns the IDs that it created.
    #[track_caller]
    fn prepare(&mut self, actor: Actor, body: Body) -> Vec<Id> {
        let command = Command::new(actor, NODE, None, body);
        match self.replica.state.apply(self.replica.now_ms, &command, &mut Changes::default()) {
            Outcome::Done { ids, .. } => ids,
            Outcome::Refused(rejected) => panic!("rejected: {rejected}"),
        }
    }

    /// Applies YAML objects as the owner, without measuring that.
    #[track_caller]
    fn configure(&mut self, documents: impl IntoIterator<Item = impl ToString>) -> Vec<Id> {
        self.prepare(self.owner.clone(), configuration(documents))
    }

    /// Measures a command, and keeps its changes.
    #[track_caller]
    fn keep(&mut self, name: &'static str, actor: Actor, body: Body) -> Vec<Id> {
        assert!(is_measured(&body), "update `is_measured` for `{name}`");
        let command = Command::new(actor, NODE, None, body);
        let mut changes = Changes::default();
        let mut follower = self.replica.state.clone();
        let before_ms = cpu_ms();
        let outcome = self.replica.state.apply(self.replica.now_ms, &command, &mut changes);
        let entry = entry::encode(&follower, &mut self.replica.state, &mut changes, entry::Name::default());
        let decided_ms = cpu_ms();
        assert_eq!(follower.apply_entry(&entry, &mut Changes::default()), Ok(entry::Effect::Applied), "{name}");
        let follower_ms = cpu_ms() - decided_ms;
        let Outcome::Done { ids, .. } = outcome else { panic!("{name}: {outcome:?}") };
        let meta = self.replica.state.meta();
        let hash = sha256(&[&meta.state_hash, &meta.journal_hash, format!("{ids:?}").as_bytes()]);
        self.samples.push(Sample {
            name,
            cpu_ms: decided_ms - before_ms,
            follower_ms,
            entry_bytes: entry.len(),
            result: hex::encode(&hash[..4]),
        });
        ids
    }

    /// Measures a command, and discards its changes.
    #[track_caller]
    fn measure(&mut self, name: &'static str, actor: Actor, body: Body) {
        let before = self.replica.state.clone();
        self.keep(name, actor, body);
        self.replica.state = before;
    }
}

fn configuration(documents: impl IntoIterator<Item = impl ToString>) -> Body {
    apply(documents.into_iter().flat_map(|document| objects(&document.to_string())).collect())
}

/// `PREFIX0`, `PREFIX1` and so on.
fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{prefix}{at}")).collect()
}

/// A distinct hash of a secret or key.
fn secret(kind: &str, number: usize) -> Vec<u8> {
    sha256(&[format!("{kind}{number}").as_bytes()]).to_vec()
}

/// This thread's CPU time, which other work on the machine changes less than elapsed time.
fn cpu_ms() -> u64 {
    // The kernel updates the counter when the thread leaves the processor.
    std::thread::yield_now();
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("the benchmark needs Linux");
    text.split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).expect("the first field is in nanoseconds") / 1_000_000
}
