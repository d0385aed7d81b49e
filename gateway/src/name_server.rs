//! DNS for a site's workloads, and which addresses public names have.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, RecordType};
use parking_lot::Mutex;
use selvedge_client::dns::{self, Question};
use selvedge_link::dns::upstream;
use selvedge_link::os;
use tokio::net::{TcpListener, UdpSocket};
use tracing::debug;

use super::config::OtherNames;
use super::{Gateway, sockets};

/// Questions and DNS connections at a time; further ones are dropped.
pub(super) const QUESTIONS_MAX: usize = 768;
/// The same for one source address.
pub(super) const QUESTIONS_PER_ADDRESS_MAX: usize = 256;
/// Largest question over UDP.
const QUESTION_BYTES_MAX: usize = 4_096;
/// How long an address counts as a name's after a name server has said so. Programs keep addresses longer than they may.
const SEEN_FOR: Duration = Duration::from_secs(600);
/// Pairs of name and address that are kept; beyond that, all are forgotten.
const SEEN_MAX: usize = 100_000;
/// How often the machine's name servers are read again.
const SERVERS_FOR: Duration = Duration::from_secs(5);

/// What other name servers have said.
#[derive(Default)]
pub(super) struct Seen {
    addresses: Mutex<HashMap<(String, IpAddr), Instant>>,
    servers: Mutex<Option<(Vec<SocketAddr>, Instant)>>,
}

impl Seen {
    /// Returns true if a name server has lately given this address for this name.
    pub(super) fn has(&self, name: &str, address: IpAddr) -> bool {
        self.addresses.lock().get(&(name.to_owned(), address)).is_some_and(|at| at.elapsed() < SEEN_FOR)
    }

    /// The name servers of this machine.
    pub(super) fn machine_servers(&self) -> Vec<SocketAddr> {
        let mut known = self.servers.lock();
        known.take_if(|(_, at)| at.elapsed() > SERVERS_FOR);
        known.get_or_insert_with(|| (os::name_servers(), Instant::now())).0.clone()
    }

    fn note(&self, name: &str, answer: &Message) {
        let mut addresses = self.addresses.lock();
        if addresses.len() >= SEEN_MAX {
            addresses.clear();
        }
        for record in &answer.answers {
            if let RData::A(address) = &record.data {
                addresses.insert((name.to_owned(), address.0.into()), Instant::now());
            }
        }
    }
}

impl Gateway {
    /// Looks up whether a name has an address.
    pub(super) async fn has_address(&self, name: &str, address: IpAddr) -> bool {
        if let Some(answer) = upstream::look_up(&self.name_servers(), name, RecordType::A).await {
            self.seen.note(name, &answer);
        }
        self.seen.has(name, address)
    }

    /// Answers a workload's question; none if it is malformed.
    async fn answer(&self, from: IpAddr, question: &[u8], is_stream: bool) -> Option<Vec<u8>> {
        let question = Question::parse(question, is_stream)?;
        if !self.client.knows_zones() {
            // Any name could be private.
            return Some(question.refusal(ResponseCode::ServFail));
        }
        if let Some(answer) = question.answer(&self.client.speaking_for(from), &self.names, |_| false).await {
            return Some(answer);
        }
        if self.config().other_names == OtherNames::Refuse || !question.is_query() {
            return Some(question.refusal(ResponseCode::Refused));
        }
        let answer = question.forward(&self.name_servers()).await;
        if let Some(message) = question.is_for_address().then(|| Message::from_vec(&answer).ok()).flatten() {
            self.seen.note(&question.name, &message);
        }
        Some(answer)
    }
}

pub(super) async fn serve_datagrams(gateway: Arc<Gateway>, socket: UdpSocket) {
    let mut buffer = vec![0; QUESTION_BYTES_MAX];
    loop {
        let (length, flow) = sockets::receive(&socket, &mut buffer).await;
        let Some(place) = gateway.questions.take(flow.from.ip()) else { continue };
        let (gateway, question) = (gateway.clone(), buffer[..length].to_vec());
        tokio::spawn(async move {
            let _place = place;
            let Some(answer) = gateway.answer(flow.from.ip(), &question, false).await else { return };
            let sent = async { sockets::answering_from(flow.to)?.send_to(&answer, flow.from).await };
            if let Err(error) = sent.await {
                debug!(%error, "cannot send a DNS answer");
            }
        });
    }
}

pub(super) async fn serve_streams(gateway: Arc<Gateway>, listener: TcpListener) {
    loop {
        let (mut stream, flow) = sockets::accept(&listener).await;
        let Some(place) = gateway.questions.take(flow.from.ip()) else { continue };
        let gateway = gateway.clone();
        tokio::spawn(async move {
            let _place = place;
            while let Some(question) = dns::next_question(&mut stream).await {
                selvedge_link::dns::write(&mut stream, &gateway.answer(flow.from.ip(), &question, true).await?)
                    .await
                    .ok()?;
            }
            Some(())
        });
    }
}
