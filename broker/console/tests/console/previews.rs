//! Compares what random changes are said to do with what applying them does.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{Transport, User};
use selvedge_domain::segment::{Endpoint, SegmentIndex};

use super::lists::bulk_form;
use super::results::{api, confirmation, post};
use super::*;

const GROUPS: [&str; 3] = ["red", "blue", "green"];
const APPLICATIONS: [&str; 3] = ["crm", "wiki", "git"];

/// Pairs of a user's name and an application.
type Access = BTreeSet<(String, String)>;

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_says_what_applying_then_does() {
    let mut verbs = BTreeSet::new();
    for seed in 0..if std::env::var_os("SELVEDGE_LONG").is_some() { 60 } else { 2 } {
        let mut random = StdRng::seed_from_u64(seed);
        let server = company(&mut random).await;
        for step in 0..24 {
            let before = access(&server);
            let review = match random.random_range(0..5) {
                0 | 1 => apply_rule(&server, &mut random).await,
                2 => change_objects(&server, &mut random).await,
                _ => change_users(&server, &mut random).await,
            };
            let after = access(&server);
            for (verb, real) in [("gain", &after - &before), ("lose", &before - &after)] {
                assert_eq!(said(&review, verb), real, "seed {seed}, step {step}, {verb}: {review}");
                verbs.extend(real.first().map(|_| verb));
            }
        }
    }
    assert_eq!(verbs, ["gain", "lose"].into());
}

async fn company(random: &mut StdRng) -> Server {
    let server = server().await;
    let mut all = objects().as_array().unwrap()[..3].to_vec();
    all.extend(APPLICATIONS.map(|name| {
        json!({ "kind": "Segment", "name": name, "hosts": [format!("{name}.internal")], "tcp": ["80"], "connector_groups": ["dc"] })
    }));
    api(&server, "apply", json!({ "objects": all })).await;
    api(&server, "users/add", json!({ "user_name": "everywhere", "groups": GROUPS })).await;
    for number in 0..5 {
        api(&server, "users/add", json!({ "user_name": format!("u{number}"), "groups": [GROUPS.choose(random)] }))
            .await;
    }
    // The directory decides about this user, so some actions are refused.
    let scim = server.directory("corp").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "pushed" })).await.expect(201);
    server
}

/// Replaces one of five rules.
async fn apply_rule(server: &Server, random: &mut StdRng) -> String {
    let (name, effect) =
        *[("a", "allow"), ("b", "allow"), ("c", "allow"), ("d", "allow"), ("e", "deny")].choose(random).unwrap();
    let rule = json!({ "groups": some(&GROUPS, random), "segments": some(&APPLICATIONS, random) });
    let text = json!({ "kind": "Policy", "name": name, effect: rule }).to_string();
    let form = reqwest::Url::parse_with_params("x:", [("text", text)]).unwrap();
    confirm(server, post(server, "policies/review", form.query().unwrap()).await).await
}

/// Disables or enables groups or applications from their list.
async fn change_objects(server: &Server, random: &mut StdRng) -> String {
    let (noun, names) = *[("group", GROUPS), ("application", APPLICATIONS)].choose(random).unwrap();
    let action = format!("{noun}-{}", ["disable", "enable", "enable"].choose(random).unwrap());
    let rows = Vec::from_iter(some(&names, random).into_iter().map(|name| (name, name)));
    confirm(server, post(server, "bulk", &bulk_form(&action, &rows, &[])).await).await
}

/// Applies what a review offers, if anything, and returns the review.
async fn confirm(server: &Server, review: Got) -> String {
    assert_eq!(review.status, StatusCode::OK, "{}", review.text);
    if review.text.contains(r#"action="/console/policies/apply""#) {
        assert_eq!(post(server, "policies/apply", &confirmation(&review.text)).await.status, StatusCode::SEE_OTHER);
    }
    review.text
}

/// Does one thing to several users from their list.
async fn change_users(server: &Server, random: &mut StdRng) -> String {
    let state = server.context.cluster.state();
    let users = Vec::from_iter(state.rows::<User>().map(|user| (user.id().to_string(), user.user_name)));
    let rows = Vec::from_iter(users.sample(random, 3).map(|(id, name)| (id.as_str(), name.as_str())));
    let actions = [("disable", 2), ("enable", 3), ("delete", 1), ("add-to-a-group", 3), ("remove-from-a-group", 3)];
    let action = format!("user-{}", actions.choose_weighted(random, |(_, weight)| *weight).unwrap().0);
    let group = ("group", if action.ends_with("group") { *GROUPS.choose(random).unwrap() } else { "" });
    let review = post(server, "bulk", &bulk_form(&action, &rows, &[group])).await.text;
    let result = post(server, "bulk", &bulk_form(&action, &rows, &[group, ("confirmed", "yes")])).await.text;
    for (_, name) in &rows {
        let is_refused = |page: &str| page.contains(&format!("<li class=\"need\"><span>{name}</span>"));
        assert_eq!(is_refused(&review), is_refused(&result), "{review}{result}");
    }
    review
}

fn some<'a>(names: &[&'a str], random: &mut StdRng) -> Vec<&'a str> {
    let count = random.random_range(1..=2);
    names.sample(random, count).copied().collect()
}

/// Reads lines such as `2 users gain crm`, which are followed by the names.
fn said(review: &str, verb: &str) -> Access {
    let mut said = Access::new();
    for (headline, rest) in review.split("<strong>").filter_map(|item| item.split_once("</strong><br>")) {
        if let [_, _, own_verb, application] = Vec::from_iter(headline.split(' '))[..]
            && own_verb.starts_with(verb)
        {
            let names = rest.split_once("</span>").unwrap().0.split(", ");
            said.extend(names.map(|name| (name.to_owned(), application.to_owned())));
        }
    }
    said
}

/// Asks the evaluator of sessions about every user and application.
fn access(server: &Server) -> Access {
    let state = server.context.cluster.state();
    let (segments, policies) = (SegmentIndex::build(&state), PolicyIndex::build(&state));
    let mut allowed = Access::new();
    for user in state.rows::<User>() {
        for application in APPLICATIONS {
            let host = Host::parse(&format!("{application}.internal")).unwrap();
            let endpoint = Endpoint { host, port: 80, transport: Transport::Tcp };
            let request = Request { principal: Principal::User(user.id()), endpoint, context: Context::default() };
            if policy::decide(&state, &segments, &policies, &request).allowed {
                allowed.insert((user.user_name.clone(), application.to_owned()));
            }
        }
    }
    allowed
}
