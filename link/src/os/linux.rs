//! Linux: the machine's name servers.

use std::net::SocketAddr;
use std::path::Path;

use super::resolv_conf::{self, PATH};

/// The name servers that programs on this machine ask.
pub fn name_servers() -> Vec<SocketAddr> {
    resolv_conf::servers(&resolv_conf::read(Path::new(PATH)))
}
