//! Loads a page through an exit and through wireguard-go, over a line with 50 ms of round trip. Also counts what many names
//! write to the log, and what a long block list takes.

use std::fmt::Write as _;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use selvedge_benches::machine::{median, rss_bytes, take_peak_rss_bytes};
use selvedge_benches::{line, wireguard};
use selvedge_e2e::network::{self, provide, sh};
use selvedge_e2e::sites::{self, PUBLIC, inside, on, within};
use selvedge_e2e::{Deployment, said, text, wait};

const HOSTS: usize = 20;
const OBJECTS: usize = 100;
const OBJECT_BYTES: usize = 20 << 10;
const ONE_WAY_MS: u32 = 25;
const NAMES: usize = 10_000;
const BLOCKED_NAMES: usize = 1_000_000;
const DNS: &str = "198.51.100.53";
/// Lets the connections of the previous page end.
const BETWEEN_PAGES: Duration = Duration::from_secs(1);

/// Returns the figures, as `KEY=VALUE`.
pub fn measure(bin: &Path, wireguard_go: &Path, nginx: &Path, nft: &Path) -> anyhow::Result<String> {
    provide("nft", text(nft));
    let limits = vec![("SELVEDGE_BROKER_LIMITS_RESOLVES_PER_SECOND".to_owned(), "5000".to_owned())];
    let mut deployment = Deployment::start_with(bin, 1, limits);
    deployment.ok(&["user", "add", "ann@test.example"]);
    deployment.ok(&["app", "create", "--exit", "--user", "ann@test.example"]);
    let conditions = start_network(&deployment)?;
    start_web_server(&mut deployment, nginx)?;
    let list = deployment.path("feed.txt");
    std::fs::write(&list, "blocked.example")?;
    sites::enrol(&deployment, "connector", "out", "default", &format!("exit = true\nblock_lists = [{list:?}]"));
    deployment.keep("out", sites::command(&deployment, "connector", "out", "out"));
    let state = deployment.client("ann", "ann@test.example");
    let via = format!("b1=203.0.113.1:{}", deployment.brokers[0].edge.port());
    let up = deployment.command(&["client", "up", "--exit", "default", "--state", text(&state), "--via", &via]);
    deployment.keep("up", inside("laptop", &up));
    let _tunnel = wireguard::start(wireguard_go, [("rival", "192.0.2.11"), ("out", "203.0.113.30")])?;
    sh("ip -n rival route add 198.51.100.0/24 dev wg0 congctl cubic");
    for machine in ["laptop", "rival"] {
        wait("a first page", || page(machine, 0).is_ok());
    }

    conditions.set(ONE_WAY_MS, 0);
    let mut ratios = Vec::new();
    for pair in 1..=selvedge_benches::pairs()? {
        let (ours, theirs) = (page("laptop", pair)?, page("rival", pair)?);
        println!("pair {pair}: a page takes {ours:.0?} through the exit, and {theirs:.0?} through wireguard-go");
        ratios.push(ours.div_duration_f64(theirs));
    }
    conditions.set(0, 0);

    let position =
        || deployment.get("cluster")["position"].as_str().and_then(|it| it.rsplit('-').next()?.parse::<u64>().ok());
    let before = position();
    within("laptop", || (0..NAMES).try_for_each(look_up))?;
    let writes = position().zip(before).map(|(after, before)| after - before);
    let writes = writes.ok_or_else(|| anyhow::anyhow!("the cluster has no position"))?;

    let connector = deployment.pid("out");
    take_peak_rss_bytes(connector)?;
    let before = rss_bytes(connector)?;
    std::fs::write(
        &list,
        String::from_iter((0..BLOCKED_NAMES).map(|at| format!("0.0.0.0 tracker-{at}.advertising.example\n"))),
    )?;
    wait("the list", || !on("laptop", "curl -sSk https://tracker-7.advertising.example").0);
    let list_mib = take_peak_rss_bytes(connector)?.saturating_sub(before) >> 20;
    deployment.stop("up");
    Ok(format!("exit_page_ratio={:.2} exit_log_writes={writes} block_list_mib={list_mib}", median(&ratios)))
}

/// The broker, the exit's machine and the servers are next to each other. `laptop` and `rival` are at the end of a line each.
fn start_network(deployment: &Deployment) -> anyhow::Result<Arc<line::Conditions>> {
    sites::internet(deployment);
    sites::machine("out", DNS, &[("wan", "203.0.113.30")], "203.0.113.1");
    let conditions = Arc::default();
    line::machine("laptop", "192.0.2.10", &conditions)?;
    line::machine("rival", "192.0.2.11", &conditions)?;
    sh(&format!(
        "sysctl -qw net.ipv4.conf.all.forwarding=1; ip address add {DNS} dev lo; ip route replace 203.0.113.30 dev wan congctl cubic
         nft add rule ip brokers edge iifname to-laptop tcp dport {} dnat to 127.0.0.1
         for name in laptop rival; do mkdir -p /etc/netns/$name; echo nameserver {DNS} >/etc/netns/$name/resolv.conf; done
         ip netns exec laptop sysctl -qw net.ipv4.conf.all.rp_filter=2; ip netns exec out sysctl -qw net.ipv4.conf.all.forwarding=1
         ip netns exec out nft 'table ip nat {{ chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }}; }}'",
        deployment.brokers[0].edge.port()
    ));
    network::name_server((DNS, 53), [198, 51, 100, 10]);
    Ok(conditions)
}

fn start_web_server(deployment: &mut Deployment, nginx: &Path) -> anyhow::Result<()> {
    let dir = deployment.path("nginx");
    std::fs::create_dir(&dir)?;
    let own = selvedge_proto::tls::self_signed("site.example")?;
    std::fs::write(dir.join("site.pem"), own.cert.pem() + &own.signing_key.serialize_pem())?;
    std::fs::write(dir.join("object"), vec![b'x'; OBJECT_BYTES])?;
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path {it};")).concat();
    let settings = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
         http {{ {paths} access_log off; server {{ listen {PUBLIC}:443 ssl http2; ssl_protocols TLSv1.3;
            ssl_certificate site.pem; ssl_certificate_key site.pem; root .; location / {{ try_files /object =404; }} }} }}"
    );
    std::fs::write(dir.join("nginx.conf"), settings)?;
    let mut command = Command::new(nginx);
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
    deployment.keep("nginx", command);
    Ok(())
}

/// Fetches all objects at once, with one HTTP/2 connection for each host. Every page has new host names.
fn page(machine: &str, number: usize) -> anyhow::Result<Duration> {
    std::thread::sleep(BETWEEN_PAGES);
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--insecure",
        "--noproxy",
        "*",
        "--parallel",
        "--parallel-max",
        "100",
        "--max-time",
        "20",
    ]);
    let mut urls = String::new();
    for object in 0..OBJECTS {
        write!(urls, "https://host-{}.page-{number}.example/{object} ", object % HOSTS)?;
    }
    let mut curl = inside(machine, curl.args(urls.split_whitespace()));
    let begun = Instant::now();
    let output = curl.output()?;
    let took = begun.elapsed();
    ensure!(output.stdout.len() == OBJECTS * OBJECT_BYTES, "the page is incomplete: {:.200}", said(&output));
    Ok(took)
}

fn look_up(number: usize) -> anyhow::Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    let query = format!("\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x05{number:05}\x07example\0\0\x01\0\x01");
    socket.send_to(query.as_bytes(), "100.127.0.2:53")?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response)?;
    ensure!(response[..length].ends_with(&[198, 51, 100, 10]), "name {number} has no address");
    Ok(())
}
