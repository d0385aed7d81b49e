//! Routes to brokers that are slow, or that lead nowhere.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// One-way delay of a link that is slow enough to be avoided.
pub const FAR: Duration = Duration::from_millis(30);

/// Returns routes that make every broker but one unreachable.
pub fn only(name: &str) -> Vec<(&str, SocketAddr)> {
    let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    ["b1", "b2", "b3"].into_iter().filter(|other| *other != name).map(|other| (other, nowhere)).collect()
}

/// Starts a link to `target` that adds a delay of `each_way` in each direction.
pub fn link(target: SocketAddr, each_way: Duration) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // Close the connection if the target is unreachable.
            let Ok(far) = TcpStream::connect(target) else { continue };
            for (from, to) in [(&near, &far), (&far, &near)] {
                if let (Ok(from), Ok(to)) = (from.try_clone(), to.try_clone()) {
                    std::thread::spawn(move || pass(from, to, each_way));
                }
            }
        }
    });
    address
}

fn pass(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let mut bytes = [0; 16 * 1024];
    let _ = to.set_nodelay(true);
    loop {
        match from.read(&mut bytes) {
            Ok(0) => break,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => break drop(from.shutdown(Shutdown::Both)),
            Ok(read) => {
                // Simulates the distance.
                std::thread::sleep(delay);
                if to.write_all(&bytes[..read]).is_err() {
                    break drop(from.shutdown(Shutdown::Both));
                }
            }
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}
