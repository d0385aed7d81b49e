//! Directories in practice: what Okta and Entra ID send, and the names that people have.

use std::sync::Arc;

use futures::StreamExt as _;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;

use super::listener::listen;
use super::*;

const ENTERPRISE: &str = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User";

/// A test broker with one directory.
struct Home {
    server: Server,
    scim: String,
}

impl Home {
    async fn new() -> Self {
        let server = Server::new().await;
        let scim = server.directory("corp").await;
        Self { server, scim }
    }

    async fn ask(&self, method: &str, path: &str, body: impl Into<Option<Value>>) -> selvedge_broker_web::testing::Got {
        self.server.call(method, &format!("/scim/v2/{path}"), &self.scim, body).await
    }

    async fn user(&self, name: &str) -> String {
        self.make("Users", json!({ "userName": name })).await
    }

    async fn group(&self, name: &str, members: &[&str]) -> String {
        let members: Vec<Value> = members.iter().map(|id| json!({ "value": id })).collect();
        self.make("Groups", json!({ "displayName": name, "members": members })).await
    }

    async fn make(&self, kind: &str, body: Value) -> String {
        let made = self.ask("POST", kind, body).await.expect(201);
        format!("{kind}/{}", made["id"].as_str().unwrap())
    }

    async fn patch(&self, path: &str, operations: Value) -> selvedge_broker_web::testing::Got {
        self.ask("PATCH", path, json!({ "Operations": operations })).await
    }

    async fn members(&self, group: &str) -> Vec<String> {
        let group = self.ask("GET", group, None).await.expect(200);
        group["members"].as_array().unwrap().iter().map(|member| member["value"].as_str().unwrap().to_owned()).collect()
    }
}

fn id(path: &str) -> &str {
    path.split_once('/').unwrap().1
}

#[tokio::test(flavor = "multi_thread")]
async fn disabling_a_user_takes_effect_whatever_else_the_request_contains() {
    let home = Home::new().await;
    home.user("taken").await;
    let disable = json!({ "op": "replace", "path": "active", "value": false });
    for (name, other) in [
        ("unknown", json!({ "op": "add", "path": "favouriteColour", "value": "blue" })),
        ("extension", json!({ "op": "add", "path": "urn:example:2.0:User:badge", "value": 7 })),
        ("part", json!({ "op": "replace", "path": "name.nickname", "value": "x" })),
        ("within", json!({ "op": "replace", "path": "emails[colour eq \"x\"].value", "value": "x" })),
        ("shape", json!({ "op": "replace", "path": "title", "value": { "a": 1 } })),
        ("conflict", json!({ "op": "replace", "path": "userName", "value": "taken" })),
        ("syntax", json!({ "op": "replace", "path": "emails[", "value": "x" })),
        ("long", json!({ "op": "replace", "path": "title", "value": "x".repeat(70_000) })),
    ] {
        let user = home.user(name).await;
        let answer = home.patch(&user, json!([other, disable])).await.expect(200);
        assert_eq!(answer["active"], false, "{name}");
        assert_eq!(home.ask("GET", &user, None).await.expect(200)["active"], false, "{name}");
    }
    let user = home.user("put").await;
    let put = json!({ "userName": "taken", "active": "False" });
    assert_eq!(home.ask("PUT", &user, put).await.expect(200)["active"], false);
    // In a request that disables nobody, an impossible change is refused.
    let other = home.user("other").await;
    home.patch(&other, json!([{ "op": "replace", "path": "userName", "value": "taken" }])).await.expect(409);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_members_do_not_block_changes_to_a_group() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    let group = home.group("sales", &[id(&ann), id(&bob), "1-99999", "2819c223-7f76-453a"]).await;
    assert_eq!(home.members(&group).await, [id(&ann), id(&bob)]);
    let leaves =
        json!([{ "op": "replace", "path": "members", "value": [{ "value": "1-99999" }, { "value": id(&bob) }] }]);
    home.patch(&group, leaves).await.expect(204);
    assert_eq!(home.members(&group).await, [id(&bob)]);
    let unknown = json!([
        { "op": "add", "path": "members", "value": [{ "value": "nobody" }, { "value": id(&ann) }] },
        { "op": "replace", "path": "description", "value": "x" },
        { "op": "remove", "path": format!("members[value eq \"{}\"]", id(&bob)) },
    ]);
    home.patch(&group, unknown).await.expect(204);
    assert_eq!(home.members(&group).await, [id(&ann)]);
    let put = json!({ "displayName": "sales", "members": [{ "value": "1-99999" }, { "value": id(&bob) }] });
    home.ask("PUT", &group, put).await.expect(200);
    assert_eq!(home.members(&group).await, [id(&bob)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_group_is_refused_without_blocking_the_removal_of_members() {
    let home = Home::new().await;
    let (ann, bob) = (home.user("ann").await, home.user("bob").await);
    let (temps, group) = (home.group("temps", &[]).await, home.group("sales", &[]).await);
    let (ann, bob) = (id(&ann), id(&bob));
    let check = |error: Value| {
        assert_eq!(error["scimType"], "invalidValue", "{error}");
        assert!(error["detail"].as_str().unwrap().contains("nested groups are not supported"), "{error}");
    };
    let both = json!({ "displayName": "sales", "members": [{ "value": ann }, { "value": bob }] });
    for nested in [
        json!({ "value": id(&temps) }),
        json!({ "value": "2819c223", "Type": "group" }),
        json!({ "$ref": "https://idp.test/v2/Groups/2819c223" }),
    ] {
        let members = json!([{ "value": bob }, nested]);
        check(home.ask("POST", "Groups", json!({ "displayName": "new", "members": members })).await.expect(400));
        for (method, body) in [
            ("PUT", json!({ "displayName": "sales", "members": members })),
            ("PATCH", json!({ "Operations": [{ "op": "replace", "value": { "members": members } }] })),
            (
                "PATCH",
                json!({ "Operations": [
                    { "op": "add", "path": "members", "value": [nested] },
                    { "op": "remove", "path": "members", "value": [{ "value": ann }] },
                ] }),
            ),
        ] {
            home.ask("PUT", &group, both.clone()).await.expect(200);
            check(home.ask(method, &group, body.clone()).await.expect(400));
            assert_eq!(home.members(&group).await, [bob], "{body}");
        }
        // The directory must be able to undo the nesting.
        home.patch(&group, json!([{ "op": "remove", "path": "members", "value": [nested] }])).await.expect(204);
        assert_eq!(home.members(&group).await, [bob]);
    }
    // No refused request has taken the name.
    home.group("new", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dialect_of_entra_id_is_understood() {
    let home = Home::new().await;
    let mail = |value: &str, primary: bool| json!({ "type": "work", "value": value, "primary": primary });
    let ann = json!({ "userName": "ann", "externalId": "x1", "emails": [mail("ann@demo.test", true)] });
    let ann = home.make("Users", ann).await;
    // Microsoft's examples give two users one `externalId`.
    home.make("Users", json!({ "userName": "bob", "externalId": "x1" })).await;
    let found = home.ask("GET", "Users?filter=externalId%20eq%20%22x1%22", None).await.expect(200);
    assert_eq!(found["totalResults"], 2);

    for (filter, expected) in [
        ("emails[type eq \"work\"].value eq \"ANN@demo.test\"", 1),
        ("emails[type eq \"home\"].value eq \"ann@demo.test\"", 0),
        ("emails[type eq \"work\"].value pr and userName eq \"ann\"", 1),
    ] {
        let filter = filter.replace(' ', "%20").replace('"', "%22").replace('[', "%5B").replace(']', "%5D");
        let found = home.ask("GET", &format!("Users?filter={filter}"), None).await.expect(200);
        assert_eq!(found["totalResults"], expected, "{filter}");
    }

    // A base address that ends in a slash.
    for path in ["/scim/v2//Users", "/scim/v2/Users/", "//scim/v2/Users", "/scim/v2//ServiceProviderConfig/"] {
        home.server.call("GET", path, &home.scim, None).await.expect(200);
    }

    for operation in [
        json!({ "op": "Add", "path": "manager", "value": "1-7" }),
        json!({ "op": "Replace", "path": "manager", "value": [{ "$ref": "../Users/1-7", "value": "1-7" }] }),
        json!({ "op": "Add", "path": format!("{ENTERPRISE}:manager"), "value": { "managerId": "1-7" } }),
        json!({ "op": "Add", "path": format!("{ENTERPRISE}:manager.managerId"), "value": "1-7" }),
        json!({ "op": "Add", "value": { "manager": { "Value": "1-7" } } }),
        json!({ "op": "Add", "value": { format!("{ENTERPRISE}:manager"): "1-7" } }),
    ] {
        let removed = json!([{ "op": "remove", "path": format!("{ENTERPRISE}:manager") }]);
        assert!(home.patch(&ann, removed).await.expect(200)[ENTERPRISE]["manager"].is_null());
        let changed = home.patch(&ann, json!([operation])).await.expect(200);
        assert_eq!(changed[ENTERPRISE]["manager"]["value"], "1-7", "{operation}");
    }

    let added = json!([{ "op": "Add", "path": "emails", "value": [{ "type": "home", "value": "a@home.test", "primary": true }] }]);
    let mails = home.patch(&ann, added).await.expect(200)["emails"].clone();
    let primary = |mails: &Value| -> Vec<String> {
        let primary = mails.as_array().unwrap().iter().filter(|mail| mail["primary"] == true);
        primary.map(|mail| mail["value"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(primary(&mails), ["a@home.test"], "the newer address becomes the primary one");
    let two = json!({ "userName": "two", "emails": [mail("one@demo.test", true), mail("two@demo.test", true)] });
    assert_eq!(primary(&home.ask("POST", "Users", two).await.expect(201)["emails"]), ["one@demo.test"]);

    let group = home.group("sales", &[id(&ann)]).await;
    let changed = home.patch(&group, json!([{ "op": "Replace", "path": "members" }])).await;
    assert_eq!((changed.status, changed.text.as_str()), (StatusCode::NO_CONTENT, ""));
    assert!(changed.headers.contains_key(header::ETAG));
    assert_eq!(home.members(&group).await, [id(&ann)], "a missing value is not an empty list");
    home.patch(&group, json!([{ "op": "Replace", "path": "members", "value": [] }])).await.expect(204);
    assert_eq!(home.members(&group).await, [""; 0]);
    let wanted = json!({ "Operations": [{ "op": "Replace", "path": "displayName", "value": "Sales" }] });
    let shown = home.ask("PATCH", &format!("{group}?attributes=displayName"), wanted).await.expect(200);
    assert_eq!(shown["displayName"], "Sales");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_get_a_one_time_code_whatever_characters_their_name_has() {
    let home = Home::new().await;
    for name in ["sean.o'brien@demo.test", "ann+test@demo.test", "kim_gmail.com#EXT#@demo.test", "a&b <c>"] {
        home.user(name).await;
        let code = json!({ "kind": "device", "name": name, "target": name });
        let code = home.server.key(code).await;
        let enrol = json!({ "secret": code, "kind": "device", "name": "laptop", "csr": csr() });
        home.server.call("POST", "/enrol/v1", "", enrol).await.expect(201);
    }
    let keys = home.server.call("GET", "/api/v1/keys", OWNER, None).await.expect(200);
    assert_eq!(keys["keys"][0]["target"], "sean.o'brien@demo.test");
}

#[tokio::test(flavor = "multi_thread")]
async fn composed_and_decomposed_forms_of_a_name_are_the_same_name() {
    let home = Home::new().await;
    let (composed, decomposed) = ("j\u{fc}rgen", "ju\u{308}rgen");
    let user = home.user(decomposed).await;
    assert_eq!(home.ask("GET", &user, None).await.expect(200)["userName"], composed);
    home.ask("POST", "Users", json!({ "userName": composed })).await.expect(409);
    home.ask("POST", "Users", json!({ "userName": decomposed })).await.expect(409);
    for name in ["j%C3%BCrgen", "ju%CC%88rgen"] {
        let found = home.ask("GET", &format!("Users?filter=userName%20eq%20%22{name}%22"), None).await.expect(200);
        assert_eq!(found["totalResults"], 1, "{name}");
    }
    home.group("Verka\u{308}ufer", &[id(&user)]).await;
    home.ask("POST", "Groups", json!({ "displayName": "Verk\u{e4}ufer" })).await.expect(409);
    let policy = "permit(principal in Group::\"Verka\u{308}ufer\", action, resource);";
    let policy = json!({ "objects": [{ "Policy": { "name": "p", "cedar": policy } }] });
    assert_eq!(home.server.call("POST", "/api/v1/apply", OWNER, policy).await.expect(200)["unresolved"], json!([]));
    home.server.key(json!({ "kind": "device", "name": "x", "target": decomposed })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_etag_of_a_user_changes_with_their_groups() {
    let home = Home::new().await;
    let user = home.user("ann").await;
    let tag = async || home.ask("GET", &user, None).await.headers[header::ETAG].clone();
    let first = tag().await;
    let group = home.group("sales", &[id(&user)]).await;
    let second = tag().await;
    assert_ne!(first, second);
    home.patch(&group, json!([{ "op": "replace", "path": "displayName", "value": "Sales" }])).await.expect(204);
    let third = tag().await;
    assert_ne!(second, third);
    let path = format!("/scim/v2/{user}");
    let with = [("if-match", second.to_str().unwrap())];
    home.server.call_with("PATCH", &path, &home.scim, disable(), &with).await.expect(412);
    let with = [("if-match", third.to_str().unwrap())];
    let changed = home.server.call_with("PATCH", &path, &home.scim, disable(), &with).await;
    assert_eq!(changed.headers[header::ETAG], changed.json()["meta"]["version"].as_str().unwrap());
    assert_eq!(changed.headers[header::ETAG], tag().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotency_key_with_another_body_is_a_new_request() {
    let home = Home::new().await;
    let user = home.user("ann").await;
    let key = [("idempotency-key", "k-1")];
    for (title, version) in [("one", 2), ("one", 2), ("two", 3)] {
        let body = json!({ "Operations": [{ "op": "replace", "path": "title", "value": title }] });
        let path = format!("/scim/v2/{user}");
        let changed = home.server.call_with("PATCH", &path, &home.scim, body, &key).await.expect(200);
        assert_eq!(
            (&changed["title"], &changed["meta"]["version"]),
            (&json!(title), &json!(format!("W/\"{version}\"")))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_can_be_read_to_the_end_page_by_page() {
    let home = Home::new().await;
    let other = home.server.directory("other").await;
    for n in 0..25 {
        home.user(&format!("u{n:02}")).await;
        if n % 5 == 0 {
            home.group(&format!("g{n:02}"), &[]).await;
            home.server
                .call("POST", "/scim/v2/Users", &other, json!({ "userName": "x".repeat(n + 1) }))
                .await
                .expect(201);
        }
    }
    let (mut after, mut names) = (String::new(), Vec::new());
    loop {
        let page =
            home.server.call("GET", &format!("/api/v1/users?name=u&limit=10{after}"), OWNER, None).await.expect(200);
        names.extend(
            page["users"].as_array().unwrap().iter().map(|user| user["user_name"].as_str().unwrap().to_owned()),
        );
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => break assert_eq!(page["more"], false),
        }
    }
    assert_eq!(names, (0..25).map(|n| format!("u{n:02}")).collect::<Vec<_>>());

    let (mut start, mut names) = (1, Vec::new());
    while names.len() < 25 {
        let page = home.ask("GET", &format!("Users?startIndex={start}&count=7"), None).await.expect(200);
        assert_eq!((&page["totalResults"], &page["startIndex"]), (&json!(25), &json!(start)));
        let users = page["Resources"].as_array().unwrap();
        assert_eq!(page["itemsPerPage"], users.len());
        start += users.len();
        names.extend(users.iter().map(|user| user["userName"].as_str().unwrap().to_owned()));
    }
    assert_eq!(names, (0..25).map(|n| format!("u{n:02}")).collect::<Vec<_>>());
    let past = home.ask("GET", "Users?startIndex=26", None).await.expect(200);
    assert_eq!((&past["totalResults"], &past["Resources"]), (&json!(25), &json!([])));
    home.ask("DELETE", "Groups/1-1", None).await.expect(404);
    let groups = home.ask("GET", "Groups?count=0", None).await.expect(200);
    assert_eq!((&groups["totalResults"], &groups["itemsPerPage"]), (&json!(5), &json!(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_found_by_name_group_and_id() {
    let home = Home::new().await;
    let [ann, bob] = [home.user("ann").await, home.user("bob").await];
    let named = json!({ "Operations": [{ "op": "replace", "path": "displayName", "value": "Robert" }] });
    home.ask("PATCH", &bob, named).await.expect(200);
    home.group("sales", &[id(&ann)]).await;
    let groups = home.server.call("GET", "/api/v1/groups?name=sales", OWNER, None).await.expect(200);
    let sales = groups["groups"][0]["id"].as_str().unwrap().to_owned();
    for (query, found) in [
        ("find=ROB".to_owned(), json!(["bob"])),
        ("find=o&name=bo".to_owned(), json!(["bob"])),
        ("name=rob".to_owned(), json!([])),
        (format!("group={sales}"), json!(["ann"])),
        (format!("group={sales}&find=b"), json!([])),
        (format!("id={}", id(&bob)), json!(["bob"])),
    ] {
        let users = home.server.call("GET", &format!("/api/v1/users?{query}"), OWNER, None).await.expect(200);
        let names: Vec<_> = users["users"].as_array().unwrap().iter().map(|user| user["user_name"].clone()).collect();
        assert_eq!(json!(names), found, "{query}");
    }
    home.server.call("GET", "/api/v1/users?group=1-1", OWNER, None).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_is_a_list_with_its_query_in_the_body() {
    let home = Home::new().await;
    let ann = home.user("ann").await;
    home.user("bob").await;
    home.group("sales", &[id(&ann)]).await;
    let search = json!({
        "schemas": ["urn:ietf:params:scim:api:messages:2.0:SearchRequest"],
        "attributes": ["userName"], "filter": "userName sw \"a\"", "startIndex": 1, "count": 10,
    });
    let found = home.ask("POST", "Users/.search", search).await.expect(200);
    assert_eq!((&found["totalResults"], &found["Resources"][0]["userName"]), (&json!(1), &json!("ann")));
    assert!(found["Resources"][0].get("active").is_none());
    let all = home.ask("POST", ".search", json!({ "count": 2, "startIndex": 2 })).await.expect(200);
    assert_eq!((&all["totalResults"], &all["itemsPerPage"]), (&json!(3), &json!(2)));
    let kinds: Vec<_> =
        all["Resources"].as_array().unwrap().iter().map(|r| r["meta"]["resourceType"].clone()).collect();
    assert_eq!(kinds, ["User", "Group"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_refused_before_its_body_is_read_still_gets_its_response() {
    use hyper::client::conn::http2;
    let server = Server::new().await;
    let web = listen(&server, None);
    let mut config = tls::pinned_web_client(server.context.anchors.pin(), &tls::system_time()).unwrap();
    config.alpn_protocols[0] = b"h2".to_vec();
    for path in ["/scim/v2/Users", "/api/v1/nothing", "/api/v1/apply"] {
        let stream = tokio::net::TcpStream::connect(web.address()).await.unwrap();
        let name = "web.demo.test".try_into().unwrap();
        let stream = TlsConnector::from(Arc::new(config.clone())).connect(name, stream).await.unwrap();
        let (mut send, connection) =
            http2::handshake(hyper_util::rt::TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        // More than the buffers hold, so the end is sent only once the server reads the rest.
        let (ended, end) = tokio::sync::oneshot::channel();
        let parts = futures::stream::iter(0..48).map(|_| Ok::<_, Infallible>(bytes::Bytes::from(vec![b' '; 64 << 10])));
        let mut ended = Some(ended);
        let last = futures::stream::poll_fn(move |_| {
            let _ = ended.take().map(|ended| ended.send(()));
            std::task::Poll::Ready(None)
        });
        let request = Request::post(format!("https://web.demo.test{path}"))
            .header(header::AUTHORIZATION, "Bearer svt_unknown")
            .body(Body::from_stream(parts.chain(last)))
            .unwrap();
        let response = send.send_request(request).await.unwrap();
        assert!([401, 404].contains(&response.status().as_u16()), "{path}");
        response.into_body().collect().await.unwrap();
        end.await.unwrap_or_else(|_| panic!("{path}: the stream was reset while the request was being sent"));
    }
    web.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_groups_is_sent_in_small_chunks() {
    let home = Home::new().await;
    let mut users = Vec::new();
    for n in 0..300 {
        users.push(home.user(&format!("{}-{n}", "a long name ".repeat(20))).await);
    }
    let members: Vec<&str> = users.iter().map(|user| id(user)).collect();
    for name in ["a", "b", "c"] {
        home.group(name, &members).await;
    }
    let mut body = home.server.open("/scim/v2/Groups?attributes=displayName,members.display", &home.scim).await;
    let (mut frames, mut text) = (Vec::new(), Vec::new());
    while let Some(frame) = body.frame().await {
        let bytes = frame.unwrap().into_data().unwrap();
        frames.push(bytes.len());
        text.extend(bytes);
    }
    assert!(frames.len() > 2 && frames.iter().all(|bytes| *bytes < 70_000), "{frames:?}");
    let list: Value = serde_json::from_slice(&text).unwrap();
    let groups = list["Resources"].as_array().unwrap();
    assert!(groups.len() == 3 && groups.iter().all(|group| group["members"].as_array().unwrap().len() == 300));
    assert_eq!(groups[0]["members"][0].as_object().unwrap().keys().collect::<Vec<_>>(), ["display"]);
}
