//! A web application that shows exactly which bytes reach it.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A running application.
pub struct Application {
    pub address: SocketAddr,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Application {
    pub fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let application = Self { address: listener.local_addr().expect("bound"), seen: Arc::default() };
        let seen = application.seen.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let seen = seen.clone();
                std::thread::spawn(move || serve(stream, &seen));
            }
        });
        application
    }

    /// Takes the lines that have arrived since the last call, apart from bodies.
    pub fn seen(&self) -> Vec<String> {
        std::mem::take(&mut self.seen.lock().expect("not poisoned"))
    }
}

fn serve(mut stream: TcpStream, seen: &Mutex<Vec<String>>) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let before = head.len();
            if reader.read_line(&mut head)? == 0 {
                return Ok(());
            }
            seen.lock().expect("not poisoned").push(head[before..].trim_end().to_owned());
        }
        let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let target = head.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (mut more, mut text) = ("", head.clone());
        match path {
            "/upload" => text = body(&mut reader, header("Content-Length"))?.to_string(),
            "/crash" => return Ok(()),
            "/ending" => {
                let ending = if body(&mut reader, None).is_ok() { "whole" } else { "broken" };
                seen.lock().expect("not poisoned").push(format!("ending: {ending}"));
            }
            "/download" => {
                write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {query}\r\n\r\n")?;
                let zeros = io::repeat(0).take(query.parse().unwrap_or(0));
                io::copy(&mut BufReader::with_capacity(1 << 16, zeros), &mut stream)?;
                continue;
            }
            "/events" => {
                write!(stream, "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: first\n\n")?;
                return io::copy(&mut reader, &mut io::sink()).map(drop);
            }
            "/socket" => {
                let protocol = if query.is_empty() { "websocket" } else { query };
                write!(
                    stream,
                    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n\r\n"
                )?;
                return io::copy(&mut reader, &mut stream).map(drop);
            }
            "/cookies" => {
                more = "set-cookie: __Host-selvedge-grant=evil; Path=/; Secure\r\nset-cookie: own=1; Domain=portal.test; Path=/\r\n\
                    x-selvedge-identity: echoed\r\n";
            }
            // Like many servers, it leaves a body unread where it expects none.
            _ => {}
        }
        write!(stream, "HTTP/1.1 200 OK\r\n{more}content-length: {}\r\n\r\n{text}", text.len())?;
        if header("Connection") == Some("close") {
            stream.shutdown(std::net::Shutdown::Write)?;
            return io::copy(&mut reader, &mut io::sink()).map(drop);
        }
    }
}

/// Reads a whole body, and returns its length.
fn body(reader: &mut BufReader<TcpStream>, length: Option<&str>) -> io::Result<u64> {
    if let Some(length) = length {
        return io::copy(&mut reader.take(length.parse().map_err(io::Error::other)?), &mut io::sink());
    }
    let mut total = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let size = u64::from_str_radix(line.trim_end(), 16).map_err(io::Error::other)?;
        io::copy(&mut reader.take(size + 2), &mut io::sink())?;
        total += size;
        if size == 0 {
            return Ok(total);
        }
    }
}
