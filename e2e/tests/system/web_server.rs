//! A small HTTP server for tests, which can be stopped and restarted at the same address.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use selvedge_e2e::free_ports;

/// A request: path, headers in lower case, and body.
pub struct Request {
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Request {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// Returns the status, further header lines and the body of the answer to a request.
type Handler = Arc<dyn Fn(&Request) -> (u16, String, String) + Send + Sync>;

/// The server.
pub struct WebServer {
    pub address: SocketAddr,
    handler: Handler,
    /// Connections of the running server; none while it is stopped.
    running: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl WebServer {
    /// Starts a server.
    pub fn start(handler: impl Fn(&Request) -> (u16, String) + Send + Sync + 'static) -> Self {
        Self::with_headers(move |request| {
            let (status, body) = handler(request);
            (status, String::new(), body)
        })
    }

    /// Starts a server whose answers have further header lines.
    pub fn with_headers(handler: impl Fn(&Request) -> (u16, String, String) + Send + Sync + 'static) -> Self {
        let [address] = free_ports();
        let server = Self { address, handler: Arc::new(handler), running: Arc::default() };
        server.resume();
        server
    }

    /// Closes the listener and every connection.
    pub fn stop(&self) {
        let connections = self.running.lock().expect("not poisoned").take();
        for connection in connections.into_iter().flatten() {
            // Ignored: the client may have closed it.
            let _ = connection.shutdown(std::net::Shutdown::Both);
        }
        // Wakes the listener.
        drop(TcpStream::connect(self.address));
    }

    /// Listens again.
    pub fn resume(&self) {
        selvedge_e2e::wait("the server's port", || {
            let Ok(listener) = TcpListener::bind(self.address) else { return false };
            *self.running.lock().expect("not poisoned") = Some(Vec::new());
            let (running, handler) = (self.running.clone(), self.handler.clone());
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    match &mut *running.lock().expect("not poisoned") {
                        Some(connections) => connections.push(stream.try_clone().expect("a file descriptor")),
                        None => return,
                    }
                    let handler = handler.clone();
                    std::thread::spawn(move || while answer(&stream, &handler).is_some() {});
                }
            });
            true
        });
    }
}

/// Answers the next request; none if the connection ended.
fn answer(stream: &TcpStream, handler: &Handler) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let path = line.split(' ').nth(1)?.to_owned();
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        headers.push((name.to_lowercase(), value.to_owned()));
    }
    let mut request = Request { path, headers, body: String::new() };
    let length = request.header("content-length").and_then(|length| length.parse().ok()).unwrap_or_default();
    reader.take(length).read_to_string(&mut request.body).ok()?;
    let (status, headers, body) = handler(&request);
    let mut stream = stream;
    write!(stream, "HTTP/1.1 {status} Status\r\n{headers}content-length: {}\r\n\r\n{body}", body.len()).ok()
}
