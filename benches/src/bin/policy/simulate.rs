//! Evaluates a million recorded sessions under a changed configuration.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use selvedge_broker::audit::{About, Candidate, DecisionInputs, Initiator, Party, Record, SessionOpen, index_all};
use selvedge_broker::simulation::Simulation;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{Context, Inputs, Principal};
use selvedge_domain::state::{Meta, State};
use selvedge_domain::{Id, rows, sha256};
use selvedge_storage::audit::{Journal, Options, StreamId};

use crate::{GROUPS, MEMBERSHIPS, NOW_MS, Organisation, PORT, Random, USERS, change, host, stored, user};

/// Recorded sessions.
pub const SESSIONS: u64 = 1_000_000;
/// Logins that they belong to.
const LOGINS: u64 = 100_000;
/// Policies that the narrow change affects.
const CHANGED: u64 = 100;
/// Records between waits for the disk.
const BATCH: u64 = 1_000;

/// Time to simulate a change. A broad one concerns every session, a narrow one about one in a hundred.
pub fn seconds(organisation: &Organisation, is_broad: bool) -> anyhow::Result<f64> {
    let dir = tempfile::tempdir()?;
    let journal = Journal::open(&dir.path().join("audit"), StreamId { broker: 1, boot: 1 }, Options::default())?;
    record(organisation, &journal)?;
    let before = Arc::new(organisation.state.clone());
    let mut rows: Vec<_> = before.all_rows().collect();
    if is_broad {
        let text = "forbid(principal, action, resource) when { context has auth_age && context.auth_age > 36000 };";
        rows.push(change(&stored(GROUPS, text)?));
    } else {
        for number in 0..CHANGED {
            rows.push(change(&rows::Policy {
                mode: rows::PolicyMode::Simulate as i32,
                ..stored(number, &crate::text(number))?
            }));
        }
    }
    let after = Arc::new(State::load(Meta::default(), rows)?);
    let begin = Instant::now();
    let simulated = Simulation::new(before, after, NOW_MS).run(&journal, Default::default(), 0)?;
    let seconds = begin.elapsed().as_secs_f64();
    let changed = simulated.newly_allowed + simulated.newly_denied;
    ensure!(
        simulated.unchanged + changed == SESSIONS && changed > 0 && !simulated.more,
        "{} of {SESSIONS} sessions were evaluated",
        simulated.unchanged + changed
    );
    println!("{} newly denied, {} unchanged", simulated.newly_denied, simulated.unchanged);
    Ok(seconds)
}

/// Writes what a broker would have recorded: each user logs in once and opens ten sessions.
fn record(organisation: &Organisation, journal: &Journal) -> anyhow::Result<()> {
    let (mut random, mut last) = (Random(3), None);
    for login in 0..LOGINS {
        let number = login * (USERS / LOGINS);
        let context = Context {
            auth_time_ms: Some(NOW_MS - random.below(12 * 3_600_000)),
            posture: vec!["managed".to_owned()],
            ..Context::default()
        };
        let inputs = serde_json::to_value(Inputs::of(&organisation.state, Principal::User(user(number)), &context))?;
        let hash = hex(&sha256(&[inputs.to_string().as_bytes()]));
        let record = Record::DecisionInputs(Box::new(DecisionInputs { hash: hash.clone(), inputs }));
        last = Some(journal.append(NOW_MS, &record.to_json()?)?);
        for _ in 0..SESSIONS / LOGINS {
            let about = (number + random.below(MEMBERSHIPS) * (GROUPS / MEMBERSHIPS)) % GROUPS;
            let record = Record::SessionOpen(Box::new(open(number, about, &hash)?));
            last = Some(journal.append(NOW_MS, &record.to_json()?)?);
        }
        if login.is_multiple_of(BATCH) {
            last.take().map_or(Ok(()), |last| last.wait())?;
        }
    }
    last.map_or(Ok(()), |last| last.wait())?;
    // Brokers do this in the background.
    index_all(journal)?;
    Ok(())
}

fn open(number: u64, about: u64, inputs: &str) -> anyhow::Result<SessionOpen> {
    let host = Host::parse(&host(about)).ok().context("host")?;
    let party = Party {
        forwarded: None,
        site: String::new(),
        address: String::new(),
        initiator: Initiator::Person,
        principal: format!("user/{}", user(number)),
        name: format!("u{number}@example.com"),
        presenter: format!("spiffe://example.com/client/5-{number}"),
        presenter_name: format!("laptop-{number}"),
        source: "192.0.2.7".to_owned(),
        platform: "linux".to_owned(),
        country: String::new(),
        directory: "people".to_owned(),
        token: String::new(),
        open_path: String::new(),
        portal: String::new(),
        join_rule: String::new(),
        claims: Default::default(),
    };
    Ok(SessionOpen {
        session: format!("{number:032x}"),
        about: About {
            party,
            host: host.to_string(),
            port: PORT,
            transport: "tcp".to_owned(),
            segment: crate::segment(about).to_string(),
            segment_name: format!("s{about}"),
            policies: vec![format!("p{about}")],
            connector: "6-1".to_owned(),
            connector_name: "dc-1".to_owned(),
            started_ms: NOW_MS,
            trace: format!("{number:032x}"),
            destination: String::new(),
            segment_group: String::new(),
            connector_address: "192.0.2.8".to_owned(),
            offline: false,
        },
        position: Id::new(1, 1),
        revision: 1,
        simulated: None,
        candidates: vec![Candidate { broker: 1, connector: "6-1".to_owned(), cost_ms: 12.5, lost: String::new() }],
        decided_ms: NOW_MS,
        inputs: inputs.to_owned(),
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
