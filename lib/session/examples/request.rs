//! Sends standard input to a private application, and prints the response.
//!
//! ```text
//! printf 'GET / HTTP/1.0\r\n\r\n' | cargo run --example request -- STATE_DIR crm.internal 8080
//! ```
//!
//! `selvedge workload enrol --state STATE_DIR` creates the identity.

use std::error::Error;
use std::path::PathBuf;

use selvedge_link::dial::Via;
use selvedge_proto::frame::Transport;
use selvedge_session::{Client, Options, Platform};
use tokio::io::{self, AsyncRead, AsyncWrite};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [state_dir, host, port] = arguments.as_slice() else { return Err("usage: request STATE_DIR HOST PORT".into()) };
    Ok(request(state_dir.into(), host, port.parse()?, io::join(io::stdin(), io::stdout())).await?)
}

pub(crate) async fn request(
    state_dir: PathBuf,
    host: &str,
    port: u16,
    mut local: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<(), selvedge_session::Error> {
    let client = Client::start(Options { state_dir, via: Via::new() }, Platform::default()).await?;
    // The tunnel is an ordinary stream. If its broker fails, it moves to another one by itself.
    let mut tunnel = client.open(host, port, Transport::Tcp).await?;
    let copied = io::copy_bidirectional(&mut local, &mut tunnel).await;
    // Without this, the connector would keep an unfinished session for the reconnect grace period.
    client.stop().await;
    copied?;
    Ok(())
}
