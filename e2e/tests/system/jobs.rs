//! Panics every job of every service in turn. Their names come from the service's metrics, so a new job is covered too.

use std::fs;
use std::process::Command;

use selvedge_e2e::hosts::{self, Hosts};
use selvedge_e2e::network::is_inside;
use selvedge_e2e::{Deployment, Process, binary, free_ports, http_get, sites, text, wait, wait_for};

/// `get` fetches a path from the service's health port.
fn panic_every_job(deployment: &Deployment, command: &dyn Fn() -> Command, get: &dyn Fn(&str) -> String) {
    let log = deployment.path("service.log");
    let start = |job: &str| {
        let output = fs::File::create(&log).expect("a log file");
        Process::spawn(command().env("SELVEDGE_PANIC_IN_JOB", job).stderr(output))
    };
    let is_ready = || get("/readyz").lines().any(|line| line == "ready");
    let healthy = start("none");
    wait("the service to be ready", is_ready);
    let metrics = get("/metrics");
    drop(healthy);
    let series = metrics.lines().filter_map(|line| line.strip_prefix("selvedge_job_failures_total{name=\""));
    let names = Vec::from_iter(series.filter_map(|rest| rest.split('"').next()));
    assert!(names.contains(&"control-streams"), "{metrics}");

    for name in names {
        let mut service = start(name);
        let report = wait_for(&format!("`{name}` to fail"), || {
            let output = fs::read_to_string(&log).expect("a log file");
            output.lines().find(|line| line.contains(&format!("the job `{name}` has failed"))).map(str::to_owned)
        });
        assert!(report.contains("SE0427"), "{report}");
        if report.contains("restarting") {
            let counted = format!("selvedge_job_failures_total{{name=\"{name}\"}} 1");
            wait("the service to carry on", || is_ready() && get("/metrics").contains(&counted));
        } else {
            assert_eq!(wait_for("the service to exit", || service.try_wait().expect("a status")).code(), Some(2));
        }
    }
}

#[test]
fn a_connector_and_a_portal_restart_a_failed_job_or_exit() {
    let deployment = Deployment::start(binary(), 1);
    deployment.apply_segments(&[]);
    deployment.apply_lines("{kind: PortalGroup, name: partners, hostname: apps.portal.test}");
    let [health, listen] = free_ports();
    let own = rcgen::generate_simple_self_signed(vec!["*.portal.test".to_owned()]).expect("a certificate");
    let [certificate, key] = ["portal.crt", "portal.key"].map(|name| deployment.path(name));
    fs::write(&certificate, own.cert.pem()).expect("a file");
    fs::write(&key, own.signing_key.serialize_pem()).expect("a file");
    let portal = format!("listen = '{listen}'\n[[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}");
    for (kind, group, settings) in [("connector", "here", "allow = ['127.0.0.1']"), ("portal", "partners", &portal)] {
        let dir = deployment.enrol(kind, kind, group);
        let config = dir.with_extension("toml");
        fs::write(&config, format!("state = {dir:?}\nhealth = '{health}'\n{settings}")).expect("a file");
        let command = || deployment.command(&[kind, "run", "--config", text(&config)]);
        panic_every_job(&deployment, &command, &|path| http_get(health, path).unwrap_or_default());
    }
}

#[test]
#[ignore = "interop"]
fn a_gateway_and_an_agent_restart_a_failed_job_or_exit() {
    let tools = hosts::tools();
    if !is_inside("jobs::a_gateway_and_an_agent_restart_a_failed_job_or_exit") {
        return;
    }
    let deployment = Deployment::start(binary(), 1);
    let hosts = Hosts::new(&deployment, &tools);
    deployment.apply_lines("{kind: Site, name: dc}\n{kind: Site, name: vpc}");
    let get = |host, path: &str| sites::on(host, &format!("curl -sS 127.0.0.1:8091{path}")).1;
    sites::gateway(&deployment, "gw", "vpc", ("10.0.1.2", "203.0.113.2"), "");
    panic_every_job(&deployment, &|| sites::command(&deployment, "gateway", "gw", "gw"), &|path| get("gw", path));

    hosts.add("web", 20);
    hosts.enrol(&deployment, "web", "health = '127.0.0.1:8091'");
    let agent = || {
        let own = deployment.command(&["agent", "run", "--config", text(&deployment.path("web.toml"))]);
        let mut command = hosts.command("web", "web");
        command.arg(own.get_program()).args(own.get_args());
        command
    };
    panic_every_job(&deployment, &agent, &|path| get("web", path));
}
