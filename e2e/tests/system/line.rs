//! A line to a broker that a test can unplug.

use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

pub struct Line {
    pub address: SocketAddr,
    /// Its connections; `None` while it is unplugged.
    open: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl Line {
    pub fn new(at: impl Into<IpAddr>, to: SocketAddr) -> Self {
        let listener = TcpListener::bind((at.into(), 0)).expect("a free port");
        let line =
            Self { address: listener.local_addr().expect("bound"), open: Arc::new(Mutex::new(Some(Vec::new()))) };
        let open = line.open.clone();
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (Some(open), Ok(far)) = (&mut *open.lock().expect("no panic"), TcpStream::connect(to)) else {
                    continue;
                };
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (mut from, mut to) = (from.try_clone().expect("a socket"), to.try_clone().expect("a socket"));
                    to.set_nodelay(true).expect("a socket");
                    std::thread::spawn(move || {
                        let copied = std::io::copy(&mut from, &mut to);
                        to.shutdown(if copied.is_ok() { Shutdown::Write } else { Shutdown::Both })
                    });
                }
                open.extend([near, far]);
            }
        });
        line
    }

    pub fn unplug(&self) {
        // Fails for those that have ended.
        self.open
            .lock()
            .expect("no panic")
            .take()
            .iter()
            .flatten()
            .for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
    }

    pub fn plug_in(&self) {
        self.open.lock().expect("no panic").get_or_insert_default();
    }
}
