//! Compares `explain`, now and in the past, with the real decision in every circumstance, over random histories.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_broker_web::testing::Server;
use selvedge_domain::command::LogIn;
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Claimed, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{ClaimValues, Directory, Login, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::{Asker, Body, State, end_date};
use serde_json::{Value, json};

use super::verdicts::{EXPLAIN, apply, company, get, laptop, post};

const CONDITIONS: [&str; 10] = [
    "attributes: {teams: [green]}",
    "attributes: {teams: [blue]}",
    "network: [10.0.0.0/8]",
    "network: [10.1.0.0/16]",
    "country: [DE]",
    "platform: [linux]",
    "login_method: [mfa]",
    "login_method: [mfa], network: [10.0.0.0/8]",
    "attributes: {teams: [red]}",
    "attributes: {teams: [red, blue]}",
];
const METHODS: [&str; 2] = ["pwd", "mfa"];
const TEAMS: [&[&str]; 8] = [
    &["other"],
    &["red"],
    &["green"],
    &["blue"],
    &["red", "green"],
    &["red", "blue"],
    &["green", "blue"],
    &["red", "green", "blue"],
];

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_is_true_in_every_circumstance_now_and_in_the_past() {
    let mut kinds = BTreeSet::new();
    for seed in 0..if std::env::var_os("SELVEDGE_LONG").is_some() { 100 } else { 3 } {
        let mut random = StdRng::seed_from_u64(seed);
        let server = company(&format!("when: {{{}}}", CONDITIONS[seed as usize % CONDITIONS.len()])).await;
        apply(
            &server,
            "{kind: Directory, name: corp, issuer: 'https://id.test', client_id: c, claims: {teams: teams}}",
        )
        .await;
        let mut history = Vec::new();
        for step in 0..10 {
            change(&server, step, &mut random).await;
            let cluster = &server.context.cluster;
            let moment = (cluster.state(), cluster.now_ms());
            kinds.insert(check(&get(&server, &format!("{EXPLAIN}&policy_only=true")).await, &moment, seed));
            // The next change must have a later time.
            while cluster.now_ms() <= moment.1 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            history.push(moment);
        }
        for moment in &history {
            check(&get(&server, &format!("{EXPLAIN}&at={}", end_date::text(moment.1))).await, moment, seed);
        }
    }
    assert_eq!(kinds, ["allowed", "denied", "depends"].into());
}

/// Replaces one of three rules, or signs the user out, and perhaps in again on a new device.
async fn change(server: &Server, step: u8, random: &mut StdRng) {
    if random.random_bool(0.6) {
        let (name, effect) = [("ann", "allow"), ("also", "allow"), ("not", "deny")].choose(random).unwrap();
        let (clause, condition) = (["when", "unless"].choose(random).unwrap(), CONDITIONS.choose(random).unwrap());
        let rule = format!("{{users: [ann], segments: [crm], {clause}: {{{condition}}}}}");
        apply(server, &format!("{{kind: Policy, name: {name}, {effect}: {rule}}}")).await;
        return;
    }
    post(server, "users/sign-out", json!({ "user": "ann" })).await;
    if random.random_bool(0.7) {
        let cluster = &server.context.cluster;
        let login = LogIn {
            directory: cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id(),
            subject: "ann".into(),
            login_ms: cluster.now_ms(),
            methods: vec![METHODS.choose(random).unwrap().to_string()],
            claims: [("teams".to_owned(), teams(TEAMS.choose(random).unwrap()))].into(),
            on: Some(laptop(step)),
            ..LogIn::default()
        };
        cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
    }
}

fn teams(names: &[&str]) -> ClaimValues {
    ClaimValues { values: names.iter().map(ToString::to_string).collect() }
}

/// Returns which kind of answer it was.
fn check(answer: &Value, (state, now_ms): &(Arc<State>, u64), seed: u64) -> &'static str {
    let ann = state.user_named("ann").unwrap().id();
    let current = state.logins_of(ann).into_iter().find(|login| state.user_in(login).is_some());
    // A user who is signed in keeps her claims, but can sign in again in another way.
    let mut possible = Vec::new();
    for (method, names) in METHODS.into_iter().flat_map(|method| TEAMS.map(|names| (method, names))) {
        let new = || Login { claims: [("teams".to_owned(), teams(names))].into(), ..Login::default() };
        possible.push(Login { methods: vec![method.to_owned()], ..current.clone().unwrap_or_else(new) });
    }
    let as_it_is = decisions(state, *now_ms, &current.map_or_else(|| possible.clone(), |login| vec![login]));
    let ever = decisions(state, *now_ms, &possible);
    let (kind, real, expected) = match (answer["depends_on"] == json!([]), answer["explanation"]["allowed"] == true) {
        (true, true) => ("allowed", as_it_is, &[true][..]),
        (true, false) => ("denied", ever, &[false][..]),
        (false, _) => ("depends", ever, &[false, true][..]),
    };
    assert_eq!(Vec::from_iter(real), expected, "seed {seed}, {kind}: {answer}");
    kind
}

/// The decisions that sessions with these sign-ins get, from every kind of place and device.
fn decisions(state: &State, now_ms: u64, logins: &[Login]) -> BTreeSet<bool> {
    let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
    let ann = state.user_named("ann").unwrap().id();
    let endpoint = Endpoint { host: Host::parse("crm.internal").unwrap(), port: 8080, transport: Transport::Tcp };
    let mut all = BTreeSet::new();
    for login in logins {
        for source in ["10.1.2.3", "10.200.0.1", "192.0.2.7"] {
            for (country, platform) in [("DE", "linux"), ("DE", "macos"), ("FR", "linux"), ("FR", "windows")] {
                let context = Context {
                    now_ms,
                    auth_time_ms: Some(now_ms),
                    client_type: "client".to_owned(),
                    source: source.parse().ok(),
                    country: Some(country.to_owned()),
                    claimed: Some(Claimed { platform: Some(platform.to_owned()), program: None }),
                    ..Context::default()
                };
                let context = context.with_login(state, ann, Some(login.clone())).with_device(state, login.device);
                let request = Request { principal: Principal::User(ann), endpoint: endpoint.clone(), context };
                all.insert(policy::decide(state, &segments, &policies, &request).allowed);
            }
        }
    }
    all
}
