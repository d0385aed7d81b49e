use std::time::Duration;

use serde_json::{Value, json};

use super::stand_in::{StandIn, error, reply};
use super::{Settings, list_with_backoff};
use crate::listing::Listing;

const BACKOFF: Duration = Duration::from_millis(1);
const GROUPS: [&str; 4] = ["all: ann bob cy di", "empty:", "ops: ann bob di vpn", "vpn: cy ops"];

fn user(id: &str, unit: &str) -> Value {
    json!({
        "id": id, "primaryEmail": format!("{id}@a.test"), "customerId": "C1", "orgUnitPath": unit,
        "suspended": id == "bob", "archived": id == "cy", "isGuestUser": id == "guest",
        "name": {"fullName": "Zoë Lee", "givenName": "Zoë"},
        "organizations": [{"title": "Intern", "department": "Sales"}, {"title": "Engineer", "primary": true}],
        "customSchemas": {"HR": {"number": 7}},
    })
}

async fn workspace() -> StandIn {
    let groups = ["all", "empty", "ops", "vpn"].map(|id| json!({"id": id, "email": format!("{id}@a.test")}));
    let member = |kind: &str, id: &str| json!({"type": kind, "id": id, "role": "MEMBER"});
    let lists = json!({
        "users": [
            user("ann", "/Staff"), user("bob", "/Staff/Berlin"), user("cy", "/"), user("di", "/Staffing"),
            user("guest", "/Staff"),
        ],
        "groups": groups,
        "groups/all/members": [member("CUSTOMER", "C1"), member("CUSTOMER", "C2"), {"type": "USER"}],
        "groups/empty/members": [],
        "groups/ops/members": [
            member("USER", "ann"), member("USER", "bob"), member("USER", "di"), member("GROUP", "vpn"),
        ],
        "groups/vpn/members": [
            member("USER", "cy"), member("GROUP", "ops"), member("USER", "stranger"), member("EXTERNAL", "other"),
        ],
    });
    StandIn::start(serde_json::from_value(lists).unwrap()).await
}

async fn complete(settings: &Settings) -> Listing {
    let mut listing = Listing::default();
    list_with_backoff(settings, &mut listing, BACKOFF).await.unwrap();
    listing
}

async fn incomplete(settings: &Settings, expected: &str) -> Listing {
    let mut listing = Listing::default();
    let message = list_with_backoff(settings, &mut listing, BACKOFF).await.expect_err(expected).to_string();
    assert!(message.contains(expected), "{message}");
    listing
}

fn states(listing: &Listing) -> Vec<(&str, bool)> {
    listing.users.iter().map(|user| (user.id.as_str(), user.active)).collect()
}

fn members(listing: &Listing) -> Vec<String> {
    let lines = listing.groups.iter().map(|group| {
        let users = group.users.iter().map(|at| &listing.users[*at as usize].id);
        let groups = group.groups.iter().map(|at| &listing.groups[*at as usize].id);
        users.chain(groups).fold(format!("{}:", group.id), |line, id| format!("{line} {id}"))
    });
    lines.collect()
}

#[tokio::test]
async fn every_page_is_listed_with_mapped_attributes_and_nested_groups() {
    let google = workspace().await;
    let settings = google.settings("[attributes]\nemails = ''\nemployeeNumber = 'customSchemas.HR.number'");
    let listing = complete(&settings).await;
    assert_eq!(states(&listing), [("ann", true), ("bob", false), ("cy", false), ("di", true)]);
    let attributes = json!([["employeeNumber", "7"], ["name.givenName", "Zoë"], ["title", "Engineer"]]);
    assert_eq!(json!(listing.users[0].attributes), attributes);
    assert_eq!(members(&listing), GROUPS);
    assert!(listing.warnings.is_empty());
}

#[tokio::test]
async fn filters_keep_nested_groups_and_report_entries_that_match_nothing() {
    let google = workspace().await;
    let settings = google.settings("org_units = ['/staff/', '/Typo']\ngroups = ['V*@a.test', 'typo@a.test']");
    let listing = complete(&settings).await;
    assert_eq!(states(&listing), [("ann", true), ("bob", false)]);
    assert_eq!(members(&listing), ["ops: ann bob vpn", "vpn: ops"]);
    assert!(!listing.groups[0].selected && listing.groups[1].selected);
    assert_eq!(listing.warnings.len(), 2);
    assert!(listing.disabled.iter().any(|id| id == "cy"));
    let respelt = google.settings("org_units = ['/Typo', '/Staff']\ngroups = ['typo@a.test', 'v*@a.test']");
    assert_eq!(settings.scope(), respelt.scope());
    assert_ne!(settings.scope(), google.settings("").scope());
}

#[tokio::test]
async fn quota_and_server_errors_are_retried() {
    let google = workspace().await;
    let mut errors = [
        error(503, "backendError"),
        error(403, "userRateLimitExceeded"),
        error(403, "quotaExceeded"),
        error(429, "rateLimitExceeded"),
    ]
    .into_iter();
    google.intercept(move |page, _| if page == "users@2" { errors.next() } else { None });
    assert_eq!(members(&complete(&google.settings("")).await), GROUPS);
}

#[tokio::test]
async fn a_listing_that_breaks_off_says_why_and_keeps_its_suspensions() {
    let google = workspace().await;
    let kind = "admin#directory#users";
    for (at, response, expected) in [
        ("users@2", error(429, "rateLimitExceeded"), "rate limited"),
        ("users@2", error(403, "dailyLimitExceeded"), "daily quota"),
        ("users@2", reply(200, json!({})), "unexpected response"),
        ("users@2", reply(200, json!({"kind": kind, "nextPageToken": "+/=2"})), "no last page"),
        ("groups@0", error(403, "forbidden"), "a role"),
        ("groups@2", reply(200, json!({"kind": kind})), "unexpected response"),
        ("groups/ops/members@2", error(500, "backendError"), "status 500"),
        ("groups/ops/members@2", error(404, "notFound"), "`ops@a.test` changed"),
    ] {
        google.intercept(move |page, _| (page == at).then(|| response.clone()));
        assert!(states(&incomplete(&google.settings(""), expected).await).contains(&("bob", false)));
    }
}

#[tokio::test]
async fn a_malformed_account_can_still_be_suspended() {
    let google = workspace().await;
    google.workspace.lock().lists.get_mut("users").unwrap()[1]["orgUnitPath"] = Value::Null;
    assert!(incomplete(&google.settings(""), "bob@a.test").await.leaver_ids().contains("bob"));
}

#[tokio::test]
async fn an_unreadable_status_enables_nobody_and_hides_no_suspension() {
    let google = workspace().await;
    google.workspace.lock().lists.get_mut("users").unwrap()[0]["suspended"] = Value::Null;
    let listing = incomplete(&google.settings(""), "ann@a.test").await;
    assert_eq!(states(&listing), [("bob", false), ("cy", false), ("di", true)]);
}

#[tokio::test]
async fn changes_during_a_listing_hide_no_other_user_group_or_member() {
    let google = workspace().await;
    google.intercept(|page, lists| {
        if page == "groups/empty/members@0" {
            lists.remove("groups/empty/members");
            lists.get_mut("groups").unwrap().retain(|group| group["id"] != "empty");
        } else if page == "users@2" {
            lists.get_mut("users").unwrap().retain(|user| user["id"] != "ann");
        } else if page == "groups/ops/members@2" {
            lists.get_mut("groups/ops/members").unwrap().retain(|member| member["id"] != "ann");
        }
        None
    });
    assert_eq!(members(&complete(&google.settings("")).await), ["all: ann bob di cy", GROUPS[2], GROUPS[3]]);
}

#[tokio::test]
async fn a_renamed_group_stays_selected_by_its_old_address() {
    let google = workspace().await;
    let renamed = json!({"id": "all", "email": "staff@a.test", "aliases": ["all@a.test"]});
    google.workspace.lock().lists.get_mut("groups").unwrap()[0] = renamed;
    let listing = complete(&google.settings("groups = ['all@a.test']")).await;
    assert_eq!(listing.groups[0].name, "staff@a.test");
    assert!(listing.groups[0].selected && listing.warnings.is_empty());
}

#[tokio::test]
async fn refused_credentials_name_the_cure() {
    let google = workspace().await;
    let settings = google.settings("");
    incomplete(&Settings { admin: "left@a.test".to_owned(), ..settings.clone() }, "check `admin`").await;
    google.workspace.lock().delegated_scopes.pop();
    incomplete(&settings, "domain-wide delegation").await;
    std::fs::write(&settings.key_file, r#"{"web": {"client_id": "1"}}"#).unwrap();
    incomplete(&settings, "not a service account key").await;
}

#[tokio::test]
async fn suspensions_are_announced_before_groups_are_read() {
    let google = workspace().await;
    google.intercept(|page, _| page.starts_with("groups").then(|| error(403, "forbidden")));
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let mut listing = Listing { on_users: Some(sender), ..Listing::default() };
    list_with_backoff(&google.settings(""), &mut listing, BACKOFF).await.unwrap_err();
    assert!(receiver.try_recv().unwrap().contains("bob"));
}

#[tokio::test]
async fn a_forbidden_group_leaves_the_rest_of_the_listing_complete() {
    let google = workspace().await;
    google.intercept(|page, _| (page == "groups/ops/members@0").then(|| error(403, "forbidden")));
    let listing = complete(&google.settings("")).await;
    let unreadable = listing.groups.iter().filter(|group| group.unreadable.is_some());
    assert_eq!(Vec::from_iter(unreadable.map(|group| &group.name)), ["ops@a.test"]);
}
