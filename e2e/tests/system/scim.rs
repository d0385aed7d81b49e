//! SCIM conformance, tested with a third-party client.

use selvedge_e2e::{Deployment, binary, tool};

#[test]
#[ignore = "interop"]
fn scim2_tester_finds_nothing_wrong() {
    let scim2 = tool("scim2-cli");
    let deployment = Deployment::start(binary(), 1);
    let token = deployment.directory("people");
    let url = format!("https://{}/scim/v2", deployment.brokers[0].web);
    let mut command = std::process::Command::new(scim2);
    let output = command
        .args(["--url", &url, "--no-verify", "test", "--verbose"])
        .env("SCIM_CLI_HEADERS", format!("Authorization: Bearer {token}"))
        .output()
        .expect("scim2 runs");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(said.lines().filter(|line| line.starts_with("SUCCESS")).count() > 20, "{said}");
}
