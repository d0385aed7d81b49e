//! Two hosts with agents at the site `dc`: `checkout` on `shop` keeps calling `stock-api` on `stock`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_launcher::Process;
use tokio::process::{Child, Command};

use super::namespace::Namespace;
use super::world::World;

pub const SHOP: &str = "shop";
pub const STOCK: &str = "stock";
pub const FILE: &str = "kind: Site\nname: dc\n";

/// The hosts' programs, which are in `/usr/local/sbin` there.
const PROGRAMS: [(&str, &str); 2] = [
    (
        "checkout",
        "#!/bin/bash -e\nexec 3<>/dev/tcp/10.0.2.20/8080\nprintf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3\ntail -n 1 <&3\n",
    ),
    (
        "stock-api",
        "#!/usr/bin/perl\nuse IO::Socket::INET;\n$SIG{PIPE} = 'IGNORE';\n\
         my $server = IO::Socket::INET->new(LocalPort => 8080, Listen => 64, ReuseAddr => 1) or die $!;\n\
         while (my $client = $server->accept) {\n  while (<$client>) { last unless /\\S/ }\n\
         \x20 print $client \"HTTP/1.0 200 OK\\r\\n\\r\\n42 in stock\\n\";\n}\n",
    ),
];
/// Waits for the demo to end in whatever way, then ends the processes in the cgroup `$0` and removes it.
const JANITOR: &str = "read -r _; echo 1 >$0/cgroup.kill
    for _ in $(seq 100); do find $0 -depth -type d -exec rmdir {} + 2>/dev/null && break; sleep 0.05; done";

/// The hosts, with everything that runs on them.
pub struct Hosts {
    pub shop: Namespace,
    pub stock: Namespace,
    _agents: Vec<Process>,
    janitor: Child,
}

impl Hosts {
    /// **Errors** say what the real machine lacks.
    pub async fn start(world: &mut World) -> anyhow::Result<Self> {
        let mut shop = Namespace::create(&world.dir().join(SHOP), "127.0.0.1").await?;
        let mut stock = Namespace::create(&world.dir().join(STOCK), "127.0.0.1").await?;
        shop.run("command -v iptables").await.ok().context("it needs `iptables`")?;
        let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.procs").exists()).context("it needs cgroup2")?;
        let cgroup = root.join(format!("selvedge-demo-{}", std::process::id()));
        std::fs::create_dir(&cgroup).context("it needs a cgroup of its own")?;
        let mut janitor = Command::new("sh");
        janitor.args(["-c", JANITOR]).arg(&cgroup).process_group(0).stdin(Stdio::piped());
        let janitor = janitor.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;

        shop.run(&format!("ip link add eth0 type veth peer name eth0 netns {}", stock.network())).await?;
        let mut agents = Vec::new();
        for ((name, host), (number, (program, text))) in
            [(SHOP, &mut shop), (STOCK, &mut stock)].into_iter().zip([10, 20].into_iter().zip(PROGRAMS))
        {
            let file = world.dir().join(program);
            std::fs::write(&file, text)?;
            host.join(&cgroup.join(name), &world.dir().join(name))?;
            let set_up = format!(
                "ip address add 10.0.2.{number}/24 dev eth0; ip link set eth0 up
                 mount -t tmpfs -o mode=755 none /usr/local/sbin; install {file:?} /usr/local/sbin"
            );
            host.run(&set_up).await?;
            agents.push(agent(world, name, host, cgroup.join(name)).await?);
        }
        let unit = cgroup.join(STOCK).join("stock-api.service");
        let serve = "/usr/local/sbin/stock-api </dev/null >/dev/null 2>&1 &";
        stock.run(&format!("mkdir {unit:?}; echo $$ >{unit:?}/cgroup.procs; {serve}")).await?;
        // Not in a unit, so that it is the same program as when somebody runs it in a shell.
        shop.run("(while sleep 1; do /usr/local/sbin/checkout || true; done) </dev/null >/dev/null 2>&1 &").await?;
        Ok(Self { shop, stock, _agents: agents, janitor })
    }

    /// Ends everything that runs on them.
    pub async fn end(mut self) {
        // This closes its input. If it fails, the end of the demo does.
        let _ = self.janitor.wait().await;
    }
}

async fn agent(world: &mut World, name: &str, host: &Namespace, cgroup: PathBuf) -> anyhow::Result<Process> {
    let state = world.dir().join(format!("agent-{name}"));
    world.enrol("agent", name, "dc", &state).await?;
    let mut config = format!("state = {state:?}\ncgroup = {cgroup:?}\n\n[via]\n");
    for broker in &world.brokers {
        let address = world.ports.reserve(0).await?;
        host.lead_out(address, broker.edge, Duration::ZERO)?;
        config += &format!("\"{}\" = \"{address}\"\n", broker.edge);
    }
    let file = state.with_extension("toml");
    std::fs::write(&file, config)?;
    let arguments = [Path::new("agent"), Path::new("run"), Path::new("--config"), &file].map(Into::into);
    let mut agent =
        Process::new(name, arguments.into(), world.dir().join(format!("logs/{name}.log"))).behind(host.entry());
    agent.start()?;
    Ok(agent)
}
