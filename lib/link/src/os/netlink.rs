//! Netlink messages and their attributes.
//!
//! **Source** Linux, `Documentation/userspace-api/netlink/intro.rst`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::retry_on_intr;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

const REQUEST: u16 = 1;
/// Asks for one answer, and a confirmation.
pub const ACK: u16 = 4;
/// Asks for all objects.
pub const DUMP: u16 = 0x300;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const HEADER_BYTES: usize = 16;
/// The kernel makes the parts of a dump as large as the reader's buffer, and no message here is larger than this.
pub const BUFFER_BYTES: usize = 8_192;

/// A socket to the kernel, in the network namespace of the thread that opened it.
pub struct Netlink(OwnedFd);

impl Netlink {
    /// Opens a socket that blocks. `None` is the protocol for routes.
    pub fn open(protocol: impl Into<Option<Protocol>>) -> io::Result<Self> {
        Ok(Self(rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            protocol.into(),
        )?))
    }

    /// Sends a request, and passes each answer to `take`. Without flags, there must be exactly one.
    pub fn request(&mut self, kind: u16, flags: u16, body: &[u8], take: impl FnMut(&[u8])) -> io::Result<()> {
        self.exchange(&message(kind, flags, body), flags, take)
    }

    /// Like [`Self::request`], for encoded messages of which one has these flags and gets a response.
    pub fn exchange(&mut self, messages: &[u8], flags: u16, mut take: impl FnMut(&[u8])) -> io::Result<()> {
        retry_on_intr(|| rustix::net::send(&self.0, messages, SendFlags::empty()))?;
        let mut buffer = [0; BUFFER_BYTES];
        loop {
            for (kind, body) in self.receive(&mut buffer)? {
                match (kind, bytes(body, 0).map_or(0, i32::from_ne_bytes)) {
                    (ERROR | DONE, 0..) => return Ok(()),
                    (ERROR | DONE, code) => return Err(io::Error::from_raw_os_error(-code)),
                    _ => take(body),
                }
            }
            if flags == 0 {
                return Ok(());
            }
        }
    }

    /// Sends a message.
    pub fn send(&self, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        let message = message(kind, flags, body);
        Ok(retry_on_intr(|| rustix::net::send(&self.0, &message, SendFlags::empty())).map(drop)?)
    }

    /// Waits for messages, and returns the type and body of each.
    pub fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<impl Iterator<Item = (u16, &'a [u8])> + use<'a>> {
        let (length, _) = retry_on_intr(|| rustix::net::recv(&self.0, &mut *buffer, RecvFlags::empty()))?;
        let mut rest = &buffer[..length];
        Ok(std::iter::from_fn(move || {
            let length = u32::from_ne_bytes(bytes(rest, 0)?) as usize;
            let message = (u16::from_ne_bytes(bytes(rest, 4)?), rest.get(HEADER_BYTES..length)?);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            Some(message)
        }))
    }
}

impl AsFd for Netlink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Encodes a request.
pub fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes();
    [&length[..], &kind.to_ne_bytes(), &(flags | REQUEST).to_ne_bytes(), &[0; 8], body].concat()
}

/// Encodes an attribute.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut encoded = [&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    encoded.resize(encoded.len().next_multiple_of(4), 0);
    encoded
}

/// The value of an attribute in a list.
pub fn find(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(bytes(attributes, 0)?));
        let value = attributes.get(4..length)?;
        // The two highest bits are flags.
        if u16::from_ne_bytes(bytes(attributes, 2)?) & 0x3fff == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// The bytes at an offset.
pub fn bytes<const N: usize>(data: &[u8], at: usize) -> Option<[u8; N]> {
    data.get(at..)?.first_chunk().copied()
}
