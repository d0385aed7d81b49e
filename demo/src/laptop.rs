//! A user's machine on which `client up` runs.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use selvedge_launcher::Process;

use super::namespace::Namespace;
use super::provision::client_arguments;
use super::world::World;

/// Name of the machine, and of its seat.
pub const LAPTOP: &str = "laptop";

/// The machine and its client.
pub struct Laptop {
    pub namespace: Namespace,
    pub client: Process,
}

impl Laptop {
    /// **Errors** say what the real machine lacks.
    pub async fn start(world: &World) -> anyhow::Result<Self> {
        let namespace = Namespace::create(&world.dir().join(LAPTOP), "127.0.0.1").await?;
        ensure!(Path::new("/dev/net/tun").exists(), "it needs /dev/net/tun");
        let seat = world.seat(LAPTOP)?;
        seat.links.iter().try_for_each(|link| namespace.lead_out(link.address(), link.address(), Duration::ZERO))?;
        let log = world.dir().join("logs/laptop.log");
        let mut client = Process::new(LAPTOP, client_arguments(seat, "up"), log).behind(namespace.entry());
        client.start()?;
        Ok(Self { namespace, client })
    }
}
