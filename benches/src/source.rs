//! The applications that benchmarks connect to: one sends as many bytes as requested, the other echoes.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// Sends the number of bytes that the first eight bytes request.
pub struct Source {
    /// Where it listens.
    pub address: SocketAddr,
}

impl Source {
    /// Listens on a free port of loopback.
    pub fn start() -> std::io::Result<Self> {
        Ok(Self { address: serve(send)? })
    }
}

/// Requests a number of bytes on a connection to a [`Source`], and reads them.
pub fn fetch(mut stream: TcpStream, bytes: u64) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(&bytes.to_be_bytes())?;
    let (mut buffer, mut left) = (vec![0; 256 << 10], bytes);
    while left > 0 {
        let read = stream.read(&mut buffer)?;
        anyhow::ensure!(read > 0, "the flow ended {left} bytes early");
        left -= read as u64;
    }
    Ok(())
}

/// Sends back what it receives.
pub struct Echo {
    /// Where it listens.
    pub address: SocketAddr,
}

impl Echo {
    /// Listens on a free port of loopback.
    pub fn start() -> std::io::Result<Self> {
        Ok(Self { address: serve(echo)? })
    }
}

fn serve(answer: fn(TcpStream) -> std::io::Result<()>) -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || answer(stream));
        }
    });
    Ok(address)
}

fn send(mut stream: TcpStream) -> std::io::Result<()> {
    let mut wanted = [0; 8];
    stream.read_exact(&mut wanted)?;
    let chunk = vec![0x5e; 256 << 10];
    let mut left = u64::from_be_bytes(wanted);
    while left > 0 {
        let now = usize::try_from(left).unwrap_or(usize::MAX).min(chunk.len());
        stream.write_all(&chunk[..now])?;
        left -= now as u64;
    }
    Ok(())
}

fn echo(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = [0; 4096];
    loop {
        let read = stream.read(&mut buffer)?;
        if read == 0 {
            return Ok(());
        }
        stream.write_all(&buffer[..read])?;
    }
}
