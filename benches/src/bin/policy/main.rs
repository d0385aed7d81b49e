//! Measures decisions in an organisation with a million users, and compares them with plain Cedar over the whole policy
//! set. Both must reach the same verdicts.

mod effects;
mod roles;
mod select;
mod simulate;

use std::hint::black_box;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use cedar_policy::{Authorizer, Decision, Entities, Entity, EntityUid, PolicySet};
use selvedge_benches::machine;
use selvedge_benches::machine::{median, p99};
use selvedge_broker::decision::Decider;
use selvedge_domain::decide::VERSION;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, Principal, Request};
use selvedge_domain::rows::{self, Row, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::state::{Meta, RowChange, State};
use selvedge_domain::{Id, spec};

use simulate::SESSIONS;

/// As in a broker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USERS: u64 = 1_000_000;
const GROUPS: u64 = 10_000;
/// Groups that each user is in.
const MEMBERSHIPS: u64 = 8;
const POLICIES: u64 = 10_000;
const POLICIES_FEW: u64 = 10;
const REQUESTS: usize = 1_000_000;
/// Requests that are decided again.
const REPEATED: usize = 10_000;
/// Repeated decisions are timed in blocks: reading the clock would take a visible share of one.
const BLOCK: usize = 32;
/// Requests that plain Cedar decides too.
const COMPARED: usize = 500;
const NOW_MS: u64 = 1_800_000_000_000;
const PORT: u16 = 443;

/// Measures decisions about access, and suggestions of groups.
#[derive(clap::Parser)]
struct Args {
    /// Instead, find the fewest groups for the files in this directory, which have a user and a permission per line
    #[arg(long, value_name = "DIR")]
    roles: Option<PathBuf>,
    /// Instead, measure only the selection of paths
    #[arg(long)]
    select: bool,
    /// Instead, measure only the comparison of states
    #[arg(long)]
    effects: bool,
}

fn main() -> anyhow::Result<()> {
    let Args { roles, select, effects } = clap::Parser::parse();
    println!("machine: {}; selvedge {}", machine::description(), env!("CARGO_PKG_VERSION"));
    if let Some(dir) = roles {
        return roles::measure(&dir);
    }
    if effects {
        println!("RESULT policy {}", effects::measure()?);
        return Ok(());
    }
    let select_slope = select::slope()?;
    if select {
        println!("RESULT policy select_slope={select_slope:.2}");
        return Ok(());
    }
    let effects = effects::measure()?;
    let few = Organisation::new(POLICIES_FEW)?.cold(REQUESTS / 10)?;
    let organisation = Organisation::new(POLICIES)?;
    let cold = organisation.cold(REQUESTS)?;
    let warm = organisation.warm()?;
    let whole_set = organisation.whole_set()?;
    let slope = median(&cold) / median(&few);
    println!("{POLICIES_FEW} policies, first decisions: median {:.1} us, p99 {:.1} us", median(&few), p99(&few));
    println!("{POLICIES} policies, first decisions: median {:.1} us, p99 {:.1} us", median(&cold), p99(&cold));
    println!("{POLICIES} policies, repeated: median {:.1} us, p99 {:.1} us", median(&warm), p99(&warm));
    println!("{POLICIES} policies, plain Cedar: median {:.1} us, p99 {:.1} us", median(&whole_set), p99(&whole_set));
    let (narrow_s, broad_s) = (simulate::seconds(&organisation, false)?, simulate::seconds(&organisation, true)?);
    println!(
        "{SESSIONS} recorded sessions: {narrow_s:.1} s for a change of 100 policies, {broad_s:.1} s for one that concerns everybody"
    );
    println!(
        "RESULT policy cold_p99_us={:.1} warm_p99_us={:.1} slope_10_to_10000={slope:.2} speedup_whole_set={:.0} \
         simulate_s={broad_s:.1} select_slope={select_slope:.2} {effects}",
        p99(&cold),
        p99(&warm),
        median(&whole_set) / median(&cold),
    );
    Ok(())
}

/// Users, groups and segments, with one policy for each of the first groups and segments.
struct Organisation {
    state: State,
    decider: Arc<Decider>,
    texts: Vec<String>,
}

impl Organisation {
    fn new(policies: u64) -> anyhow::Result<Self> {
        let texts: Vec<String> = (0..policies).map(text).collect();
        let mut rows = vec![change(&rows::Cluster { policy_revision: 1, version: VERSION, ..Default::default() })];
        for number in 0..GROUPS {
            let id = Some(group(number));
            let display_name = format!("g{number}");
            rows.push(change(&rows::Group { id, number: small(number)?, display_name, ..Default::default() }));
            rows.push(change(&rows::Segment {
                id: Some(segment(number)),
                name: format!("s{number}"),
                hosts: vec![host(number)],
                ports: vec![rows::PortRange {
                    transport: Transport::Tcp as i32,
                    first: PORT.into(),
                    last: PORT.into(),
                }],
                ..Default::default()
            }));
        }
        for (number, text) in (0..).zip(&texts) {
            rows.push(change(&stored(number, text)?));
        }
        for number in 0..USERS {
            rows.push(change(&rows::User {
                id: Some(user(number)),
                number: small(number)?,
                user_name: format!("u{number}@example.com"),
                active: true,
                groups: groups_of(number).map(small).collect::<Result<_, _>>()?,
                ..Default::default()
            }));
        }
        let state = State::load(Meta::default(), rows)?;
        let decider = Decider::new();
        decider.indexes(&state);
        Ok(Self { state, decider, texts })
    }

    /// Half of the requests come from members of the group that the application's policy permits.
    fn requests(&self, count: usize) -> anyhow::Result<Vec<(u64, u64, Request)>> {
        let mut random = Random(1);
        let request = |_| {
            let about = random.below(self.texts.len() as u64);
            let member = (about + GROUPS - random.below(MEMBERSHIPS) * (GROUPS / MEMBERSHIPS)) % GROUPS;
            let member = member + GROUPS * random.below(USERS / GROUPS);
            let number = if random.below(2) == 0 { member } else { random.below(USERS) };
            let posture = if random.below(4) == 0 { Vec::new() } else { vec!["managed".to_owned()] };
            let auth_time_ms = Some(NOW_MS - random.below(24 * 3_600_000));
            let host = Host::parse(&host(about)).ok().context("host")?;
            let endpoint = Endpoint { host, port: PORT, transport: Transport::Tcp };
            let context = Context { now_ms: NOW_MS, auth_time_ms, posture, ..Default::default() };
            Ok((number, about, Request { principal: Principal::User(user(number)), endpoint, context }))
        };
        (0..count).map(request).collect()
    }

    fn decide(&self, request: &Request) -> bool {
        self.decider.decide(&self.state, request.principal, &request.endpoint, &request.context).allowed
    }

    /// Microseconds of each decision, including the time to load policies that no request has concerned before.
    fn cold(&self, count: usize) -> anyhow::Result<Vec<f64>> {
        let timed = |(_, _, request): &(u64, u64, Request)| {
            let begin = Instant::now();
            black_box(self.decide(request));
            begin.elapsed().as_secs_f64() * 1e6
        };
        Ok(self.requests(count)?.iter().map(timed).collect())
    }

    /// Microseconds per decision of requests that have been decided before.
    fn warm(&self) -> anyhow::Result<Vec<f64>> {
        let requests = self.requests(REPEATED)?;
        // Twice, because a cache that fills up during the first pass starts again.
        for (_, _, request) in requests.iter().chain(&requests) {
            self.decide(request);
        }
        let mut random = Random(2);
        let mut block = |_| {
            let drawn: Vec<_> = (0..BLOCK).map(|_| &requests[random.below(REPEATED as u64) as usize].2).collect();
            let begin = Instant::now();
            for request in drawn {
                black_box(self.decide(request));
            }
            begin.elapsed().as_secs_f64() * 1e6 / BLOCK as f64
        };
        Ok((0..REQUESTS / BLOCK).map(&mut block).collect())
    }

    /// Microseconds of each decision by Cedar's own authoriser over all policies.
    fn whole_set(&self) -> anyhow::Result<Vec<f64>> {
        let set: PolicySet = self.texts.concat().parse()?;
        let authorizer = Authorizer::new();
        let mut samples = Vec::with_capacity(COMPARED);
        let mut allowed = 0;
        for (number, about, request) in self.requests(COMPARED)? {
            let begin = Instant::now();
            let (caller, endpoint) = (uid("User", &format!("u{number}"))?, uid("Endpoint", &host(about))?);
            let groups = groups_of(number).map(|group| uid("Group", &format!("g{group}"))).collect::<Result<_, _>>()?;
            let segments = [uid("Segment", &format!("s{about}"))?].into();
            let entities =
                [Entity::new_no_attrs(caller.clone(), groups), Entity::new_no_attrs(endpoint.clone(), segments)];
            let entities = Entities::from_entities(entities, None)?;
            let context =
                serde_json::json!({ "posture": request.context.posture, "auth_age": request.context.auth_age_s() });
            let context = cedar_policy::Context::from_json_value(context, None)?;
            let asked = cedar_policy::Request::new(caller, uid("Action", "connect")?, endpoint, context, None)?;
            let verdict = authorizer.is_authorized(&asked, &set, &entities).decision() == Decision::Allow;
            samples.push(begin.elapsed().as_secs_f64() * 1e6);
            ensure!(verdict == self.decide(&request), "plain Cedar decides otherwise: {request:?}");
            allowed += usize::from(verdict);
        }
        ensure!(allowed > 0 && allowed < COMPARED, "{allowed} of {COMPARED} requests were allowed");
        println!("plain Cedar agrees on {COMPARED} requests, of which {allowed} are allowed");
        Ok(samples)
    }
}

/// One of four kinds of policy.
fn text(number: u64) -> String {
    let condition = match number % 4 {
        0 => "context.posture.containsAll([\"managed\"])",
        1 => "context has auth_age && context.auth_age < 43200",
        _ => "true",
    };
    format!(
        "permit(principal in Group::\"g{number}\", action == Action::\"connect\", resource in Segment::\"s{number}\") \
         when {{ {condition} }};\n"
    )
}

/// The row that `apply` would store.
fn stored(number: u64, text: &str) -> anyhow::Result<rows::Policy> {
    let name = format!("p{number}");
    let compiled = policy::compile(&spec::Policy { name: name.clone(), cedar: text.to_owned(), ..Default::default() })?;
    let reference = |reference: selvedge_domain::command::PolicyReference| {
        let id = if reference.kind == "Group" { group(number) } else { segment(number) };
        rows::Reference { kind: reference.kind, id: Some(id), name: reference.name, ..Default::default() }
    };
    Ok(rows::Policy {
        id: Some(Id::new(4, number)),
        name,
        source: text.to_owned(),
        template: compiled.template,
        references: compiled.references.into_iter().map(reference).collect(),
        ..Default::default()
    })
}

fn change<R: Row>(row: &R) -> RowChange {
    RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
}

fn user(number: u64) -> Id {
    Id::new(1, number)
}

fn group(number: u64) -> Id {
    Id::new(2, number)
}

fn segment(number: u64) -> Id {
    Id::new(3, number)
}

fn host(number: u64) -> String {
    format!("app{number}.internal")
}

fn groups_of(user: u64) -> impl Iterator<Item = u64> {
    (0..MEMBERSHIPS).map(move |at| (user + at * (GROUPS / MEMBERSHIPS)) % GROUPS)
}

fn small(number: u64) -> anyhow::Result<u32> {
    Ok(u32::try_from(number)?)
}

fn uid(kind: &str, id: &str) -> anyhow::Result<EntityUid> {
    Ok(EntityUid::from_type_name_and_id(kind.parse()?, cedar_policy::EntityId::new(id)))
}

/// SplitMix64: the same requests in every run.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }
}
