//! Forms, sent as browsers send them.

use super::*;

struct Browser {
    server: Server,
    cookie: String,
}

impl Browser {
    async fn new() -> Self {
        let server = server().await;
        server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects() })).await.expect(200);
        Self { server, cookie: format!("__Host-selvedge-console={OWNER}") }
    }

    async fn see(&self, path: &str) -> String {
        see(&self.server, &format!("/console/{path}"), &self.cookie).await.text
    }

    async fn post(&self, path: &str, form: &str) -> Got {
        send(&self.server, "POST", &format!("/console/{path}"), &self.cookie, form, "same-origin").await
    }

    async fn apply(&self, form: &str) {
        let page = self.post("edit", form).await.text;
        let fields = ["text", "revision", "form"].map(|name| (name, value_of(&page, name)));
        let form = reqwest::Url::parse_with_params("x:", fields).unwrap();
        let applied = self.post("policies/apply", form.query().unwrap()).await;
        assert_eq!(applied.status, StatusCode::SEE_OTHER, "{}", applied.text);
    }

    /// Presses the last button of a page that has this action.
    async fn act(&self, path: &str, action: &str) -> Got {
        let subject = value_of(self.see(path).await.rsplit(&format!("value=\"{action}\"")).next().unwrap(), "subject");
        self.post("act", &format!("action={action}&subject={subject}&back=/console")).await
    }
}

pub(super) fn value_of(page: &str, name: &str) -> String {
    let (_, rest) = page.split_once(&format!("name=\"{name}\" value=\"")).expect(page);
    rest.split('"').next().unwrap().replace("&#34;", "\"").replace("&#39;", "'")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_is_marked_at_its_field_and_what_was_typed_stays() {
    const SEGMENT: &str = "kind=Segment&name=kept&connector_groups=g";
    const POLICY: &str = "kind=Policy&name=kept&effect=deny&everybody=true&everything=true";
    let browser = Browser::new().await;
    browser.apply("kind=Region&name=r&latitude=1&longitude=2").await;
    browser.apply("kind=ConnectorGroup&name=g&region=r").await;
    browser.server.directory("kept").await;
    let mut unmarked = Vec::new();
    for (form, more, key) in [
        (SEGMENT, "tcp=1", "hosts"),
        (SEGMENT, "hosts=a.test", "tcp"),
        (SEGMENT, "hosts=https://a.test/&tcp=1", "hosts"),
        (SEGMENT, "hosts=a.test&tcp=1&udp=2,+99999", "udp"),
        (SEGMENT, "networks=10.0.0.0/33&tcp=1", "networks"),
        (SEGMENT, "hosts=a.test&tcp=1&connector_groups=nowhere", "connector_groups"),
        (SEGMENT, "hosts=a.test&tcp=1&hold_s=2x", "hold_s"),
        (SEGMENT, "hosts=a.test&tcp=1&hold_s=99999999", "hold_s"),
        ("kind=Segment&name=CRM", "hosts=kept&tcp=1", "name"),
        ("kind=Policy&name=kept&effect=allow", "rule.groups=+&rule.segments=crm", "rule.groups"),
        ("kind=Policy&name=kept&effect=allow", "rule.groups=a", "rule.segments"),
        (POLICY, "rule.when.login_within=1h&rule.unless.login_within=soon", "rule.unless.login_within"),
        (POLICY, "rule.when.country=Germany", "rule.when.country"),
        (POLICY, "rule.when.network=,", "rule.when.network"),
        (POLICY, "rule.when.attributes=a+!%3D+b", "rule.when.attributes"),
        (POLICY, "rule.when.hours.days=mon", "rule.when.hours.from"),
        (POLICY, "rule.when.hours.from=8:00&rule.when.hours.to=6pm&rule.when.hours.zone=UTC", "rule.when.hours.to"),
        ("kind=Posture&name=kept", "facts=firewall%3Don", "facts"),
        ("kind=Workload&name=kept", "site=nowhere&addresses=10.0.0.1", "site"),
        ("kind=Site&name=kept", "resolvers=dns", "resolvers"),
        ("kind=Region&name=kept", "latitude=100&longitude=1", "latitude"),
        ("kind=Receiver&name=kept", "address=siem", "address"),
        ("kind=Directory&name=kept", "issuer=example.test&client_id=a", "issuer"),
        ("task=connector", "target=kept&allow=10.0.0.0/8", "target"),
        ("task=connector", "target=g&allow=kept", "allow"),
        ("task=scim", "name=kept", "replace"),
        ("task=scim&next=kept", "name=kpet&replace=true", "name"),
        ("task=broker", "host=https://a.test&region=kept", "host"),
        ("kind=Directory&guide=Okta&name=kept", "issuer=https://YOUR-DOMAIN.okta.com&client_id=a", "issuer"),
        ("task=role", "group=kept&role=admin", "group"),
    ] {
        let path = if form.starts_with("task") { "task" } else { "edit" };
        let page = browser.post(path, &format!("{form}&{more}")).await.text;
        if !page.contains(&format!("\"h-{key}\" aria-invalid")) || !page.contains("value=\"kept\"") {
            unmarked.push(format!("{more}: {:?}", page.lines().find(|line| line.contains("alert"))));
        }
    }
    assert!(unmarked.is_empty(), "{unmarked:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_never_replaces_an_object_that_it_cannot_represent() {
    let browser = Browser::new().await;
    let policy = json!({ "Policy": { "name": "p", "cedar": "forbid(principal, action, resource);" } });
    browser.server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": [policy] })).await.expect(200);
    let opened = see(&browser.server, "/console/edit?kind=Policy&existing=p", &browser.cookie).await;
    assert_eq!(opened.headers[header::LOCATION], "/console/policies/edit?kind=Policy&name=p");
    let sent = browser.post("edit", "kind=Policy&existing=p&name=p&effect=deny&everybody=true&everything=true").await;
    assert!(sent.text.contains("since you opened it"), "{}", sent.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_does_not_undo_a_later_change_and_survives_a_sign_out() {
    let mut browser = Browser::new().await;
    browser.apply("kind=Site&name=dc").await;
    let opened = value_of(&browser.see("edit?kind=Site&existing=dc").await, "opened");
    let form = |last| format!("kind=Site&existing=dc&name=dc&opened={opened}&resolvers=10.0.0.{last}");
    browser.apply(&form(1)).await;
    for why in ["since you opened it", "You are signed out"] {
        let page = browser.post("edit", &form(2)).await.text;
        assert!(page.contains(why) && page.contains("10.0.0.2") && !page.contains("10.0.0.1"), "{page}");
        browser.cookie.clear();
    }
    assert_eq!(browser.post("edit", &(form(2) + &"&a=b".repeat(500))).await.status, StatusCode::SEE_OTHER);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_is_renamed_and_goes_from_owner_to_auditor() {
    let browser = Browser::new().await;
    browser.post("task", "task=owner&user_name=olga").await;
    browser.post("task", "task=rename&user=olga&user_name=olga.lee&display_name=Olga+Lee").await;
    assert!(browser.see("administrators").await.contains("olga.lee"));
    browser.post("task", "task=reset&user=olga.lee&no_owner=true").await;
    browser.post("task", "task=role&group=auditors&role=auditor&user=olga.lee").await;
    let page = browser.see("administrators").await;
    assert!(page.contains("0 owners and 1 group"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_and_tokens_are_given_listed_and_taken_away_only_by_owners() {
    let mut browser = Browser::new().await;
    browser.post("task", "task=invite&user_name=ann&groups=%3Ci%3Eops&groups=sales+team").await;
    browser.post("task", "task=owner&user_name=olga").await;
    browser.post("task", "task=role&group=%3Ci%3Eops&role=helpdesk").await;
    let page = browser.see("administrators").await;
    assert!(page.contains("1 owner and 1 group") && page.contains("olga") && !page.contains("<i>"), "{page}");
    browser.act("administrators", "remove-role").await;
    assert!(browser.see("administrators").await.contains("0 groups"));

    let page = browser.post("task", "task=token&name=robot&role=admin").await.text;
    let token = page.split(['<', '>']).find(|text| text.starts_with("svt_")).expect(&page);
    let owner = std::mem::replace(&mut browser.cookie, format!("__Host-selvedge-console={token}"));
    assert!(browser.see("credentials").await.contains("Only owners can view API tokens"));
    for form in ["task=token&name=b&role=owner", "task=owner&user_name=b", "task=role&group=sales+team&role=admin"] {
        assert!(browser.post("task", form).await.text.contains("role=\"alert\""), "{form}");
    }
    browser.cookie = owner;
    browser.act("credentials?find=robot", "revoke-token").await;
    browser.server.call("GET", "/api/v1/cluster", token, None).await.expect(401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_group_is_created_only_on_request() {
    let browser = Browser::new().await;
    let exists = |name| browser.server.context.cluster.state().group_named(name).is_ok();
    browser.post("task", "task=invite&user_name=ann&groups=finance").await;
    for form in ["task=invite&user_name=bob&groups=finanse", "task=role&group=finanse&role=admin&user=ann"] {
        let page = browser.post("task", form).await;
        assert!(page.text.contains("Did you mean finance?") && !exists("finanse"), "{}", page.text);
    }
    browser.post("task", "task=invite&user_name=bob&groups=finanse&new_group=true").await;
    assert!(exists("finanse"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_groups_page_opens_the_end_date_form_with_the_current_date() {
    let browser = Browser::new().await;
    browser.post("task", "task=invite&user_name=ann&groups=temps").await;
    browser.post("task", "task=end-date&user=ann&group=temps&expires=2090-01-31T08:00:00Z").await;
    let page = browser.see("groups/group?name=temps").await;
    assert!(page.contains("expires=2090-01-31T08%3A00%3A00Z"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enforcement_waits_for_its_confirmation() {
    let browser = Browser::new().await;
    browser.apply("kind=Site&name=dc").await;
    assert_eq!(browser.see("names?source=Site&typed=D").await, r#"["dc"]"#);
    browser.post("task", "task=mode&subject=site/dc&mode=enforce").await;
    assert!(browser.see("agents").await.contains("site/dc needs confirmation"));
    browser.act("agents", "confirm-mode").await;
    assert!(browser.see("agents").await.contains(">Enforce</td>"));
}
