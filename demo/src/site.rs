//! A VPC with a gateway, and behind it a workload that runs none of our software.

use std::path::Path;

use anyhow::Context as _;
use selvedge_launcher::Process;

use super::geography::Region;
use super::namespace::Namespace;
use super::world::World;

/// Name of the workload, and of its machine.
pub const REPORTS: &str = "reports";
/// The site, its workload, and what that may reach.
pub const FILE: &str = "kind: Site\nname: vpc\n---\nkind: Workload\nname: reports\nsite: vpc\naddresses: [10.0.1.10]\n---\n\
    kind: Policy\nname: reports-read-the-crm\nallow:\n  workloads: [reports]\n  segments: [crm]\n";

/// The two machines.
pub struct Site {
    pub workload: Namespace,
    pub gateway: Process,
    _machine: Namespace,
}

impl Site {
    /// **Errors** say what the real machine lacks.
    pub async fn start(world: &mut World) -> anyhow::Result<Self> {
        let workload = Namespace::create(&world.dir().join(REPORTS), "10.0.1.2").await?;
        let machine = Namespace::create(&world.dir().join("gateway"), "127.0.0.1").await?;
        machine.run("command -v nft").await.ok().context("it needs `nft`, from the package nftables")?;
        let wire = format!(
            "echo 0 >/proc/sys/net/ipv4/conf/all/forwarding; ip link add eth0 type veth peer name eth0 netns {}
             ip address add 10.0.1.2/24 dev eth0; ip link set eth0 up",
            workload.network()
        );
        machine.run(&wire).await?;
        workload
            .run("ip address add 10.0.1.10/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.1.2")
            .await?;

        let state = world.dir().join("gateway");
        world.enrol("gateway", "vpc-1", "vpc", &state).await?;
        let mut config = format!("state = {state:?}\ninterfaces = [\"eth0\"]\nother_names = \"refuse\"\n\n[via]\n");
        for broker in &world.brokers {
            let address = world.ports.reserve(0).await?;
            machine.lead_out(address, broker.edge, Region::Virginia.delay_to(broker.region))?;
            config += &format!("\"{}\" = \"{address}\"\n", broker.edge);
        }
        let file = state.with_extension("toml");
        std::fs::write(&file, config)?;
        let arguments = [Path::new("gateway"), Path::new("run"), Path::new("--config"), &file].map(Into::into);
        let mut gateway =
            Process::new("vpc-1", arguments.into(), world.dir().join("logs/vpc-1.log")).behind(machine.entry());
        gateway.start()?;
        Ok(Self { workload, gateway, _machine: machine })
    }
}
