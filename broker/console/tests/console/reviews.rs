use serde_json::Value;

use super::*;

const COOKIE: &str = "__Host-selvedge-console";

async fn apply(server: &Server, objects: Value) -> Value {
    server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200)
}

/// `ann` is in sales, and `bob` is not.
async fn company() -> Server {
    let server = server().await;
    let scim = server.directory("corp").await;
    for (name, title, active) in [("ann", "sales", true), ("bob", "cook", true), ("gone", "sales", false)] {
        let user = json!({ "userName": name, "title": title, "active": active });
        server.call("POST", "/scim/v2/Users", &scim, user).await.expect(201);
    }
    let segment = |name, field: &str, host, ports| json!({ "Segment": { "name": name, field: [host], "tcp": [ports], "connector_groups": ["dc"] } });
    let all = json!([
        { "Region": { "name": "eu", "latitude": 50.0, "longitude": 8.0 } }, { "Zone": { "name": "internal" } },
        { "ConnectorGroup": { "name": "dc", "region": "eu" } }, { "Group": { "name": "sales", "users": ["ann", "gone"] } },
        segment("crm", "hosts", "crm.internal", "80-90"), segment("all", "hosts", "*.internal", "85"),
        segment("lan", "networks", "10.0.0.0/8", "22"), segment("rack", "networks", "10.0.0.0/24", "22"),
    ]);
    apply(&server, all).await;
    server
}

async fn csv(server: &Server, application: &str) -> String {
    let path = format!("/console/access-review?application={application}&download=csv");
    see(server, &path, &format!("{COOKIE}={OWNER}")).await.text
}

#[tokio::test(flavor = "multi_thread")]
async fn a_review_lists_everybody_who_can_reach_an_application_in_any_circumstances() {
    let server = company().await;
    let sales = r#"principal in Group::"sales""#;
    let office = r#"(context.observed has source && context.observed.source.isInRange(ip("192.0.2.0/24")))"#;
    let title = r#"principal is User && principal.hasTag("title") && principal.getTag("title").contains("sales")"#;
    let nobody = r#"principal == User::"gone""#;
    for (application, permit, deny, expected) in [
        ("crm", sales, nobody, "ann:always:"),
        ("crm", &format!("{sales} && {office}"), nobody, "ann:conditional:"),
        ("crm", &format!("{sales} || !{office}"), nobody, "ann:always: bob:conditional:"),
        ("crm", &format!("{sales} && context.observed.port == 83"), nobody, "ann:conditional:"),
        ("crm", title, nobody, "ann:always:"),
        ("crm", "principal is User", sales, "bob:always:"),
        ("crm", "principal is User", title, "bob:always:"),
        ("crm", "principal is User", &format!("{sales} && !{office}"), "ann:conditional:deny bob:always:"),
        ("crm", sales, r#"resource in Segment::"all""#, "ann:conditional:deny"),
        ("crm", r#"resource in Segment::"all""#, nobody, ""),
        ("lan", r#"resource in Segment::"lan""#, sales, "bob:always:"),
        ("lan", r#"resource in Segment::"rack""#, nobody, ""),
    ] {
        let policy = |name, effect, when| {
            let cedar = format!(r#"{effect}(principal, action == Action::"connect", resource) when {{ {when} }};"#);
            json!({ "Policy": { "name": name, "cedar": cedar } })
        };
        apply(&server, json!([policy("permit", "permit", permit), policy("deny", "forbid", deny)])).await;
        let text = csv(&server, application).await.replace('"', "");
        let rows = text.lines().skip(1).map(|line| line.split(',').collect::<Vec<_>>());
        // A review of nobody still has a row for its notes.
        let found: Vec<_> =
            rows.filter(|cells| !cells[0].is_empty()).map(|cells| [cells[0], cells[3], cells[5]].join(":")).collect();
        assert_eq!(found.join(" "), expected, "{permit} / {deny}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_stay_text_and_strangers_learn_nothing() {
    let server = company().await;
    let scim = server.directory("other").await;
    server.call("POST", "/scim/v2/Users", &scim, json!({ "userName": "=1+\"<i>\"" })).await.expect(201);
    apply(&server, json!([{ "Policy": { "name": "all", "cedar": "permit(principal is User, action == Action::\"connect\", resource);" } }]))
        .await;
    assert!(csv(&server, "crm").await.contains("\r\n\"'=1+\"\"<i>\"\"\",\"other\","));
    for path in [
        "/console/access-review?application=crm",
        "/console/activity?user=%3D1%2B%22%3Ci%3E%22",
        "/console/activity?user=%3Ci%3E",
    ] {
        let text = see(&server, path, &format!("{COOKIE}={OWNER}")).await.text;
        assert!(text.contains("&#60;i&#62;") && !text.contains("<i>"), "{path}: {text}");
        assert_eq!(see(&server, path, &format!("{COOKIE}=svt_wrong")).await.status, StatusCode::SEE_OTHER, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_warnings_say_which_repository_manages_an_object() {
    let server = company().await;
    let policy =
        |segment| json!([{ "Policy": { "name": "p", "allow": { "groups": ["sales"], "segments": [segment] } } }]);
    apply(&server, policy("crm")).await;
    for (by, shown) in
        [("javascript:x", "at javascript:x:"), ("https://ci:secret@git.test/a", "<a href=\"https://git.test/a\">")]
    {
        server
            .call("POST", "/api/v1/apply", OWNER, json!({ "objects": policy("crm"), "managed_by": by }))
            .await
            .expect(200);
        for path in ["/console/edit?kind=Policy&existing=p", "/console/policies/edit?kind=Policy&name=p"] {
            assert!(see(&server, path, &format!("{COOKIE}={OWNER}")).await.text.contains(shown), "{path}");
        }
    }
    let warning = apply(&server, policy("lan")).await["warnings"][0].to_string();
    assert!(warning.contains("`https://git.test/a` manages `p`"), "{warning}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deny_on_claims_makes_a_workload_conditional() {
    let server = company().await;
    server.key(json!({ "kind": "workload", "name": "job", "target": "job" })).await;
    let deny = r#"forbid(principal, action == Action::"connect", resource) unless { principal.hasTag("env") };"#;
    let permit = json!({ "name": "permit", "allow": { "workloads": ["job"], "segments": ["crm"] } });
    apply(&server, json!([{ "Policy": permit }, { "Policy": { "name": "deny", "cedar": deny } }])).await;
    let text = csv(&server, "crm").await;
    assert!(text.contains(r#""conditional","permit","deny""#) && text.contains("Policies read env"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_users_access_can_be_handed_to_an_auditor_and_offered_to_a_colleague() {
    let server = company().await;
    let cookie = format!("{COOKIE}={OWNER}");
    apply(&server, json!([{ "Policy": { "name": "p", "allow": { "groups": ["sales"], "segments": ["crm"] } } }])).await;
    for (user, count) in [("ann", 1), ("bob", 0), ("gone", 0)] {
        let file = see(&server, &format!("/console/access-review?user={user}&download=csv"), &cookie).await.text;
        assert_eq!(file.matches("crm: always; allowed by p").count(), count, "{file}");
    }
    let page = see(&server, "/console/people/user?id=ann", &cookie).await.text;
    assert!(page.contains("task=invite&amp;groups=sales"), "{page}");
    assert!(see(&server, "/console/task?task=invite&groups=sales", &cookie).await.text.contains("value=\"sales\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrators_role_is_shown_and_not_offered_to_a_colleague() {
    let server = server().await;
    let cookie = format!("{COOKIE}={OWNER}");
    let ann = json!({ "list": "User name,Groups\nann,staff" });
    server.call("POST", "/api/v1/users/import", OWNER, ann).await.expect(200);
    send(&server, "POST", "/console/task", &cookie, "task=role&group=ops&role=admin&user=ann", "same-origin").await;
    let page = see(&server, "/console/people/user?id=ann", &cookie).await.text;
    assert!(page.contains("Administrator role: admin through ops"), "{page}");
    assert!(page.contains("groups=staff") && !page.contains("groups=ops") && !page.contains("add=ops"), "{page}");
    let page = see(&server, "/console/administrators", &cookie).await.text;
    assert!(page.contains("/console/groups/group?name=ops"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lead_group_is_in_the_review_and_not_offered_to_a_colleague() {
    let server = server().await;
    let cookie = format!("{COOKIE}={OWNER}");
    let task = async |form: &str| send(&server, "POST", "/console/task", &cookie, form, "same-origin").await.text;
    task("task=invite&user_name=lee&groups=staff").await;
    assert!(task("task=rename&user=lee&user_name=lea").await.contains("User renamed"));
    let group = json!({ "objects": [{ "Group": { "name": "leads" } }] });
    server.call("POST", "/api/v1/apply", OWNER, group).await.expect(200);
    assert!(task("task=groups&user=lea&add=leads").await.contains("Groups updated"));
    let all = json!([
        { "Region": { "name": "eu", "latitude": 50.0, "longitude": 8.0 } },
        { "ConnectorGroup": { "name": "dc", "region": "eu" } }, { "SegmentGroup": { "name": "pay" } },
        { "Delegation": { "name": "pay", "segment_group": "pay", "groups": ["leads"],
            "networks": ["10.1.0.0/24"], "connector_groups": ["dc"] } },
    ]);
    apply(&server, all).await;
    for path in ["people/user?id=lea", "access-review?user=lea", "access-review?user=lea&download=csv"] {
        let text = see(&server, &format!("/console/{path}"), &cookie).await.text;
        assert!(text.contains("team lead of pay through leads") && !text.contains("groups=leads"), "{text}");
    }
}
