//! The applications that benchmarks connect to: one sends or takes as many bytes as requested, the other echoes.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// Set in a request if the caller sends the bytes.
const UPLOAD: u64 = 1 << 63;

/// Sends or takes the number of bytes that the first eight bytes request.
pub struct Source {
    /// Where it listens.
    pub address: SocketAddr,
}

impl Source {
    /// Listens on a free port of loopback.
    pub fn start() -> std::io::Result<Self> {
        Self::start_at(Ipv4Addr::LOCALHOST)
    }

    /// Listens on a free port of an address.
    pub fn start_at(address: Ipv4Addr) -> std::io::Result<Self> {
        Ok(Self { address: serve(address, transfer)? })
    }
}

/// Requests a number of bytes on a connection to a [`Source`], and reads them.
pub fn fetch(mut stream: TcpStream, bytes: u64) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(&bytes.to_be_bytes())?;
    Ok(receive(&mut stream, bytes)?)
}

/// Sends a number of bytes to a [`Source`], and waits until it has them.
pub fn upload(mut stream: TcpStream, bytes: u64) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.set_write_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(&(bytes | UPLOAD).to_be_bytes())?;
    send(&mut stream, bytes)?;
    Ok(receive(&mut stream, 1)?)
}

/// Milliseconds from connecting to an [`Echo`] to its first answer.
pub fn first_byte_ms(address: SocketAddr) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}

/// Sends back what it receives.
pub struct Echo {
    /// Where it listens.
    pub address: SocketAddr,
}

impl Echo {
    /// Listens on a free port of loopback.
    pub fn start() -> std::io::Result<Self> {
        Self::start_at(Ipv4Addr::LOCALHOST)
    }

    /// Listens on a free port of an address.
    pub fn start_at(address: Ipv4Addr) -> std::io::Result<Self> {
        Ok(Self { address: serve(address, echo)? })
    }
}

fn serve(address: Ipv4Addr, answer: fn(TcpStream) -> std::io::Result<()>) -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind((address, 0))?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || answer(stream));
        }
    });
    Ok(address)
}

fn transfer(mut stream: TcpStream) -> std::io::Result<()> {
    let mut wanted = [0; 8];
    stream.read_exact(&mut wanted)?;
    match u64::from_be_bytes(wanted) {
        bytes @ ..UPLOAD => send(&mut stream, bytes),
        bytes => receive(&mut stream, bytes - UPLOAD).and_then(|()| send(&mut stream, 1)),
    }
}

fn receive(stream: &mut TcpStream, mut left: u64) -> std::io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    while left > 0 {
        match stream.read(&mut buffer)? {
            0 => return Err(std::io::Error::other(format!("the flow ended {left} bytes early"))),
            read => left -= read as u64,
        }
    }
    Ok(())
}

fn send(stream: &mut TcpStream, mut left: u64) -> std::io::Result<()> {
    let chunk = vec![0x5e; 256 << 10];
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
