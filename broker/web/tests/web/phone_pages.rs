//! The phone pages through the router. The tests play the identity provider and the portal.

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_core::phones::{new_key, prove};
use selvedge_broker_web::testing::{Got, OWNER, Server};
use selvedge_domain::command::{LogOut, SetPhoneAccess};
use selvedge_domain::phone::FRESH_LOGIN_MS;
use selvedge_domain::rows::{Device, Directory, PortalGroup};
use selvedge_domain::{Asker, Body, Id};
use serde_json::json;

/// Phone access is on for `ann` and `bob`, but not for `eve`.
struct Fixture {
    server: Server,
    group: Id,
}

impl Fixture {
    async fn new() -> Self {
        let server = Server::with_secrets(tempfile::tempdir().unwrap().path()).await;
        let scim = server.directory("corp").await;
        let mut members = Vec::new();
        for name in ["ann", "bob", "eve"] {
            let user = json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name, "externalId": name });
            let user = server.call("POST", "/scim/v2/Users", &scim, user).await.expect(201);
            members.push(json!({ "value": user["id"] }));
        }
        let staff = json!({ "schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"], "displayName": "staff", "members": members[..2] });
        let staff = server.call("POST", "/scim/v2/Groups", &scim, staff).await.expect(201);
        let objects = json!([
            { "Directory": { "name": "corp", "issuer": "https://id.test", "client_id": "c" } },
            { "PortalGroup": { "name": "web", "hostname": "apps.test" } },
        ]);
        server.call("POST", "/api/v1/apply", OWNER, json!({ "objects": objects })).await.expect(200);
        assert_page(&server.call("GET", "/phone", "", None).await, 404, "Phone access is turned off");

        let state = server.context.cluster.state();
        let group = state.rows::<PortalGroup>().next().unwrap().id();
        let access = SetPhoneAccess {
            group,
            enabled: true,
            endpoint: "apps.test:51820".to_owned(),
            groups: vec![staff["id"].as_str().unwrap().parse().unwrap()],
            all_applications: true,
            ..SetPhoneAccess::default()
        };
        server.as_owner(Body::SetPhoneAccess(access)).await;
        as_broker(&server, Body::SetPhoneKey(new_key(&server.context.secrets, &state, group).unwrap())).await;
        Self { server, group }
    }

    async fn get(&self, path: &str, cookie: &str) -> Got {
        self.server.call_with("GET", path, "", None, &[("cookie", cookie)]).await
    }

    async fn post(&self, path: &str, cookie: &str, fields: &[(&str, &str)]) -> Got {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = axum::http::Request::post(path)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::COOKIE, cookie)
            .header("sec-fetch-site", "same-origin");
        self.server.send(request.body(axum::body::Body::from(body)).unwrap()).await
    }

    /// Finishes the sign-in that `redirect` leads to, for a user who authenticated `age_ms` ago.
    async fn sign_in(&self, redirect: &Got, user: &str, cookie: &str, age_ms: u64) -> Got {
        let context = &self.server.context;
        let directory = context.cluster.state().rows::<Directory>().find(|row| row.name == "corp").unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(header::COOKIE, cookie.parse().unwrap());
        read(
            selvedge_broker_identity::testing::return_from_provider(
                &context.identity,
                &headers,
                &directory,
                parameter(redirect),
                user,
                age_ms,
            )
            .await,
        )
        .await
    }

    async fn form(&self, user: &str, age_ms: u64) -> Got {
        self.sign_in(&self.get("/phone", "").await, user, "", age_ms).await
    }

    async fn submit(&self, form: &Got, name: &str, public_key: Option<&str>) -> Got {
        let group = self.group.to_string();
        let mut fields =
            vec![("state", quoted_after(form, "name=\"state\" value=\"")), ("group", group.as_str()), ("name", name)];
        fields.extend(public_key.map(|key| ("public_key", key)));
        self.post("/phone", "", &fields).await
    }

    async fn add_anns_phone(&self) -> Id {
        assert_page(&self.submit(&self.form("ann", 0).await, "Pixel", None).await, 200, "Set up Pixel");
        self.phones()[0].id()
    }

    fn phones(&self) -> Vec<Device> {
        self.server.context.cluster.state().rows::<Device>().filter(|device| !device.revoked).collect()
    }

    async fn account_cookie(&self, user: &str) -> String {
        cookie_of(&self.sign_in(&self.get("/account", "").await, user, "", 0).await)
    }
}

async fn as_broker(server: &Server, body: Body) {
    server.context.cluster.propose(Asker::BROKER, body, None).await.unwrap();
}

async fn read(response: axum::response::Response) -> Got {
    let (parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    Got { status: parts.status, headers: parts.headers, text: String::from_utf8(bytes.to_vec()).unwrap() }
}

/// The only query parameter of a redirect.
fn parameter(redirect: &Got) -> &str {
    redirect.headers[header::LOCATION].to_str().unwrap().split_once('=').unwrap().1
}

fn cookie_of(got: &Got) -> String {
    got.headers[header::SET_COOKIE].to_str().unwrap().split_once(';').unwrap().0.to_owned()
}

fn quoted_after<'a>(page: &'a Got, start: &str) -> &'a str {
    page.text.split_once(start).expect(&page.text).1.split_once('"').unwrap().0
}

fn private_key(page: &Got) -> String {
    let file = String::from_utf8(STANDARD.decode(quoted_after(page, ";base64,")).unwrap()).unwrap();
    file.lines().find_map(|line| line.strip_prefix("PrivateKey = ")).unwrap().to_owned()
}

#[track_caller]
fn assert_page(page: &Got, status: u16, text: &str) {
    assert!(page.status.as_u16() == status && page.text.contains(text), "{}: {}", page.status, page.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_fresh_sign_in_adds_one_phone() {
    let fixture = Fixture::new().await;
    assert_page(&fixture.form("eve", 0).await, 403, "any of your groups");
    assert_page(&fixture.form("ann", FRESH_LOGIN_MS).await, 403, "A fresh sign-in is required");

    let form = fixture.form("ann", 0).await;
    assert_page(&fixture.submit(&form, " ", None).await, 422, "Add phone");
    assert_page(&fixture.submit(&form, "Pixel", Some("AAAA")).await, 403, "32 bytes");
    let page = fixture.submit(&form, "<Pixel>", None).await;
    assert_page(&page, 200, "<svg");
    assert!(!page.text.contains("<Pixel>"));
    assert_eq!(page.headers[header::CACHE_CONTROL], "no-store");
    assert_eq!(private_key(&page).len(), 44);
    assert_page(&fixture.submit(&form, "Second", None).await, 403, "already been used");
    assert_eq!(fixture.phones().len(), 1);

    let browsers_key = STANDARD.encode([7; 32]);
    let page = fixture.submit(&fixture.form("ann", 0).await, "Tablet", Some(&browsers_key)).await;
    assert_eq!(private_key(&page), "");
    assert_eq!(fixture.server.context.cluster.state().phone(&[7; 32]).unwrap().name, "Tablet");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_phone_is_signed_in_only_by_its_user_in_the_browser_that_used_its_tunnel() {
    let fixture = Fixture::new().await;
    let device = fixture.add_anns_phone().await;
    let context = &fixture.server.context;
    let login = || context.cluster.state().login_on(device);
    as_broker(&fixture.server, Body::LogOut(LogOut { login: login().unwrap().id(), refused: false })).await;

    let begun = fixture.get("/phone/sign-in", "").await;
    let cookie = cookie_of(&begun);
    let proof = prove(&context.secrets, &context.cluster.state(), device, parameter(&begun), context.cluster.now_ms());
    let link = format!("/phone/sign-in?proof={}", proof.unwrap());
    let proven = fixture.get(&link, &cookie).await;
    for other_browser in [String::new(), cookie_of(&fixture.get("/phone/sign-in", "").await)] {
        assert_page(&fixture.get(&link, &other_browser).await, 410, "different browser");
        assert_page(&fixture.sign_in(&proven, "ann", &other_browser, 0).await, 410, "different browser");
    }
    assert_page(&fixture.get("/phone/sign-in?proof=AAAA", &cookie).await, 410, "Start again");
    assert_page(&fixture.sign_in(&proven, "bob", &cookie, 0).await, 403, "This phone cannot sign in");
    assert!(login().is_none());
    assert_page(&fixture.sign_in(&proven, "ann", &cookie, 0).await, 200, "Your phone is signed in");
    assert!(login().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn users_see_and_remove_only_their_own_phones() {
    let fixture = Fixture::new().await;
    let device = fixture.add_anns_phone().await.to_string();
    for (user, is_owner) in [("bob", false), ("ann", true)] {
        let cookie = fixture.account_cookie(user).await;
        let page = fixture.get("/account", &cookie).await;
        assert_page(&page, 200, "Add a phone");
        assert_eq!(page.text.contains("Pixel<small>Signed in<"), is_owner);
        assert_page(&fixture.post("/account/phones/remove", &cookie, &[("device", device.as_str())]).await, 303, "");
        assert_eq!(fixture.phones().is_empty(), is_owner);
    }
    assert!(
        fixture.server.records().iter().any(|record| record["action"] == "revoke" && record["actor_name"] == "ann")
    );
}
