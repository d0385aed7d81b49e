//! The PROXY protocol: a header before a connection's first byte that says where it really comes from.
//!
//! **Source** HAProxy, `doc/proxy-protocol.txt`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Longest header of version 1.
const LINE_BYTES_MAX: usize = 107;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// A line of text.
    One,
    /// Binary.
    Two,
}

/// Reads a header of either version, and nothing after it. Returns the source; none if the sender speaks for itself, as in a
/// health check.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "no valid PROXY header");
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;
    if header == v2::PROTOCOL_PREFIX {
        header.resize(16, 0);
        stream.read_exact(&mut header[12..]).await?;
        header.resize(16 + usize::from(u16::from_be_bytes([header[14], header[15]])), 0);
        stream.read_exact(&mut header[16..]).await?;
        let header = v2::Header::try_from(&header[..]).map_err(|_| invalid())?;
        return Ok(match header.addresses {
            _ if header.command == v2::Command::Local => None,
            v2::Addresses::IPv4(it) => Some((it.source_address, it.source_port).into()),
            v2::Addresses::IPv6(it) => Some((it.source_address.to_canonical(), it.source_port).into()),
            _ => None,
        });
    }
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\n") && header.len() < LINE_BYTES_MAX {
        header.push(stream.read_u8().await?);
    }
    // The parser takes characters for bytes.
    let header = v1::Header::try_from(if header.is_ascii() { &header[..] } else { &[] }).map_err(|_| invalid())?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(it) => Some((it.source_address, it.source_port).into()),
        v1::Addresses::Tcp6(it) => Some((it.source_address.to_canonical(), it.source_port).into()),
        v1::Addresses::Unknown => None,
    })
}

/// The header for a TCP connection. Without a source, it says that the sender speaks for itself.
pub fn header(version: Version, from: Option<SocketAddr>, to: SocketAddr) -> io::Result<Vec<u8>> {
    let as_v6 = |address: SocketAddr| match address.ip() {
        IpAddr::V4(v4) => (v4.to_ipv6_mapped(), address.port()).into(),
        IpAddr::V6(_) => address,
    };
    let ends = from.map(|from| if from.is_ipv4() == to.is_ipv4() { (from, to) } else { (as_v6(from), as_v6(to)) });
    match (version, ends) {
        (Version::One, ends) => Ok(ends.map_or(v1::Addresses::Unknown, Into::into).to_string().into_bytes()),
        (Version::Two, Some(ends)) => {
            v2::Builder::with_addresses(v2::Version::Two | v2::Command::Proxy, v2::Protocol::Stream, ends).build()
        }
        (Version::Two, None) => v2::Builder::new(v2::Version::Two | v2::Command::Local, 0).build(),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_header_is_read_as_it_was_written_and_nothing_after_it() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        for version in [Version::One, Version::Two] {
            for from in [None, Some(at("192.0.2.7:1")), Some(at("[2001:db8::7]:1"))] {
                for to in [at("10.0.0.1:443"), at("[fd00::1]:443")] {
                    let bytes = [header(version, from, to).unwrap(), b"rest".to_vec()].concat();
                    let mut rest = &bytes[..];
                    assert_eq!(read(&mut rest).now_or_never().unwrap().unwrap(), from, "{version:?} {to}");
                    assert_eq!(rest, b"rest");
                }
            }
        }
    }

    #[test]
    fn fuzz_proxy_headers() {
        let (from, to) = ("192.0.2.7:1".parse().ok(), "10.0.0.1:443".parse().unwrap());
        let seeds = [Version::One, Version::Two].map(|version| header(version, from, to).unwrap());
        selvedge_fuzz::run(&seeds, |mut input| {
            let has_signature = input.starts_with(b"PROXY ") || input.starts_with(v2::PROTOCOL_PREFIX);
            assert!(read(&mut input).now_or_never().unwrap().is_err() || has_signature);
        });
    }
}
