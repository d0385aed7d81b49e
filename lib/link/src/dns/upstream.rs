//! Asks other name servers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use selvedge_proto::outbound::mark;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use tracing::debug;

use super::{PORT, read, write};

/// How long to wait for a name server before asking the next one.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Largest answer over UDP that is accepted.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// Response codes after which resolvers try the next server: SERVFAIL, NOTIMP and REFUSED.
const FAILURES: [u8; 3] = [2, 4, 5];

/// Parses `ADDRESS` or `ADDRESS:PORT`.
pub fn parse(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(|address| SocketAddr::new(address, PORT)))
}

/// Parses the setting `name_servers`.
pub fn parse_all(texts: &[String]) -> Result<Vec<SocketAddr>, String> {
    let wrong = |text| format!("`name_servers`: `{text}` is not of the form ADDRESS or ADDRESS:PORT");
    texts.iter().map(|text| parse(text).ok_or_else(|| wrong(text))).collect()
}

/// Looks up the records of a canonical name, over TCP if they need it.
pub async fn look_up(servers: &[SocketAddr], name: &str, kind: RecordType) -> Option<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(Name::from_ascii(format!("{name}.")).ok()?, kind));
    let question = question.to_vec().ok()?;
    let answer = Message::from_vec(&ask(servers, &question, false).await?).ok()?;
    if answer.metadata.truncation {
        Message::from_vec(&ask(servers, &question, true).await?).ok()
    } else {
        Some(answer)
    }
}

/// Asks one server after the other; none if none of them answers.
pub async fn ask(servers: &[SocketAddr], question: &[u8], is_stream: bool) -> Option<Vec<u8>> {
    let mut last = None;
    for &server in servers {
        let asked =
            async { if is_stream { over_tcp(server, question).await } else { over_udp(server, question).await } };
        match timeout(TIMEOUT, asked).await {
            Ok(Ok(answer)) if answer.get(3).is_some_and(|flags| FAILURES.contains(&(flags & 0xf))) => {
                last = Some(answer)
            }
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(error)) => debug!(%error, %server, "cannot reach a name server"),
            Err(_) => debug!(%server, "timed out waiting for a name server"),
        }
    }
    last
}

async fn over_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::from_std(mark::udp_socket(server)?)?;
    socket.send(question).await?;
    let mut answer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    loop {
        answer.clear();
        socket.recv_buf(&mut answer).await?;
        if answer.len() > 2 && answer[..2] == question[..2] {
            return Ok(answer);
        }
    }
}

async fn over_tcp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = mark::connect(server).await?;
    write(&mut stream, question).await?;
    read(&mut stream).await
}
