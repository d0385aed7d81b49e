//! Delegation in the console and the CLI.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use selvedge_e2e::shop::{is_cut, session, talk, upper_case_server};
use selvedge_e2e::{Deployment, Process, binary, free_ports, released_build, said, text};

use crate::portal::visitor::Visitor;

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
            "let bob request" => {
                let invited = deployment.json(&["user", "create", "bob", "--json"]);
                let rule = "{users: [bob], segments: [ledger], when: {approved_within: 8h}}";
                deployment.apply_lines(&format!("{{kind: Policy, name: on-request, allow: {rule}}}"));
                return invited["invitation"].as_str().unwrap().to_owned();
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

#[test]
#[ignore = "interop"]
fn released_build_32067160_keeps_what_a_team_lead_manages_with_the_cli() {
    let (mut shop, _) = crate::provider::shop(3, "");
    shop.deployment.connector("connector", &["shop.internal", "ledger.pay.internal"]);
    let laptop = shop.deployment.client("laptop", "ann@test.example");
    let mut other = session(shop.listener(&laptop));
    let target = format!("ledger.pay.internal:{}", shop.app.port());
    let deployment = &mut shop.deployment;
    deployment.ok(&words("delegation create pay --lead bob@test.example --host *.pay.internal --network 127.0.0.1/32"));
    sign_in(deployment);
    lead(deployment, &format!("app add ledger {target} --allow sales"));
    let [listen] = free_ports();
    deployment.spawn("ledger", &words(&format!("client connect {target} --listen {listen} --state {}", text(&laptop))));
    let mut own = session(listen);
    for line in [
        "get",
        "session list --user ann@test.example",
        "audit tail",
        "audit query -o csv",
        "explain --user ann@test.example ledger",
    ] {
        assert!(lead(deployment, line).contains("ledger.pay.internal"), "{line}");
    }
    assert!(!lead(deployment, "status").contains("connectors"));
    lead(deployment, "session close --user ann@test.example");
    assert!(is_cut(&mut own));
    talk(&mut other);
    lead(deployment, "app rename ledger books");
    lead(deployment, "app set books --host books.pay.internal --port 8443");
    let offline = as_lead(deployment, "app set books --offline-for 1h").output().unwrap();
    assert!(said(&offline).contains("leads cannot change `offline_for`"), "{}", said(&offline));
    lead(deployment, "app disable books");

    let old = released_build("32067160");
    let released = |line: &str| succeeds(deployment.command_of(&old, &words(line)));
    let [export, dated] = ["export.yaml", "dated.yaml"].map(|name| deployment.path(name));
    let policy =
        "{kind: Policy, name: visit, expires: '2099-01-01', allow: {users: [bob@test.example], segments: [books]}}";
    std::fs::write(&dated, policy).unwrap();
    lead(deployment, &format!("apply -f {}", text(&dated)));
    let before = deployment.ok(&words("get -o yaml"));
    assert!(["kind: Delegation", "disabled: true", "expires:"].iter().all(|it| before.contains(it)), "{before}");
    std::fs::write(&export, released("get -o yaml")).unwrap();
    released(&format!("apply --prune -f {}", text(&export)));
    // That CLI leaves out its own default, which only restricts.
    assert_eq!(deployment.ok(&words("get -o yaml")), before.replace("codes: sign_in\n", ""));

    // An administrator's file has disabled it now.
    assert!(
        said(&as_lead(deployment, "app delete books").output().unwrap()).contains("an administrator has disabled it")
    );
    released("app enable books");
    lead(deployment, "app delete books");
    deployment.ok(&words("delegation delete pay --wait enforced"));
    assert!(said(&as_lead(deployment, "get").output().unwrap()).contains("forbidden"));
}

fn sign_in(deployment: &Deployment) {
    let contexts = deployment.json(&words("context list --json"));
    let pin = contexts["contexts"][0]["pin"].as_str().unwrap();
    let mut command = as_lead(deployment, &format!("login https://{} --pin {pin}", deployment.brokers[0].web));
    let mut login = Process::spawn(command.stderr(Stdio::piped()));
    let mut lines = BufReader::new(login.stderr.take().unwrap()).lines().map(Result::unwrap);
    let url = lines.find(|line| line.contains("?request=")).expect("a sign-in URL");
    let page = Visitor::new("bob").open(url.trim());
    assert_eq!(page.status, 200, "{}", page.text);
    assert!(login.wait_ended().success());
}

/// Runs a command as the lead, and checks that its output does not name the administrators' application.
fn lead(deployment: &Deployment, line: &str) -> String {
    let output = succeeds(as_lead(deployment, line));
    assert!(!output.contains("shop"), "{line}: {output}");
    output
}

fn as_lead(deployment: &Deployment, line: &str) -> Command {
    let mut command = deployment.command(&words(line));
    command.env("SELVEDGE_HOME", deployment.path("lead-home"));
    command
}

fn succeeds(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{:?}: {}", command.get_args(), said(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}
