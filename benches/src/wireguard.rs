//! A tunnel of two `wireguard-go` processes between network namespaces.
//!
//! **Source** <https://www.wireguard.com/xplatform/>.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use selvedge_e2e::network::sh;
use selvedge_e2e::{Process, sites, wait_for};

/// The addresses of the two machines inside the tunnel.
pub const INSIDE: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 99, 0, 1), Ipv4Addr::new(10, 99, 0, 2)];

const PORT: u16 = 51_820;
/// The examples of RFC 7748, section 6.1.
const PRIVATE_KEYS: [&str; 2] = [
    "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a",
    "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb",
];
const PUBLIC_KEYS: [&str; 2] = [
    "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a",
    "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f",
];

/// Connects two machines, each given by its name and address. The tunnel lasts as long as the processes.
pub fn start(program: &Path, machines: [(&str, &str); 2]) -> anyhow::Result<[Process; 2]> {
    let side = |own: usize, other: usize| {
        let machine = machines[own].0;
        let device = format!("wg{own}");
        let process = Process::spawn_quiet(&mut sites::inside(machine, Command::new(program).args(["-f", &device])));
        let mut socket = wait_for("wireguard-go", || UnixStream::connect(format!("/run/wireguard/{device}.sock")).ok());
        write!(socket, "set=1\nprivate_key={}\nlisten_port={PORT}\n", PRIVATE_KEYS[own])?;
        write!(socket, "public_key={}\nendpoint={}:{PORT}\n", PUBLIC_KEYS[other], machines[other].1)?;
        write!(socket, "allowed_ip=0.0.0.0/0\n\n")?;
        let mut answer = String::new();
        BufReader::new(socket).read_line(&mut answer)?;
        ensure!(answer == "errno=0\n", "wireguard-go has refused its configuration: {answer}");
        sh(&format!(
            "ip -n {machine} address add {}/24 dev {device}; ip -n {machine} link set {device} up",
            INSIDE[own]
        ));
        Ok(process)
    };
    Ok([side(0, 1)?, side(1, 0)?])
}
