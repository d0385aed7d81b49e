//! The console of a team lead.

use std::collections::BTreeSet;

use selvedge_domain::command::{LogIn, LogInOn};
use selvedge_domain::rows::Directory;
use selvedge_domain::{Asker, Body};

use super::forms::value_of;
use super::*;

const LEAD: &str = "__Host-selvedge-console=svl_lea";

/// `lea` leads `payments`, with the application `ledger`. The application `crm` is not hers.
async fn delegated() -> Server {
    let server = server().await;
    let scim = server.directory("corp").await;
    let user = json!({ "userName": "lea", "externalId": "lea" });
    let user = server.call("POST", "/scim/v2/Users", &scim, user).await.expect(201);
    let group = json!({ "displayName": "finance", "members": [{ "value": user["id"] }] });
    server.call("POST", "/scim/v2/Groups", &scim, group).await.expect(201);
    let delegation = json!([
        { "Directory": { "name": "corp", "issuer": "https://id.test", "client_id": "c" } },
        { "SegmentGroup": { "name": "payments" } },
        { "Segment": { "name": "ledger", "hosts": ["ledger.pay.internal"], "tcp": ["443"], "connector_groups": ["dc"],
            "groups": ["payments"], "regions": ["eu"] } },
        { "Delegation": { "name": "payments", "segment_group": "payments", "users": ["lea"],
            "hosts": ["*.pay.internal"], "networks": ["10.1.0.0/24"], "connector_groups": ["dc"] } },
    ]);
    for objects in [objects(), delegation] {
        server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
    }
    let cluster = &server.context.cluster;
    let login = LogIn {
        directory: cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap().id(),
        subject: "lea".into(),
        login_ms: cluster.now_ms(),
        name: "lea".into(),
        on: Some(LogInOn::Api(selvedge_domain::sha256(&[b"svl_lea"]).to_vec())),
        ..LogIn::default()
    };
    cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
    server
}

async fn post(server: &Server, path: &str, form: &str) -> Got {
    send(server, "POST", path, LEAD, form, "same-origin").await
}

fn location(got: &Got) -> Option<&str> {
    got.headers.get(header::LOCATION).map(|to| to.to_str().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_is_closed_to_a_lead_or_shows_nothing_of_other_teams() {
    let server = delegated().await;
    for path in selvedge_broker_console::console().routes.into_iter().map(|route| route.path) {
        let is_public = path.contains('.') || path.starts_with("/console/sign-in");
        if is_public || path == "/console/sign-out" {
            continue;
        }
        for got in [see(&server, &path, LEAD).await, post(&server, &path, "").await] {
            let is_closed = got.status == StatusCode::METHOD_NOT_ALLOWED
                || got.text.contains("This page is for administrators")
                || location(&got) == Some(selvedge_broker_console::testing::TEAM_PAGE);
            assert!(
                is_closed || selvedge_broker_console::testing::LEAD_PAGES.contains(&path.as_str()),
                "{path}: {}",
                got.text
            );
            assert!(!got.text.contains("crm"), "{path}: {}", got.text);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_leaves_half_of_the_exports_to_administrators() {
    let server = delegated().await;
    let _running = [(); 2].map(|()| server.context.admit_lead_export().unwrap());
    let page = see(&server, "/console/audit/export", LEAD).await.text;
    assert!(page.contains("exports are running"), "{page}");
    assert!(server.context.admit_export().is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn another_teams_application_looks_like_one_that_does_not_exist() {
    let server = delegated().await;
    for path in [
        "team?name=crm",
        "find?q=crm",
        "find?q=crm.internal:8080",
        "find?q=sales-crm",
        "names?source=Segment&typed=crm",
        "why?user=lea&to=crm",
        "why?user=lea&to=crm.internal:8080",
        "audit?application=crm",
        "edit?kind=Segment&existing=crm",
        "policies/edit?kind=Policy&name=sales-crm",
        "lifecycle?kind=Segment&name=crm&step=delete",
    ] {
        let seen = async |name: &str| {
            let got = see(&server, &format!("/console/{}", path.replace("crm", name)), LEAD).await;
            let text = match got.text.contains(r#"name="once""#) {
                true => got.text.replace(&super::forms::value_of(&got.text, "once"), "KEY"),
                false => got.text.clone(),
            };
            format!("{} {:?} {text}", got.status, location(&got)).replace(name, "NAME")
        };
        assert_eq!(seen("crm").await, seen("xyz").await, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_link_or_suggestion_leads_a_lead_to_a_refusal() {
    let server = delegated().await;
    let form = "kind=Policy&name=team&effect=allow&rule.groups=finance&rule.segments=ledger";
    let review = post(&server, "/console/edit", form).await.text;
    let fields = ["text", "revision", "form"].map(|name| (name, value_of(&review, name)));
    let form = reqwest::Url::parse_with_params("x:", fields).unwrap();
    let applied = post(&server, "/console/policies/apply", form.query().unwrap()).await;
    assert_eq!(applied.status, StatusCode::SEE_OTHER, "{}", applied.text);

    let mut seen = BTreeSet::new();
    let mut waiting = vec!["/console".to_owned()];
    while let Some(path) = waiting.pop() {
        let got = see(&server, &path, LEAD).await;
        assert!(got.status.as_u16() < 400 && !got.text.contains("crm"), "{path}: {}", got.text);
        let attributes = ["href=\"", "data-url=\""].into_iter().flat_map(|start| got.text.split(start).skip(1));
        let links = attributes.filter_map(|rest| rest.split('"').next()).chain(location(&got));
        let links = links.map(|link| link.replace("&#38;", "&").replace("&amp;", "&"));
        waiting.extend(links.filter(|link| link.starts_with("/console") && seen.insert(link.clone())));
    }
    assert!(seen.contains("/console/why?user=lea&to=ledger"), "{seen:?}");
    let refusals: Vec<_> = server.records().into_iter().filter(|it| it.to_string().contains("forbidden")).collect();
    assert!(refusals.is_empty(), "{refusals:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_who_is_also_an_auditor_reads_everything_and_edits_only_their_own() {
    let server = delegated().await;
    let groups = server.call("GET", "/api/v1/groups?name=finance", OWNER, None).await.expect(200);
    let role = json!({ "group": groups["groups"][0]["id"], "role": "auditor" });
    server.call("POST", "/api/v1/groups/role", OWNER, role).await.expect(200);
    let all = see(&server, "/console/applications", LEAD).await.text;
    assert!(all.contains("crm") && all.contains("Your applications"), "{all}");
    assert!(see(&server, "/console/team", LEAD).await.text.contains("You manage 1 application"));
    let other = see(&server, "/console/policies/edit?kind=Segment&name=crm", LEAD).await.text;
    assert!(other.contains("Your role does not permit changes"), "{other}");
    let own = see(&server, "/console/edit?kind=Segment&existing=ledger", LEAD).await.text;
    assert!(own.contains(r#"type="hidden" name="regions" value="eu""#) && !own.contains("Allowed regions"), "{own}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leads_bulk_action_stays_within_their_scope() {
    let server = delegated().await;
    let bulk = async |action, rows: &[(&str, &str)]| {
        post(&server, "/console/bulk", &super::lists::bulk_form(action, rows, &[("confirmed", "yes")])).await
    };
    let own = bulk("application-disable", &[("ledger", "ledger")]).await;
    assert!(own.text.contains("Application ledger disabled"), "{}", own.text);
    for action in ["application-disable", "application-delete", "user-disable", "group-delete", "token-revoke"] {
        let got = bulk(action, &[("ledger", "ledger"), ("crm", "crm")]).await;
        assert_eq!(got.status, StatusCode::FORBIDDEN, "{action}: {}", got.text);
    }
}
