//! A client generated from the OpenAPI document works.

use std::process::Command;

use selvedge_e2e::{Deployment, binary, skip, text, tool};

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
stale = ApplyRequest.from_dict({"expect_revision": 99})
problem = apply.sync(client=client, body=stale)
assert isinstance(problem, Problem) and problem.code == "version_mismatch", problem
"#;

#[test]
fn a_generated_client_reads_changes_and_understands_errors() {
    let Some(python) = tool("openapi-client") else { return skip("a_generated_client_works", "openapi-python-client") };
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
    std::fs::write(&script, SCRIPT).expect("the file is written");
    run(&[text(&script), &format!("https://{}", deployment.brokers[0].web), token]);
}
