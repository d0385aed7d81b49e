//! Compares the CPU per request of portal, broker and connector with that of nginx as a TLS reverse proxy. h2load sends the
//! requests over HTTP/2, and a second nginx answers them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::{self, cpu_seconds, median};
use selvedge_e2e::{Deployment, free_ports, install_tool, text, wait};

const PAIRS: usize = 5;
const REQUESTS: u32 = 30_000;
const AT_ONCE: u32 = 32;
const BODY_BYTES: usize = 1 << 10;

/// Where to send requests, and whose CPU counts.
struct Target {
    name: &'static str,
    address: SocketAddr,
    token: String,
    pids: Vec<u32>,
}

fn main() -> anyhow::Result<()> {
    let (nginx, h2load) = (install_tool("nginx"), install_tool("h2load"));
    let limits = vec![("SELVEDGE_BROKER_LIMITS_OPENS_PER_SECOND".to_owned(), "50000".to_owned())];
    let mut deployment = Deployment::start_with(&selvedge_benches::binary()?, 1, limits);
    let [application, portal, rival] = free_ports();
    let files = certificate(&deployment)?;
    let [certificate, key] = &files;
    let body = deployment.path("body");
    std::fs::write(&body, "x".repeat(BODY_BYTES))?;
    let answers = format!("server {{ listen {application}; return 200 {}; }}", "x".repeat(BODY_BYTES));
    start_nginx(&mut deployment, &nginx, "application", &answers)?;
    let proxies = format!(
        "upstream app {{ server {application}; keepalive 64; keepalive_requests 1000000; }}
         server {{ listen {rival} ssl http2; ssl_protocols TLSv1.3; ssl_certificate {certificate:?}; ssl_certificate_key {key:?};
           location / {{ proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ''; }} }}"
    );
    start_nginx(&mut deployment, &nginx, "rival", &proxies)?;
    let [kept, plain] = start_portal(&mut deployment, application, portal, &files)?;
    let rival =
        Target { name: "rival", address: rival, token: kept.token.clone(), pids: vec![deployment.pid("rival")] };
    wait("first answers", || [&kept, &plain, &rival].iter().all(|to| cpu_us(&h2load, to, None, 100).is_ok()));
    let version = String::from_utf8(Command::new(&nginx).arg("-v").output()?.stderr)?;
    println!("machine: {}; selvedge {}; {}", machine::description(), env!("CARGO_PKG_VERSION"), version.trim());

    let ratio = |what: &str, target: &Target, body: Option<&Path>, requests: u32| {
        let mut ratios = Vec::new();
        for pair in 1..=PAIRS {
            let (ours, theirs) =
                (cpu_us(&h2load, target, body, requests)?, cpu_us(&h2load, &rival, body, REQUESTS)?[0]);
            println!("{what}, pair {pair}, CPU us: portal, broker, connector {ours:.0?}; nginx {theirs:.0}");
            ratios.push(ours.iter().sum::<f64>() / theirs);
        }
        anyhow::Ok(median(&ratios))
    };
    let get = ratio("GET", &plain, None, REQUESTS)?;
    let post = ratio("POST with keep_alive", &kept, Some(&body), REQUESTS)?;
    let closing = ratio("POST without", &plain, Some(&body), REQUESTS / 10)?;
    println!(
        "RESULT portal get_cpu_ratio_nginx={get:.2} post_cpu_ratio_nginx={post:.2} post_default_cpu_ratio_nginx={closing:.1}"
    );
    Ok(())
}

/// The files of a certificate and its key.
fn certificate(deployment: &Deployment) -> anyhow::Result<[PathBuf; 2]> {
    let own = selvedge_proto::tls::self_signed("*.portal.test")?;
    let files = ["public.crt", "public.key"].map(|name| deployment.path(name));
    std::fs::write(&files[0], own.cert.pem())?;
    std::fs::write(&files[1], own.signing_key.serialize_pem())?;
    Ok(files)
}

/// One process is enough: all requests come on one connection.
fn start_nginx(deployment: &mut Deployment, program: &Path, name: &str, servers: &str) -> anyhow::Result<()> {
    let dir = deployment.path(name);
    std::fs::create_dir(&dir)?;
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path {it};")).concat();
    let settings = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}}
         http {{ access_log off; keepalive_requests 1000000; {paths} {servers} }}"
    );
    std::fs::write(dir.join("nginx.conf"), settings)?;
    let mut command = Command::new(program);
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
    deployment.keep(name, command);
    Ok(())
}

/// Presents the application with `keep_alive`, and without.
fn start_portal(
    deployment: &mut Deployment,
    application: SocketAddr,
    address: SocketAddr,
    [certificate, key]: &[PathBuf; 2],
) -> anyhow::Result<[Target; 2]> {
    deployment.apply_segments(&[("app", "app.internal", application.port())]);
    let common = "kind: WebApplication, portal_group: all, segment: app, token_life_s: 86400";
    deployment.apply_lines(&format!(
        "{{kind: Site, name: site}}
         {{kind: Workload, name: load, site: site, addresses: [10.0.0.1]}}
         {{kind: Policy, name: load, allow: {{workloads: [load]}}}}
         {{kind: PortalGroup, name: all, hostname: apps.portal.test, port: {}}}
         {{{common}, name: kept, hostname: kept.portal.test, keep_alive: true}}
         {{{common}, name: plain, hostname: plain.portal.test}}",
        address.port()
    ));
    deployment.connector("connector", &["app.internal"]);
    let [state, config] = ["portal", "portal.toml"].map(|name| deployment.path(name));
    let (web, secret) = (deployment.brokers[0].web.to_string(), deployment.secret("portal", "all"));
    deployment.ok(&[
        "portal",
        "enrol",
        "--web",
        &web,
        "--secret",
        &secret,
        "--name",
        "portal",
        "--state",
        text(&state),
    ]);
    let settings = format!(
        "state = {state:?}\nlisten = '{address}'\n[[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}"
    );
    std::fs::write(&config, settings)?;
    deployment.spawn("portal", &["portal", "run", "--config", text(&config)]);
    let target = |name: &'static str| {
        let made =
            deployment.ok(&["portal", "token", "create", name, "--application", name, "--workload", "load", "--json"]);
        let token = serde_json::from_str::<serde_json::Value>(&made)?["token"].as_str().context("no token")?.to_owned();
        let pids = vec![deployment.pid("portal"), deployment.broker_pid(0), deployment.pid("connector")];
        anyhow::Ok(Target { name, address, token, pids })
    };
    Ok([target("kept")?, target("plain")?])
}

/// Microseconds of CPU that each process spends on a request.
fn cpu_us(h2load: &Path, target: &Target, body: Option<&Path>, requests: u32) -> anyhow::Result<Vec<f64>> {
    let Target { name, address, token, pids } = target;
    let mut command = Command::new(h2load);
    command.args([format!("-n{requests}"), format!("-m{AT_ONCE}"), format!("--connect-to={address}")]);
    command.arg(format!("-Hauthorization: Bearer {token}")).args(body.map(|file| format!("-d{}", text(file))));
    command.arg(format!("https://{name}.portal.test:{}/", address.port()));
    let cpu = || pids.iter().map(|pid| cpu_seconds(*pid)).collect::<anyhow::Result<Vec<f64>>>();
    let before = cpu()?;
    let report = String::from_utf8(command.output()?.stdout)?;
    ensure!(report.contains(&format!("status codes: {requests} 2xx")), "requests have failed: {report}");
    Ok(cpu()?.iter().zip(before).map(|(now, before)| 1e6 * (now - before) / f64::from(requests)).collect())
}
