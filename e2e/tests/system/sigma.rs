//! The Sigma rules in `deploy/sigma`, run by pySigma on the records that a broker delivers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{said, text, tool, wait};
use serde_json::{Value, json};

use crate::web_server::WebServer;

/// A rule's name, the kind of record that it reads, and something that it must detect.
type Case<'a> = (&'a str, &'a str, &'a dyn Fn());

#[test]
#[ignore = "interop"]
fn each_sigma_rule_matches_its_incident_and_none_an_ordinary_day() {
    let siem = Siem::start();
    let (shop, deployment) = (&siem.shop, &siem.shop.deployment);
    let (ann, bob) = (deployment.client("ann", "ann@test.example"), deployment.client("bob", "bob@test.example"));
    let run = |words: &str| _ = deployment.ok(&Vec::from_iter(words.split(' ')));
    let be_denied = |times| (0..times).for_each(|_| _ = shop.nc(&bob, "shop.internal", shop.app.port()));
    let policy = |name: &str, effect: &str, group: &str| {
        let cedar = format!(
            r#"{effect}(principal in Group::"{group}", action == Action::"connect", resource in Segment::"shop");"#
        );
        deployment.apply_lines(&json!({ "kind": "Policy", "name": name, "cedar": cedar }).to_string());
    };
    let group = |name: &str, size| {
        let users = Vec::from_iter((0..size).map(|n| deployment.user(&shop.token, &format!("{name}{n}@test.example"))));
        deployment.group(&shop.token, name, &Vec::from_iter(users.iter().map(String::as_str)));
    };

    let ordinary = siem.matches("session.close", &|| {
        wait("a session", || shop.nc(&ann, "shop.internal", shop.app.port()).0 == "HELLO\n");
        be_denied(3);
        group("interns", 3);
        policy("interns", "permit", "interns");
        policy("no-interns", "forbid", "interns");
        run("delete policy interns");
        run("user create cy@test.example --group staff");
        run("user disable cy@test.example");
        run("token create reports --role auditor");
        run("key create --kind connector --target here");
        run("receiver test siem");
    });
    assert_eq!(ordinary, BTreeSet::new());

    let use_revoked_token = || {
        let token = deployment.json(&["token", "create", "old", "--role", "auditor", "--json"]);
        run("token revoke old");
        let secret = token["token"].as_str().expect("a token");
        assert_eq!(deployment.http(0, "GET", "/api/v1/users", secret, None).0, 401);
    };
    let skip_records = || {
        let address = siem.unused.address;
        deployment.apply_lines(&format!(
            "{{kind: Receiver, name: late, address: '{address}', protocol: https, start: '2999-01-01'}}"
        ));
    };
    let permit_many = || {
        group("everyone", 50);
        policy("everyone", "permit", "everyone");
    };
    let (recovery_key, root_key) = (deployment.path("recovery.key"), deployment.path("root.key"));
    let cases: [Case<'_>; _] = [
        ("new_owner", "admin.change", &|| run("user create eve@test.example --owner")),
        ("new_owner", "admin.change", &|| run("token create second --role owner")),
        ("new_admin", "admin.change", &|| run("group role staff admin")),
        ("new_admin", "admin.change", &|| run("user create dan@test.example --group staff")),
        ("deny_rule_changed", "admin.change", &|| run("delete policy no-interns")),
        ("repeated_denials", "session.denied", &|| be_denied(10)),
        ("revoked_token_used", "admin.change", &use_revoked_token),
        ("broker_join_token", "admin.change", &|| run("cluster token")),
        ("gap_in_records", "export.gap", &skip_records),
        ("receiver_changed", "admin.change", &|| run("receiver delete late")),
        ("cluster_keys_changed", "admin.change", &|| {
            run(&format!("backup init --recovery-key-out {}", text(&recovery_key)))
        }),
        ("cluster_keys_changed", "admin.change", &|| {
            run(&format!("ca rotate --no-wait --root-key {}", text(&root_key)))
        }),
        ("mass_gain", "access.change", &permit_many),
    ];
    let files = std::fs::read_dir(rules()).expect("the rules").map(|file| file.expect("a rule").path());
    let tested = BTreeSet::from_iter(cases.iter().map(|(rule, ..)| rules().join(format!("selvedge_{rule}.yml"))));
    assert_eq!(BTreeSet::from_iter(files), tested);
    for (rule, kind, incident) in cases {
        let matched = siem.matches(kind, incident);
        assert!(matched.contains(&format!("selvedge_{rule}")), "{rule} is not among {matched:?}");
        println!("{rule} matches");
    }
}

/// A deployment, and the lines that its receiver has got.
struct Siem {
    shop: Shop,
    lines: Arc<Mutex<Vec<Value>>>,
    _server: WebServer,
    /// For a second receiver.
    unused: WebServer,
}

impl Siem {
    fn start() -> Self {
        let lines = Arc::<Mutex<Vec<Value>>>::default();
        let kept = lines.clone();
        let server = WebServer::start(move |request| {
            kept.lock()
                .expect("not poisoned")
                .extend(request.body.lines().map(|line| line.parse::<Value>().expect("JSON")));
            (204, String::new())
        });
        let shop = Shop::open(1);
        let address = server.address;
        shop.deployment.apply_lines(&format!(
            "{{kind: Receiver, name: siem, address: '{address}', protocol: https, format: json}}"
        ));
        let siem = Self { shop, lines, _server: server, unused: WebServer::start(|_| (204, String::new())) };
        siem.take_lines();
        siem
    }

    /// The rules that match the records of an activity, which include one of this kind.
    fn matches(&self, kind: &str, activity: &dyn Fn()) -> BTreeSet<String> {
        activity();
        self.wait_for(kind, |line| line["record"]["kind"] == kind && line["stream"] != "test");
        let path = self.shop.deployment.path("records.jsonl");
        std::fs::write(&path, String::from_iter(self.take_lines().iter().map(|line| format!("{line}\n"))))
            .expect("a file");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sigma_rules.py");
        let records = std::fs::File::open(path).expect("just written");
        let ran = Command::new(tool("pysigma")).args([script, rules()]).stdin(records).output().expect("Python");
        assert!(ran.status.success(), "{}", said(&ran));
        String::from_utf8_lossy(&ran.stdout).lines().map(str::to_owned).collect()
    }

    /// Takes the lines of everything that is recorded so far. They arrive in order, so a last change marks their end.
    fn take_lines(&self) -> Vec<Value> {
        let marker = self.shop.deployment.json(&["key", "create", "--kind", "connector", "--target", "here", "--json"]);
        let id = marker["id"].as_str().expect("an ID");
        self.wait_for("the last change", |line| line["record"]["changes"][0]["id"] == id);
        std::mem::take(&mut self.lines.lock().expect("not poisoned"))
    }

    fn wait_for(&self, what: &str, is_it: impl Fn(&Value) -> bool) {
        wait(what, || self.lines.lock().expect("not poisoned").iter().any(&is_it));
    }
}

fn rules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/sigma")
}
