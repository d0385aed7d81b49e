//! The OpenAPI document and the JSON Schema of files say what the product does.

use std::path::Path;
use std::process::Command;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Deployment, binary, said, text, tool, wait};

use crate::web_server::WebServer;

/// Reads, changes something, and gets an error with its explanation.
const SCRIPT: &str = r#"
import sys
from selvedge_client import AuthenticatedClient
from selvedge_client.api.cluster import show
from selvedge_client.api.configuration import apply, list_objects
from selvedge_client.models import ApplyRequest, Problem

client = AuthenticatedClient(base_url=sys.argv[1], token=sys.argv[2], verify_ssl=False)
assert show.sync(client=client).brokers[0].name == "b1"
zone = ApplyRequest.from_dict({"objects": [{"Zone": {"name": "internal"}}]})
assert apply.sync(client=client, body=zone).changed[0].name == "internal"
assert list_objects.sync(client=client).objects[0].to_dict() == {"Zone": {"name": "internal"}}
rehearsal = ApplyRequest.from_dict({"objects": [{"Zone": {"name": "other"}}], "dry_run": True})
assert apply.sync(client=client, body=rehearsal).changed[0].name == "other"
stale = ApplyRequest.from_dict({"expect_revision": 99})
problem = apply.sync(client=client, body=stale)
assert isinstance(problem, Problem) and problem.code == "version_mismatch", problem
"#;

#[test]
fn the_first_requests_in_the_manual_work() {
    let page = include_str!("../../../docs/reference/api.md");
    let script = page.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let deployment = Deployment::start(binary(), 1);
    let token = deployment.json(&["token", "create", "manual", "--role", "admin", "--json"]);
    std::fs::write(deployment.path(".curlrc"), "insecure\n").unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).env("CURL_HOME", deployment.path("")).env("TOKEN", token["token"].as_str().unwrap());
    let output = shell.env("URL", format!("https://{}", deployment.brokers[0].web)).output().unwrap();
    let is_disabled = said(&output).contains(r#""disabled":true,"held":false,"groups":["contractors"]"#);
    assert!(output.status.success() && is_disabled, "{}", said(&output));
}

#[test]
#[ignore = "interop"]
fn a_generated_client_reads_changes_and_understands_errors() {
    let python = tool("openapi-client");
    let deployment = Deployment::start(binary(), 1);
    let token = deployment.json(&["token", "create", "generated", "--role", "admin", "--json"]);
    let token = token["token"].as_str().expect("a token");
    let (status, document) = deployment.http(0, "GET", "/api/v1/openapi.json", token, None);
    assert_eq!(status, 200);
    let (file, client) = (deployment.path("openapi.json"), deployment.path("client"));
    std::fs::write(&file, document.to_string()).expect("the file is written");
    let run = |args: &[&str]| {
        let output = Command::new(&python).args(args).current_dir(deployment.path("")).output().expect("Python runs");
        let said = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        assert!(output.status.success(), "{said}");
        said
    };
    let output = client.join("selvedge_client");
    let generate =
        ["-m", "openapi_python_client", "generate", "--meta", "none", "--path", text(&file), "--output-path"];
    let said = run(&[&generate[..], &[text(&output)]].concat());
    // Only streams of lines are left to the caller.
    let lines = said.matches("Unsupported content_type application/x-ndjson").count();
    assert_eq!(said.matches("WARNING").count(), lines, "{said}");
    let script = client.join("script.py");
    assert!(output.join("models/zone_object.py").exists() && !output.join("models/object_type_1.py").exists());
    std::fs::write(&script, SCRIPT).expect("the file is written");
    run(&[text(&script), &format!("https://{}", deployment.brokers[0].web), token]);
}

#[test]
#[ignore = "interop"]
fn every_answer_matches_the_document() {
    let python = tool("schemathesis");
    let mut shop = Shop::open(1);
    let siem = WebServer::start(|_| (200, String::new()));
    std::fs::write(shop.deployment.path("url"), format!("http://{}/", siem.address)).expect("a file");
    shop.deployment.apply_lines("{kind: Channel, name: chat, type: slack, url: {file: url}}");
    shop.deployment.apply_lines(&format!(
        "{{kind: Receiver, name: siem, address: '{}', protocol: https, format: json}}
         {{kind: ConnectorGroup, name: there, region: here}}
         {{kind: Site, name: office}}
         {{kind: Workload, name: billing, site: office, addresses: [10.0.0.7]}}
         {{kind: Software, name: web, packages: [nginx]}}
         {{kind: Posture, name: managed, source: mdm, facts: {{compliant: true}}}}
         {{kind: JoinRule, name: jobs, issuer: 'https://127.0.0.1:9', audience: test.example, claims: {{sub: job}}, workload: jobs}}
         {{kind: PortalGroup, name: public, hostname: start.test.example}}
         {{kind: WebApplication, name: shop, hostname: shop.test.example, portal_group: public, segment: shop, token_life_s: 3600}}
         {{kind: Policy, name: guests, allow: {{users: [bob@test.example], when: {{approved_within: 8h}}}}}}",
        siem.address
    ));
    let [ann, bob] = ["ann", "bob"].map(|name| shop.deployment.client(name, &format!("{name}@test.example")));
    let _session = selvedge_e2e::shop::session(shop.listener(&ann));
    shop.nc(&bob, "shop.internal", shop.app.port());
    let ask = ["client", "why", &shop.target(), "--state", text(&bob), "--request", "stock-taking"];
    wait("the request", || shop.deployment.ok(&ask).starts_with("requested"));
    let token = shop.deployment.json(&["token", "create", "checker", "--role", "owner", "--json"]);
    let (url, port) = (format!("https://{}", shop.deployment.brokers[0].web), shop.app.port().to_string());
    run_script(&shop.deployment, &python, "api.py", &[&url, token["token"].as_str().expect("a token"), &port]);
}

#[test]
#[ignore = "interop"]
fn the_schema_of_files_agrees_with_apply() {
    let python = tool("schemathesis");
    run_script(&Deployment::start(binary(), 1), &python, "files.py", &[text(binary())]);
}

fn run_script(deployment: &Deployment, python: &Path, name: &str, args: &[&str]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name);
    let mut command = deployment.command_of(python, &[&[text(&script)], args].concat());
    let output = command.current_dir(deployment.path("")).env("no_proxy", "*").output().expect("Python runs");
    assert!(output.status.success(), "{}", said(&output));
}
