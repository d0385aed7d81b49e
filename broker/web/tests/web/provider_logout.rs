//! Back-channel logout through the router. The tests play the provider.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::Request;
use selvedge_broker_identity::login::LOGOUT_PATH;
use selvedge_broker_identity::oidc::logout_token::EVENT;
use selvedge_broker_identity::testing::{HEADER, Signer, now_s};
use selvedge_broker_web::testing::{Got, OWNER, Server};
use selvedge_domain::command::{LogIn, LogInOn};
use selvedge_domain::rows::{Directory, Login, ProviderSession};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Asker, Body};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

/// Directories `a`, `b` and `c` have one issuer, and the first two share a client. Each has a login of the same name.
struct Fixture {
    server: Server,
    signer: Signer,
    issuer: String,
    requests: Arc<AtomicUsize>,
}

impl Fixture {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let it = Self {
            server: Server::with_secrets(tempfile::tempdir().unwrap().path()).await,
            signer: Signer::new("k1"),
            issuer,
            requests: Arc::default(),
        };
        // Serves as both the discovery document and the key set.
        let document = json!({ "issuer": it.issuer, "jwks_uri": it.issuer, "keys": [it.signer.jwk()] });
        tokio::spawn(serve(listener, document.to_string(), it.requests.clone()));
        for (name, client) in [("a", "selvedge"), ("b", "selvedge"), ("c", "other")] {
            let settings = json!({
                "name": name, "issuer": it.issuer, "client_id": client, "claim": "oid",
                "domains": [format!("{name}.test")], "create_users": true,
            });
            it.server
                .call("POST", "/api/v1/apply", OWNER, json!({ "objects": [{ "Directory": settings }] }))
                .await
                .expect(200);
            it.sign_in(name, now_s() - 100).await;
        }
        it
    }

    async fn sign_in(&self, name: &str, issued_s: u64) {
        let cluster = &self.server.context.cluster;
        let directory = cluster.state().find::<Directory>(IndexKey::name(name)).unwrap();
        let login = LogIn {
            directory: directory.id(),
            subject: "oid-ann".into(),
            fields: Some(selvedge_domain::testing::user(&format!("ann@{name}.test"))),
            login_ms: cluster.now_ms(),
            method: "oidc".into(),
            name: name.into(),
            on: Some(LogInOn::Own(selvedge_broker_context::bearer::sha256(name).to_vec())),
            provider_session: Some(ProviderSession::of_login(&directory, "ann", Some("s1"), issued_s)),
            ..LogIn::default()
        };
        cluster.propose(Asker::BROKER, Body::LogIn(login), None).await.unwrap();
    }

    /// Valid claims with some replaced; `null` removes one.
    fn claims(&self, changes: &Value) -> String {
        let mut claims = json!({
            "iss": self.issuer, "aud": "selvedge", "sub": "ann", "sid": "s1", "jti": "1",
            "iat": now_s() - 10, "exp": now_s() + 110, "events": { EVENT: {} },
        });
        let fields = claims.as_object_mut().unwrap();
        fields.extend(changes.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        claims.to_string()
    }

    async fn post(&self, token: &str) -> Got {
        let request = Request::post(LOGOUT_PATH).header("content-type", "application/x-www-form-urlencoded");
        self.server.send(request.body(format!("other=1&logout_token={token}").into()).unwrap()).await
    }

    fn logins(&self) -> Vec<String> {
        self.server.context.cluster.state().rows::<Login>().map(|login| login.name).collect()
    }

    fn recorded_users(&self) -> Vec<Value> {
        let records = self.server.records().into_iter().filter(|record| record["action"] == "logout.provider");
        records.map(|record| record["actor_name"].clone()).collect()
    }
}

async fn serve(listener: TcpListener, body: String, requests: Arc<AtomicUsize>) {
    let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    while let Ok((mut stream, _)) = listener.accept().await {
        requests.fetch_add(1, Ordering::SeqCst);
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_logout_reaches_each_directory_of_its_client_and_a_replay_does_nothing() {
    for changes in [json!({ "sid": null, "exp": null }), json!({ "sub": null, "aud": ["selvedge"] })] {
        let it = Fixture::new().await;
        let token = it.signer.sign(HEADER, &it.claims(&changes));
        it.server.make_busy();
        let got = it.post(&token).await;
        assert_eq!(got.headers["cache-control"], "no-store");
        got.expect(200);
        assert_eq!(it.logins(), ["c"]);
        it.sign_in("a", now_s()).await;
        it.post(&token).await.expect(200);
        assert_eq!(it.logins(), ["c", "a"]);
        assert_eq!(it.recorded_users(), ["ann@a.test", "ann@b.test"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_provider_logout_ends_nothing_and_says_why() {
    let it = Fixture::new().await;
    let signed = |changes: Value| it.signer.sign(HEADER, &it.claims(&changes));
    let valid = it.claims(&json!({}));
    for (token, reason) in [
        (signed(json!({ "iss": format!("{}/other", it.issuer) })), "no directory"),
        (signed(json!({ "aud": "wiki" })), "no directory"),
        (signed(json!({ "azp": "wiki" })), "no directory"),
        (signed(json!({ "events": null })), "`events`"),
        (signed(json!({ "events": { EVENT: true } })), "`events`"),
        (signed(json!({ "nonce": "n" })), "`nonce`"),
        (signed(json!({ "sub": null, "sid": "" })), "neither"),
        (signed(json!({ "jti": null })), "`jti`"),
        (signed(json!({ "iat": null })), "`iat`"),
        (signed(json!({ "iat": now_s() - 900 })), "`iat`"),
        (signed(json!({ "iat": now_s() + 900 })), "`iat`"),
        (signed(json!({ "exp": now_s() - 300 })), "`exp`"),
        (signed(json!({ "nbf": now_s() + 300 })), "`nbf`"),
        (Signer::new("k1").sign(HEADER, &valid), "signature"),
        (it.signer.sign(r#"{"alg":"none"}"#, &valid), "`alg`"),
        (it.signer.sign(r#"{"alg":"HS256","kid":"k1"}"#, &valid), "`alg`"),
        (String::new(), "JSON Web Token"),
        ("a&logout_token=b".to_owned(), "exactly one"),
    ] {
        let error = it.post(&token).await.expect(400);
        assert!(error["error_description"].as_str().unwrap().contains(reason), "{reason}: {error}");
    }
    it.post(&"a".repeat(10_000)).await.expect(413);
    let unknown_key = it.signer.sign(r#"{"alg":"ES256","kid":"k2"}"#, &valid);
    for _ in 0..20 {
        it.post(&unknown_key).await.expect(400);
    }
    assert!(it.requests.load(Ordering::SeqCst) < 20, "callers must not be able to flood the provider");
    assert_eq!(it.logins(), ["a", "b", "c"]);
    assert!(it.recorded_users().is_empty());
}
