//! DNS for a site's workloads.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use selvedge_link::dns::upstream;
use selvedge_session::dns::{self, Question};
use selvedge_session::{Client, Error};
use selvedge_types::name::is_private;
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
/// How long the same question of a workload is passed on without another record.
const RECORDED_FOR: Duration = Duration::from_secs(600);
/// How long a broker's verdict on a question counts, if it permits it and if it does not.
const PERMITTED_FOR: Duration = Duration::from_secs(60);
const REFUSED_FOR: Duration = Duration::from_secs(2);

impl Gateway {
    /// Looks a name up. Returns `dialled` if that is one of its addresses, or else another that is public.
    pub(super) async fn address_for(&self, name: &str, dialled: IpAddr) -> Option<IpAddr> {
        let kind = if dialled.is_ipv4() { RecordType::A } else { RecordType::AAAA };
        let answer = upstream::look_up(&self.name_servers(), name, kind).await?;
        self.seen.note(name, None, &answer);
        let mut addresses = answer.answers.iter().filter_map(|record| record.data.ip_addr());
        let is_usable = |address: &IpAddr| address.is_ipv4() == dialled.is_ipv4() && !is_private(*address);
        if self.seen.has(name, dialled) { Some(dialled) } else { addresses.find(is_usable) }
    }

    /// Decides whether a question goes to other name servers, and has that recorded.
    async fn may_forward(&self, client: &Client, from: IpAddr, name: &str) -> Result<bool, Error> {
        match (self.config().other_names, self.forwarded.verdict(from, name)) {
            (OtherNames::Refuse, _) => Ok(false),
            (_, Some(is_permitted)) => Ok(is_permitted),
            (OtherNames::Forward, None) => {
                if client.note_forward(name) {
                    self.forwarded.keep_verdict(from, name, true, RECORDED_FOR);
                }
                Ok(true)
            }
            (OtherNames::Permitted, None) => {
                let is_permitted = client.may_forward(name).await?;
                self.forwarded.keep_verdict(
                    from,
                    name,
                    is_permitted,
                    if is_permitted { PERMITTED_FOR } else { REFUSED_FOR },
                );
                Ok(is_permitted)
            }
        }
    }

    /// Answers a workload's question; none if it is malformed.
    async fn answer(&self, from: IpAddr, question: &[u8], is_stream: bool) -> Option<Vec<u8>> {
        let question = Question::parse(question, is_stream)?;
        if !self.client.knows_zones() {
            // Any name could be private.
            return Some(question.refusal(ResponseCode::ServFail));
        }
        let (client, has_ipv6) = (self.client.speaking_for(from), self.config().private_ipv6);
        if let Some(answer) = question.answer(&client, &self.names, |_| has_ipv6).await {
            return Some(answer);
        }
        if let Some(answer) = question.answer_routed(&client, |address| client.is_in_networks(address)).await {
            return Some(answer);
        }
        match if question.is_query() { self.may_forward(&client, from, &question.name).await } else { Ok(false) } {
            Ok(true) => {}
            Ok(false) => return Some(question.refusal(ResponseCode::Refused)),
            Err(_) => return Some(question.refusal(ResponseCode::ServFail)),
        }
        let answer = question.forward(&self.name_servers()).await;
        let Ok(message) = Message::from_vec(&answer) else { return Some(answer) };
        self.seen.note(&question.name, Some(from), &message);
        Some(question.follow_alias(&message, &client, &self.names, |_| has_ipv6).await.unwrap_or(answer))
    }
}

pub(super) async fn serve_datagrams(gateway: Arc<Gateway>, socket: UdpSocket) {
    let mut buffer = vec![0; QUESTION_BYTES_MAX];
    loop {
        let (length, flow) = sockets::receive(&socket, &mut buffer).await;
        let Some(place) = gateway.questions.take(flow.from.ip()) else { continue };
        let (gateway, question) = (gateway.clone(), buffer[..length].to_vec());
        selvedge_proto::spawn(async move {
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
        selvedge_proto::spawn(async move {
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
