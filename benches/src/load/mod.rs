//! Load from many users: further processes of the benchmark run the product's own client and connector many times, each
//! with a certificate of its own.

pub mod api;
pub mod crowd;
pub mod generator;
pub mod offer;
pub mod organisation;
pub mod trouble;

use anyhow::ensure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use selvedge_e2e::network;
use tokio::runtime::{Builder, Runtime};

/// The first that [`selvedge_e2e::free_ports`] returns.
const BROKER_PORTS: &str = "10000-10099";

/// Prepares this process for a benchmark that needs `files` open files. Returns `None` if its work is done: it has
/// served as a load generator, or has run the benchmark again in a network of its own.
pub fn prepare(is_generator: bool, files: u64) -> anyhow::Result<Option<Runtime>> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    selvedge_proto::tls::install_provider();
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(4).build()?;
    if is_generator {
        return runtime.block_on(generator::serve()).map(|()| None);
    }
    ensure!(maximum.is_none_or(|limit| limit >= files), "this needs a hard limit of {files} open files");
    if network::enter() {
        // All ends share one address. With the usual range, the kernel spends seconds searching for free ports.
        std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", "1024 65535")?;
        std::fs::write("/proc/sys/net/ipv4/ip_local_reserved_ports", BROKER_PORTS)?;
    } else if network::is_permitted() {
        ensure!(network::again(&[]).args(std::env::args_os().skip(1)).status()?.success(), "the benchmark failed");
        return Ok(None);
    }
    Ok(Some(runtime))
}
