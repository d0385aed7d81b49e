//! Gitea and JupyterLab with single sign-on in Chromium and Firefox, and real programs with tokens.

mod gitea;
mod grpc;

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_e2e::{free_ports, http_get, said, text, tool, wait};
use serde_json::{Value, json};

use super::visitor::Visitor;
use super::{APP, Front};
use gitea::Git;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
/// Where the screenshots go.
const SHOTS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/portal");
/// Makes the test application show every plain header.
const ALL_HEADERS: &str =
    "identity_headers: {directories: [guests], user: X-User, email: X-Email, groups: X-Groups}\ntitle: Headers\n";

#[test]
#[ignore = "interop"]
fn a_user_whom_a_login_created_has_an_address_and_groups_in_the_signed_and_the_plain_headers() {
    let front = Front::open();
    front.create_users_with_openid_connect();
    front.present("app", front.application.address.port(), ALL_HEADERS);
    front.apply("kind: Policy\nname: guests\nallow: {users: [cleo@test.example], segments: [app]}");
    let mut cleo = Visitor::new("cleo");
    wait("the headers", || cleo.open(&front.url(APP, "/")).text.contains("X-User"));

    let page = cleo.open(&front.url(APP, "/"));
    let header = |name: &str| {
        let value = page.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {name}: {page:?}"))
    };
    let plain = ["X-User", "X-Email", "X-Groups"].map(header);
    assert_eq!(plain, ["cleo@test.example", "cleo@test.example", "buyers,staff"]);
    let payload = header("X-Selvedge-Identity").split('.').nth(1).expect("a JWT");
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).expect("base64")).expect("JSON");
    assert_eq!(claims["email"], "cleo@test.example", "{claims}");
    assert_eq!(claims["groups"], json!(["buyers", "staff"]), "{claims}");
}

#[test]
#[ignore = "interop"]
fn browsers_and_git_use_gitea_and_jupyterlab_through_openid_connect() {
    let front = Front::open();
    front.create_users_with_openid_connect();
    use_applications(front, "openid-connect");
}

#[test]
#[ignore = "interop"]
fn browsers_and_git_use_gitea_and_jupyterlab_through_saml() {
    let samlp = tool("samlp");
    let mut front = Front::open();
    front.create_users_with_saml(&samlp);
    use_applications(front, "saml");
}

/// In each browser, a new user signs in, works, and makes a token. Then git uses the tokens.
fn use_applications(mut front: Front, protocol: &str) {
    let needed = ["puppeteer-core", "chromium", "firefox", "gitea", "jupyterlab"];
    let [puppeteer, chromium, firefox, gitea, jupyterlab] = needed.map(tool);
    front.present("app", front.application.address.port(), &format!("{ALL_HEADERS}{}", gitea::OPEN_PATHS));
    front.publish_gitea(&gitea);
    front.publish_jupyterlab(&jupyterlab);
    front.apply(
        "kind: Policy\nname: guests\nallow: {users: [cleo@test.example, finn@test.example], segments: [app, code, lab]}",
    );

    let tokens = [("chrome", chromium, "cleo"), ("firefox", firefox, "finn")].map(|(browser, program, user)| {
        let shots = format!("{SHOTS}/{protocol}-{browser}");
        let output = Command::new(&puppeteer)
            .arg(format!("{TESTS}/portal/work.js"))
            .args([browser, text(&program), &front.listen.port().to_string(), user, &shots])
            .env("HOME", front.shop.deployment.path(""))
            .output()
            .expect("Node.js");
        assert!(output.status.success(), "{browser}: {}\nscreenshots: {shots}", said(&output));
        String::from_utf8(output.stdout).expect("a token").trim().to_owned()
    });
    // Its kernels end with it.
    front.shop.deployment.stop("jupyterlab");

    let cleo = Git { front: &front, user: "cleo", token: &tokens[0], http_version: "HTTP/1.1" };
    let finn = Git { front: &front, user: "finn", token: &tokens[1], http_version: "HTTP/2" };
    cleo.clones_and_pushes();
    finn.clones_and_pushes();
    let others = finn.run(&["ls-remote", &cleo.repository()]);
    assert!(said(&others).contains("not found"), "Gitea tells its users apart: {}", said(&others));
    cleo.push_calls_a_webhook();
    gitea::a_workload_calls_the_api(&front);

    front.shop.deployment.ok(&["user", "disable", "cleo@test.example"]);
    cleo.is_locked_out();
    finn.ok(&["ls-remote", &finn.repository()]);
}

impl Front {
    fn create_users_with_openid_connect(&self) {
        let provider = format!("issuer: http://{}\nclient_secret: {{env: OIDC_SECRET}}", self.provider);
        self.create_users(&provider, "groups");
    }

    fn create_users_with_saml(&mut self, samlp: &Path) {
        let deployment = &mut self.shop.deployment;
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key");
        let certificate = rcgen::CertificateParams::new(["idp.test".to_owned()]).and_then(|own| own.self_signed(&key));
        let files = [deployment.path("idp.key"), deployment.path("idp.pem")];
        std::fs::write(&files[0], key.serialize_pem()).expect("a file");
        std::fs::write(&files[1], certificate.expect("a certificate").pem()).expect("a file");
        let [address] = free_ports();
        let mut command = Command::new(samlp);
        command.arg(format!("{TESTS}/login/saml.js")).arg(address.port().to_string());
        command.arg(format!("https://{}/login/saml", deployment.brokers[0].web)).args(files);
        deployment.keep("samlp", command);
        wait("the SAML provider", || http_get(address, "/metadata").is_some());
        let provider = format!("issuer: http://{address}/metadata\nsaml_metadata: http://{address}/metadata");
        self.create_users(&provider, "http://schemas.passportjs.com/groups");
    }

    /// Lets users sign in only at the directory `guests`, which has no SCIM.
    fn create_users(&self, provider: &str, groups_claim: &str) {
        self.shop.deployment.ok(&["delete", "directory", "people"]);
        self.apply(&format!(
            "kind: Directory\nname: guests\nclient_id: selvedge\ncreate_users: true\ndomains: [test.example]\n\
             claims: {{groups: '{groups_claim}'}}\n{provider}"
        ));
    }

    fn publish_jupyterlab(&mut self, python: &Path) {
        let [address] = free_ports();
        let home = self.shop.deployment.path("lab");
        std::fs::create_dir(&home).expect("a directory");
        let mut command = Command::new(python);
        command.args(["-m", "jupyterlab", "--port", &address.port().to_string()]);
        command.arg(format!("--config={TESTS}/portal/jupyter_config.py")).current_dir(&home).env("HOME", &home);
        self.shop.deployment.keep("jupyterlab", command);
        wait("JupyterLab", || TcpStream::connect(address).is_ok());
        let settings =
            "title: JupyterLab\ndescription: Notebooks\nidentity_headers: {directories: [guests], user: X-Portal-User}";
        self.present("lab", address.port(), settings);
    }

    /// Makes a token for the workload `ci`, and permits that to use the application.
    fn workload_token(&self, application: &str) -> String {
        self.apply(&format!(
            "kind: Policy\nname: ci-{application}\nallow: {{workloads: [ci], segments: [{application}]}}"
        ));
        let create = format!("portal token create test --application {application} --workload ci --life 1h --json");
        let created = self.shop.deployment.json(&create.split(' ').collect::<Vec<_>>());
        created["token"].as_str().expect("a token").to_owned()
    }
}
