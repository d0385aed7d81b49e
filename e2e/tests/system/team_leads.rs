//! Delegation in the console.

use std::process::Stdio;

use selvedge_e2e::shop::upper_case_server;
use selvedge_e2e::{Deployment, Process, binary, text};

#[test]
#[ignore = "interop"]
fn a_team_lead_is_appointed_and_manages_an_application_in_a_browser() {
    let (mut deployment, pin) = Deployment::init(binary(), 1, "test", Vec::new());
    // Passkeys need a host name.
    let url = format!("https://localhost:{}", deployment.brokers[0].web.port());
    deployment.env.push(("SELVEDGE_BROKER_LOGIN_PUBLIC_URL".to_owned(), url));
    let token = deployment.start_first();
    deployment.go_on(&pin, &token);
    let port = upper_case_server().port().to_string();
    let hosts = ["secret.internal", "ledger.pay.internal"];
    let mut sessions = Vec::new();
    deployment.browser_script("team_leads.js", &[&port]).run(|request: &str| {
        match request {
            "add a connector and another team" => {
                deployment.ok(&["user", "create", "ann", "--group", "finance"]);
                deployment.ok(&["app", "create", "secret", &format!("secret.internal:{port}"), "--user", "ann"]);
                deployment.connector("connector", &hosts);
            }
            "connect" => {
                deployment.wait_until_it_says("explain --user ann ledger", "responds to health checks");
                let ann = deployment.client("laptop", "ann");
                for host in hosts {
                    let mut nc = deployment.command(&["client", "nc", host, &port, "--state", text(&ann)]);
                    sessions.push(Process::spawn(nc.stdin(Stdio::piped())));
                    deployment.wait_until_it_says("session list", host);
                }
            }
            _ => panic!("unknown request: {request}"),
        }
        String::new()
    });
    drop(sessions);
}
