//! Joining by a rule, with an issuer's token instead of a secret.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use selvedge_e2e::shop::{Shop, is_cut, session};
use selvedge_e2e::{free_ports, http_get, is_long, said, text, wait, wait_for};
use selvedge_proto::renewal::Renewal;
use selvedge_proto::tls::{Identity, new_key_and_csr};
use serde_json::{Value, json};

use crate::token_issuer::{AUDIENCE, Issuer, Key, claims, now_s};

const JOB: &str = "claims: {repository: 'acme/*'}, workload: deploy";
const POLICY: &str = "{kind: Policy, name: deploy, allow: {workloads: [deploy], when: {attributes: {branch: main}}}}";

struct Joining {
    shop: Shop,
    issuer: Issuer,
    pin: String,
}

impl Joining {
    /// With a rule `ci` that has these further fields.
    fn start(brokers: usize, fields: &str) -> Self {
        let private = ("SELVEDGE_BROKER_LOGIN_PRIVATE_PROVIDERS".to_owned(), "true".to_owned());
        let shop = Shop::prepare_with(brokers, vec![private]);
        let contexts = shop.deployment.json(&["context", "list", "--json"]).to_string();
        let pin = contexts.split('"').find(|word| word.len() == 64).expect("a pin").to_owned();
        let joining = Self { shop, issuer: Issuer::start(), pin };
        joining.rule(fields);
        joining
    }

    fn rule(&self, fields: &str) {
        let issuer = self.issuer.url();
        self.shop.deployment.apply_lines(&format!(
            "{{kind: JoinRule, name: ci, issuer: '{issuer}', audience: '{AUDIENCE}', {fields}}}"
        ));
    }

    fn token_file(&self, name: &str, token: &str) -> PathBuf {
        let path = self.shop.deployment.path(&format!("{name}.token"));
        std::fs::write(&path, format!("{token}\n")).unwrap();
        path
    }

    /// A command with the options for joining, at the last broker.
    fn command(&self, words: &[&str]) -> Command {
        let web = self.shop.deployment.brokers.last().unwrap().web.to_string();
        let mut command = self.shop.deployment.command(words);
        command.args(["--cluster", &web, "--pin", &self.pin, "--rule", "ci"]);
        command
    }

    /// Joins as a workload, into the state directory `name`.
    fn enrol(&self, name: &str, token: &str) -> Output {
        let (state, file) = (self.shop.deployment.path(name), self.token_file(name, token));
        self.command(&["workload", "enrol", "--state", text(&state), "--token-file", text(&file)]).output().unwrap()
    }

    /// Joins as a workload, and opens a session.
    fn session(&mut self, name: &str, changed: Value) -> TcpStream {
        let joined = self.enrol(name, &self.issuer.token(changed));
        assert!(joined.status.success(), "{}", said(&joined));
        session(self.shop.listener_via(name, &self.shop.deployment.path(name), &[]))
    }

    fn listed(&self) -> Value {
        self.shop.deployment.json(&["join-rule", "list", "ci", "--json"])
    }

    fn post(&self, path: &str, body: Value) -> (u16, Value) {
        self.shop.deployment.http(0, "POST", path, "none", Some(body))
    }

    fn publish(&self, services: Value) -> (u16, Value) {
        let credential = json!({ "rule": "ci", "token": self.issuer.token(json!({})) });
        self.post("/enrol/v1/publish", json!({ "credential": credential, "services": services }))
    }

    /// Starts a connector that joins by the rule, with more lines in its configuration.
    fn connector(&mut self, name: &str, more: &str) {
        let deployment = &self.shop.deployment;
        let (state, token) = (deployment.path(name), self.token_file(name, &self.issuer.token(json!({}))));
        let (web, pin, config) = (deployment.brokers[0].web, &self.pin, deployment.path(&format!("{name}.toml")));
        let join = format!("join = {{ cluster = '{web}', pin = '{pin}', rule = 'ci', token_file = {token:?} }}");
        let hosts = "hosts = { 'shop.internal' = '127.0.0.1', 'web.shop.k.internal' = '127.0.0.1' }";
        std::fs::write(&config, format!("state = {state:?}\nallow = ['127.0.0.1']\n{hosts}\n{join}\n{more}")).unwrap();
        self.shop.deployment.spawn(name, &["connector", "run", "--config", text(&config)]);
    }

    fn connectors(&self) -> Vec<Value> {
        self.shop.deployment.json(&["connector", "list", "--json"])["connectors"].as_array().unwrap().clone()
    }
}

fn answers(stream: &mut TcpStream) -> bool {
    let mut answer = [0; 3];
    stream.write_all(b"hi\n").and_then(|()| stream.read_exact(&mut answer)).is_ok() && answer == *b"HI\n"
}

#[test]
fn a_job_gets_credentials_for_servers_by_its_claims() {
    let joining = Joining::start(1, JOB);
    let deployment = &joining.shop.deployment;
    deployment.says("app create prod prod.internal:6443 --credential kubernetes");
    deployment.says("app server-config prod");
    deployment.apply_lines(&POLICY.replace("when:", "accounts: [edit], when:"));
    let job = |branch: &str| {
        let mut command = joining.command(&["run"]);
        command.args(["--", text(selvedge_e2e::binary()), "client", "credential", "kubernetes", "prod.internal"]);
        let token = joining.issuer.token(json!({ "ref": format!("refs/heads/{branch}") }));
        command.env("SELVEDGE_ID_TOKEN", token).output().unwrap()
    };
    let ran = job("main");
    let credential: Value = serde_json::from_slice(&ran.stdout).unwrap_or_else(|_| panic!("{}", said(&ran)));
    let payload = credential["status"]["token"].as_str().unwrap().split('.').nth(1).unwrap();
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap();
    assert_eq!((&claims["sub"], &claims["groups"]), (&json!("workload:deploy"), &json!(["account:edit"])));
    let files = std::fs::read_dir(deployment.path("home/credentials/kubernetes")).unwrap();
    assert!(files.flatten().all(|file| file.path().extension().is_some_and(|it| it == "lock")));
    // The same workload on the same machine, with other claims.
    let ran = job("try");
    assert!(!ran.status.success(), "{}", said(&ran));
}

#[test]
fn one_line_gives_a_job_its_application_if_policy_accepts_its_claims_and_leaves_nothing_behind() {
    let mut joining = Joining::start(3, JOB);
    joining.shop.deployment.connector("connector", &["shop.internal"]);
    joining.shop.deployment.apply_lines(POLICY);
    let (forward, port) = (format!("PORT={}", joining.shop.target()), joining.shop.app.port());
    let job = || {
        let mut command = joining.command(&["run", "--forward", &forward]);
        command.args(["--", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/$PORT; echo hello >&3; head -n 1 <&3; exit 7"]);
        command
    };
    joining.issuer.failures.store(2, Ordering::SeqCst);
    wait("the job to reach its application", || {
        let ran = job().envs(joining.issuer.job_environment()).output().unwrap();
        assert_eq!(ran.status.code(), Some(7), "{}", said(&ran));
        ran.stdout == b"HELLO\n"
    });
    let on_branch = joining.issuer.token(json!({ "ref": "refs/heads/try" }));
    let ran = job().env("SELVEDGE_ID_TOKEN", on_branch).output().unwrap();
    assert!(ran.stdout.is_empty(), "{}", said(&ran));
    let ran = job().env("GITHUB_ACTIONS", "true").output().unwrap();
    assert!(ran.status.code() == Some(125) && said(&ran).contains("id-token: write"), "{}", said(&ran));

    let deployment = &joining.shop.deployment;
    let found = |kind: &str| {
        wait_for(kind, || {
            deployment.ok(&["audit", "query", "--kind", kind, "--json"]).lines().next().map(str::to_owned)
        })
    };
    let party = serde_json::from_str::<Value>(&found("session.open")).unwrap()["record"]["party"].take();
    assert_eq!([&party["name"], &party["join_rule"], &party["claims"]["repository"]], ["deploy", "ci", "acme/shop"]);
    assert!(found("session.denied").contains(r#""branch":"try""#));
    assert_eq!(joining.listed()["identity_count"], 0);
    let explain = |claim: &str| {
        deployment.says(&format!("explain --workload deploy --claim {claim} --host shop.internal --port {port}"))
    };
    assert!(explain("branch=main").starts_with("allowed") && explain("branch=try").starts_with("denied"));
}

#[test]
fn a_wrong_token_is_refused_with_the_reason_in_the_audit_stream() {
    let joining = Joining::start(1, JOB);
    let (issuer, deployment) = (&joining.issuer, &joining.shop.deployment);
    let good = claims(&issuer.url(), json!({}));
    let unsigned =
        format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), URL_SAFE_NO_PAD.encode(good.to_string()));
    for (token, outcome, reason) in [
        (issuer.token(json!({ "aud": "sts.example" })), "wrong_audience", "audience is `sts.example`"),
        (issuer.token(json!({ "iss": "https://other.example" })), "wrong_issuer", "is from `https://other.example`"),
        (Key::new("first").sign(&good), "bad_signature", "the signature does not match"),
        (Key::new("other").sign(&good), "bad_signature", "the signing key is unknown"),
        (unsigned, "bad_signature", "`alg`"),
        (issuer.token(json!({ "repository": "acme-evil/shop" })), "wrong_claim", "`repository` is `acme-evil/shop`"),
        (issuer.token(json!({ "repository": null })), "wrong_claim", "has no claim `repository`"),
        (issuer.token(json!({ "exp": now_s() - 5 })), "expired", "expired"),
        (issuer.token(json!({ "nbf": now_s() + 600 })), "not_yet_valid", "clocks"),
        (issuer.token(json!({ "exp": null })), "malformed_token", "`exp`"),
        ("a.b.c".to_owned(), "malformed_token", "not a JSON Web Token"),
    ] {
        let refused = joining.enrol("job", &token);
        assert!(!refused.status.success() && said(&refused).contains(reason), "{outcome}: {}", said(&refused));
        assert!(!said(&refused).contains("acme/*"), "{}", said(&refused));
        let is_it =
            |record: &Value| record["outcome"] == outcome && record["reason"].as_str().unwrap().contains(reason);
        let record = deployment.record("admin.change", is_it);
        assert_eq!([&record["action"], &record["actor_name"]], ["join", "ci"]);
    }
    assert_eq!(joining.listed()["identity_count"], 0);
    assert!(deployment.says("audit show").contains("the rule accepts `acme/*`"));

    let anybody = "{kind: JoinRule, name: all, issuer: 'https://token.actions.githubusercontent.com', audience: a.test, \
                   claims: {branch: main}, workload: deploy}";
    assert!(said(&deployment.apply(anybody)).contains("any customer"));
}

#[test]
fn sessions_outlive_their_certificates_until_tokens_stop_or_the_rule_no_longer_matches() {
    let mut joining = Joining::start(1, &format!("{JOB}, life_s: 20"));
    joining.shop.deployment.connector("connector", &["shop.internal"]);
    joining.shop.deployment.apply_lines(POLICY);
    let mut kept = joining.session("kept", json!({}));
    let mut other = joining.session("other", json!({ "repository": "acme/mail" }));
    let mut starved = joining.session("starved", json!({}));
    std::fs::remove_file(joining.shop.deployment.path("starved.token")).unwrap();
    wait("the identity without a token to end", || joining.listed()["identity_count"] == 2);
    assert!(is_cut(&mut starved) && answers(&mut kept) && answers(&mut other));

    let identity = Identity::load(&joining.shop.deployment.path("kept/identity.pem")).unwrap();
    let renewal = Renewal::new(&identity, new_key_and_csr().unwrap().1).unwrap();
    let (status, answer) = joining.post("/enrol/v1/renew", json!(renewal));
    assert!(status == 403 && answer.to_string().contains("fresh token"), "{answer}");

    // With an hour to live, only the change can end them.
    joining.rule(&format!("{JOB}, life_s: 3600"));
    let is_renewed = |identity: &Value| identity["expires_ms"].as_i64() > Some((now_s() + 600) * 1_000);
    wait("renewals", || joining.listed()["identities"].as_array().unwrap().iter().all(is_renewed));
    joining.rule("claims: {repository: acme/shop}, workload: deploy");
    assert!(is_cut(&mut other) && answers(&mut kept));
    joining.shop.deployment.ok(&["delete", "JoinRule", "ci"]);
    assert!(is_cut(&mut kept));
}

#[test]
fn keys_are_fetched_again_when_the_issuer_has_new_ones_and_kept_while_it_is_down() {
    let joining = Joining::start(1, JOB);
    let (issuer, deployment) = (&joining.issuer, &joining.shop.deployment);
    issuer.server.stop();
    assert!(joining.listed()["problem"].as_str().unwrap().contains("cannot get the issuer's keys"));
    assert!(deployment.says("health").contains("join rule `ci` may refuse valid tokens"));
    issuer.server.resume();
    wait("the finding to clear", || !deployment.says("health").contains("join rule `ci`"));
    assert!(joining.enrol("first", &issuer.token(json!({}))).status.success());
    *issuer.key.lock().unwrap() = Key::new("second");
    let mut attempts = 0;
    wait("the new key to count", || {
        attempts += 1;
        joining.enrol("second", &issuer.token(json!({}))).status.success()
    });
    assert_eq!(issuer.fetches.load(Ordering::SeqCst), 2, "after {attempts} attempts");
    issuer.server.stop();
    assert!(joining.enrol("third", &issuer.token(json!({}))).status.success());

    let own = Key::new("own");
    joining.rule(&format!("{JOB}, keys: '{}'", own.set()));
    assert!(joining.enrol("fourth", &own.sign(&claims(&issuer.url(), json!({})))).status.success());
    assert!(said(&joining.enrol("fifth", &issuer.token(json!({})))).contains("the signing key is unknown"));
    assert_eq!(joining.listed()["identity_count"], 1);
}

#[test]
fn a_connector_joins_when_it_starts_and_is_gone_from_the_list_however_it_ends() {
    let fields = "claims: {repository: acme/shop}, connector_group: here, life_s: 20";
    let mut joining = Joining::start(1, fields);
    assert!(said(&joining.enrol("job", &joining.issuer.token(json!({})))).contains("is for a connector"));
    let [health] = free_ports();
    joining.connector("one", &format!("health = '{health}'"));
    let ann = joining.shop.deployment.client("ann", "ann@test.example");
    let listener = joining.shop.listener(&ann);
    let mut stream = session(listener);
    let first = joining.connectors().remove(0);
    assert_eq!(first["ephemeral"], true);

    joining.connector("two", "");
    wait("the second connector", || joining.connectors().len() == 2);
    joining.shop.deployment.kill("two");
    wait("the killed connector to be removed", || joining.connectors().len() == 1);
    assert!(joining.connectors()[0]["id"] == first["id"] && answers(&mut stream) && answers(&mut session(listener)));

    joining.shop.deployment.ok(&["delete", "JoinRule", "ci"]);
    assert!(is_cut(&mut stream) && joining.connectors().is_empty());
    joining.rule(fields);
    wait("the connector to end, so that it is started again", || http_get(health, "/livez").is_none());
    joining.shop.deployment.kill("one");
    joining.connector("one", "drain_ms = 0");
    drop(session(listener));
    assert!(joining.connectors().len() == 1 && joining.connectors()[0]["id"] != first["id"]);
    joining.shop.deployment.stop("one");
    assert!(joining.connectors().is_empty());
}

#[test]
fn a_published_service_is_reachable_by_policy_and_survives_pruning_and_rollbacks() {
    let mut joining = Joining::start(1, JOB);
    assert_eq!(joining.publish(json!([])).0, 403);
    joining.shop.deployment.apply_lines(
        "{kind: SegmentGroup, name: apps}
         {kind: Policy, name: apps, allow: {groups: [sales], segment_groups: [apps]}}",
    );
    joining.rule(
        "claims: {repository: acme/shop}, connector_group: here, publish: {domain: K.internal, segment_groups: [apps]}",
    );
    joining.connector("one", "");
    let (shop, port) = (&joining.shop, joining.shop.app.port());
    let deployment = &shop.deployment;
    let [ann, bob] = ["ann", "bob"].map(|name| deployment.client(name, &format!("{name}@test.example")));
    let before = deployment.path("before.yaml");
    std::fs::write(&before, deployment.ok(&["get", "-o", "yaml"])).unwrap();
    let revision = deployment.json(&["revision", "list", "--json"])["revisions"][0]["revision"].to_string();

    let (status, answer) = joining.publish(json!([{ "name": "web.shop", "tcp": [port] }, { "name": "*", "tcp": [1] }]));
    assert!(status == 200 && answer["refused"].as_object().unwrap().keys().eq(["*"]), "{answer}");
    let reaches = |state| shop.nc(state, "web.shop.k.internal", port).0 == "HELLO\n";
    wait("the published service", || reaches(&ann));
    assert!(!reaches(&bob));
    assert_eq!(joining.publish(json!([{ "name": "all", "tcp": [1], "networks": ["10.0.0.0/8"] }])).0, 422);

    assert!(deployment.run(&["diff", "--prune", "-f", text(&before)]).status.success());
    deployment.ok(&["apply", "--prune", "-f", text(&before)]);
    let export = deployment.ok(&["get", "-o", "yaml"]);
    assert!(export.contains("published_by: ci") && deployment.apply(&export).status.success());
    deployment.apply_lines("{kind: Zone, name: mistake.test}");
    deployment.ok(&["revision", "rollback", &revision]);
    assert!(reaches(&ann) && !deployment.says("get zone").contains("mistake"));

    assert_eq!(joining.publish(json!([])).0, 200);
    assert!(!reaches(&ann));
}

#[test]
fn after_many_joins_have_expired_the_state_has_as_many_rows_as_before() {
    let joining = Joining::start(1, &format!("{JOB}, life_s: 10"));
    let count = if is_long() { 10_000 } else { 200 };
    let deployment = &joining.shop.deployment;
    let (config, file) =
        (deployment.path(&format!("{}.toml", deployment.brokers[0].name)), deployment.path("snapshot"));
    let tables = || {
        drop(std::fs::remove_file(&file));
        deployment.ok(&["cluster", "snapshot", "save", text(&file), "--config", text(&config)]);
        let described = deployment.ok(&["cluster", "snapshot", "inspect", text(&file)]);
        described.lines().skip_while(|line| !line.to_lowercase().starts_with("table")).collect::<Vec<_>>().join("\n")
    };
    // The connector group is empty, which is recorded as an outage.
    let is_settled = |tables: &String| tables.contains("join_rule") && tables.contains("open_alert");
    let before = wait_for("the rule and the outage to be stored", || Some(tables()).filter(is_settled));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..count / 4 {
                    let credential = json!({ "rule": "ci", "token": joining.issuer.token(json!({})) });
                    let csr = STANDARD.encode(new_key_and_csr().unwrap().1);
                    let request = json!({ "credential": credential, "kind": "workload", "name": "job", "csr": csr });
                    let answer = wait_for("the rate limit", || {
                        Some(joining.post("/enrol/v1/join", request.clone())).filter(|it| it.0 != 429)
                    });
                    assert_eq!(answer.0, 200, "{answer:?}");
                }
            });
        }
    });
    wait("the identities to be removed", || joining.listed()["identity_count"] == 0);
    wait(&format!("the state to be as before:\n{before}"), || tables() == before);
}

#[test]
fn a_removed_connector_enrols_again_with_its_key_so_a_revoked_ephemeral_one_is_kept() {
    let shop = Shop::prepare(1);
    let deployment = &shop.deployment;
    let key = |flags: &[&str]| {
        deployment.json(
            &[&["key", "create", "--kind", "connector", "--target", "here", "--uses", "2", "--json"], flags].concat(),
        )
    };
    let enrol = |name: &str, key: &Value| {
        let (web, state) = (deployment.brokers[0].web.to_string(), deployment.path(name));
        let enrol = ["connector", "enrol", "--web", &web, "--secret", key["secret"].as_str().unwrap(), "--name", name];
        deployment.json(&[&enrol[..], &["--state", text(&state), "--json"]].concat())["id"].take()
    };
    let (ephemeral, ordinary) = (key(&["--ephemeral"]), key(&[]));
    let first = enrol("one", &ephemeral);
    assert_eq!(deployment.json(&["connector", "list", "--json"])["connectors"][0]["ephemeral"], true);
    deployment.ok(&["revoke", "connector", "one"]);
    assert!(deployment.says("connector delete one").contains("could enrol again"));
    assert_eq!(enrol("one", &ephemeral), first);
    deployment.ok(&["key", "revoke", ephemeral["id"].as_str().unwrap()]);
    deployment.ok(&["connector", "delete", "one"]);

    let first = enrol("two", &ordinary);
    deployment.ok(&["revoke", "connector", "two"]);
    deployment.ok(&["connector", "delete", "two"]);
    assert_ne!(enrol("two", &ordinary), first);
}
