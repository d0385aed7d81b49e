//! DNS for programs: answers about private names, and the means to pass other questions on.
//!
//! **Invariant:** a question about a private name is passed on only if its zone is set to `pass`.
//!
//! **Invariant:** an alias has an address of its own, so connections to it get its policy and ports, not its target's.

mod names;
mod reverse;
mod seen;

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use selvedge_link::dns::{IDLE, read, records, upstream};
use selvedge_proto::control::QueryOutcome;
use selvedge_types::name::reversed;
use tokio::io::AsyncRead;
use tokio::time::timeout;
use tracing::debug;

use crate::{Client, Error, Scope};
pub use names::Names;
pub use names::parse_pool;
pub use reverse::reverse_zones;
pub use seen::Seen;

/// How long programs may keep an answer, in seconds. Access can end at any time.
const TTL_S: u32 = 5;
/// How long a question waits for a broker to be attached. Short, because programs try search domains one after the other.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest answer over UDP. **Source** DNS Flag Day 2020.
const DATAGRAM_BYTES_MAX: u16 = 1_232;

/// Aliases of one answer that are followed.
const ALIASES_MAX: usize = 8;

/// A program's question.
pub struct Question<'a> {
    bytes: &'a [u8],
    message: Message,
    /// In lower case, without the final dot.
    pub name: String,
    /// The type of record that it asks for.
    pub kind: RecordType,
    is_stream: bool,
}

/// What is known about a name; `None` if it does not exist.
type Found = Option<Vec<RData>>;

impl<'a> Question<'a> {
    /// Parses a message; none unless it has exactly one question.
    pub fn parse(bytes: &'a [u8], is_stream: bool) -> Option<Self> {
        let message = Message::from_vec(bytes).ok()?;
        let is_question = message.metadata.message_type == hickory_proto::op::MessageType::Query;
        let ([query], true) = (&message.queries[..], is_question) else { return None };
        let (name, kind) = (query.name().to_ascii().trim_end_matches('.').to_lowercase(), query.query_type());
        Some(Self { bytes, message, name, kind, is_stream })
    }

    /// Answers for a private name; none if the question is for other name servers. `leads_here` says whether programs can
    /// use an IPv6 address.
    pub async fn answer(
        &self,
        client: &Client,
        names: &Names,
        leads_here: impl Fn(Ipv6Addr) -> bool,
    ) -> Option<Vec<u8>> {
        let own = reversed(&self.name).filter(|address| names.is_in_pool(*address) || names.name(*address).is_some());
        let scope = if own.is_some() { Scope::Private } else { client.scope(&self.name).await };
        let is_query = self.is_query();
        match scope {
            Scope::Public if is_query && !self.name.contains('.') && !client.is_broker(&self.name) => {
                return self.search(client, names, leads_here).await;
            }
            Scope::Public => return None,
            Scope::Pass if !is_query => return None,
            Scope::Private if !is_query => return Some(self.refusal(ResponseCode::Refused)),
            _ => {}
        }
        let found = async {
            client.ready(ATTACH_TIMEOUT).await?;
            match own {
                Some(address) => self.pointer(client, names, address).await,
                None => self.find(&self.name, client, names, leads_here).await,
            }
        };
        let found = match found.await {
            Err(Error::NoSuchName { .. } | Error::NotPrivate(_)) => Ok(None),
            found => found.inspect_err(|error| debug!(%error, name = self.name, "cannot resolve")),
        };
        match found {
            Ok(Some(records)) => Some(self.response(ResponseCode::NoError, records)),
            Ok(None) if scope == Scope::Pass => None,
            Err(error) if scope == Scope::Pass && client.may_pass_on(&self.name, &error).await => None,
            Ok(None) => Some(self.refusal(ResponseCode::NXDomain)),
            Err(_) => Some(self.refusal(ResponseCode::ServFail)),
        }
    }

    /// Replaces another name server's answer if that says that the name is an alias of a private one which the user may reach.
    pub async fn follow_alias(
        &self,
        answer: &Message,
        client: &Client,
        names: &Names,
        leads_here: impl Fn(Ipv6Addr) -> bool,
    ) -> Option<Vec<u8>> {
        for target in aliases(answer) {
            let scope = client.scope(&target).await;
            if scope == Scope::Public || client.is_broker(&self.name) {
                continue;
            }
            match self.find_as(&target, client, names, &leads_here).await {
                Ok(None) => {}
                Ok(answer) => return answer,
                // The public address would lead around the brokers.
                Err(error) if scope != Scope::Pass || !client.may_pass_on(&target, &error).await => {
                    return Some(self.refusal(ResponseCode::ServFail));
                }
                Err(_) => {}
            }
        }
        None
    }

    /// Asks other name servers, one after the other.
    pub async fn forward(&self, servers: &[std::net::SocketAddr]) -> Vec<u8> {
        let answer = upstream::ask(servers, self.bytes, self.is_stream).await;
        answer.unwrap_or_else(|| self.refusal(ResponseCode::ServFail))
    }

    /// Asks a connector of the client's exit.
    pub async fn forward_to_exit(&self, client: &Client) -> Vec<u8> {
        if !self.is_query() {
            return self.refusal(ResponseCode::Refused);
        }
        // These records enable Encrypted Client Hello, which would hide the name that policies are about.
        if matches!(self.kind, RecordType::HTTPS | RecordType::SVCB) {
            return self.refusal(ResponseCode::NoError);
        }
        if !self.name.contains('.') || selvedge_types::name::is_in_zone(&self.name, "local") {
            return self.refusal(ResponseCode::NXDomain);
        }
        let asking = async {
            client.ready(ATTACH_TIMEOUT).await?;
            client.query_exit(&self.name, self.kind.into()).await
        };
        let answer =
            asking.await.inspect_err(|error| debug!(%error, "cannot resolve through the exit")).unwrap_or_default();
        match (answer.outcome(), Message::from_vec(&answer.message)) {
            (QueryOutcome::Found, Ok(message)) => self.with_answers(ResponseCode::NoError, message.answers),
            (QueryOutcome::NoSuchName, _) => self.refusal(ResponseCode::NXDomain),
            _ => self.refusal(ResponseCode::ServFail),
        }
    }

    /// Returns false for updates and other operations.
    pub fn is_query(&self) -> bool {
        self.message.metadata.op_code == OpCode::Query
    }

    /// Returns true if it asks for an IPv4 or IPv6 address.
    pub fn is_for_address(&self) -> bool {
        self.kind.is_ip_addr()
    }

    /// An answer without records.
    pub fn refusal(&self, code: ResponseCode) -> Vec<u8> {
        self.response(code, Vec::new())
    }

    /// The answer for a name that has only this address.
    pub fn only(&self, address: std::net::Ipv4Addr) -> Vec<u8> {
        let records = (self.kind == RecordType::A).then(|| RData::A(address.into()));
        self.response(ResponseCode::NoError, records.into_iter().collect())
    }

    /// Looks for a name without a dot in the zones that are set to `search`.
    async fn search(&self, client: &Client, names: &Names, leads_here: impl Fn(Ipv6Addr) -> bool) -> Option<Vec<u8>> {
        for zone in client.search_zones().await.iter().filter(|_| !["", "localhost"].contains(&&*self.name)) {
            match self.find_as(&format!("{}.{zone}", self.name), client, names, &leads_here).await {
                Ok(Some(answer)) => return Some(answer),
                Err(error) if !client.may_fall_back(&error).await => {
                    return Some(self.refusal(ResponseCode::ServFail));
                }
                _ => {}
            }
        }
        None
    }

    /// Answers that the name is an alias of a private one; none if that does not exist.
    async fn find_as(
        &self,
        name: &str,
        client: &Client,
        names: &Names,
        leads_here: impl Fn(Ipv6Addr) -> bool,
    ) -> Result<Option<Vec<u8>>, Error> {
        client.ready(ATTACH_TIMEOUT).await?;
        let found = match self.find(name, client, names, leads_here).await {
            Err(Error::NoSuchName { .. } | Error::NotPrivate(_)) => None,
            found => found?,
        };
        Ok(cname(name)
            .zip(found)
            .map(|(alias, records)| self.response(ResponseCode::NoError, [vec![alias], records].concat())))
    }

    async fn find(
        &self,
        name: &str,
        client: &Client,
        names: &Names,
        leads_here: impl Fn(Ipv6Addr) -> bool,
    ) -> Result<Found, Error> {
        if let Some(kind) = records::kind(self.kind) {
            let answer = client.query(name, kind).await?;
            return match answer.outcome() {
                QueryOutcome::Found => Ok(Some(answer.records.iter().filter_map(|r| records::data(kind, r)).collect())),
                QueryOutcome::NoSuchName => Ok(None),
                QueryOutcome::Failed => Err(Error::Unavailable(name.to_owned())),
            };
        }
        let found = names.look_up(client, name, self.kind == RecordType::A).await?;
        let address = match (self.kind, found.address) {
            (RecordType::A, _) => found.number.and_then(|number| names.numbered(number)).map(IpAddr::V4),
            (RecordType::AAAA, IpAddr::V6(address)) if leads_here(address) => Some(found.address),
            _ => None,
        };
        let data = |address: IpAddr| {
            names.note(address, name);
            match address {
                IpAddr::V4(address) => RData::A(A(address)),
                IpAddr::V6(address) => RData::AAAA(AAAA(address)),
            }
        };
        // A resolver that gets a chain without an address would ask for the target's.
        let links = if address.is_some() { ALIASES_MAX } else { usize::from(self.kind == RecordType::CNAME) };
        let chain = found.chain.iter().take(links).filter_map(|target| cname(target));
        Ok(Some(chain.chain(address.map(data)).collect()))
    }

    fn response(&self, code: ResponseCode, records: Vec<RData>) -> Vec<u8> {
        let mut owner = self.message.queries[0].name().clone();
        // The address after a CNAME may be the alias's, which no cache must keep as the target's.
        let ttl_s = if matches!(records.first(), Some(RData::CNAME(_))) { 0 } else { TTL_S };
        let record = |data: RData| {
            let next = if let RData::CNAME(target) = &data { target.0.clone() } else { owner.clone() };
            Record::from_rdata(std::mem::replace(&mut owner, next), ttl_s, data)
        };
        self.with_answers(code, records.into_iter().map(record).collect())
    }

    fn with_answers(&self, code: ResponseCode, answers: Vec<Record>) -> Vec<u8> {
        let asked = &self.message;
        let mut message = Message::response(asked.metadata.id, asked.metadata.op_code);
        message.metadata.response_code = code;
        message.metadata.recursion_desired = asked.metadata.recursion_desired;
        message.metadata.recursion_available = true;
        message.queries.clone_from(&asked.queries);
        message.answers = answers;
        if asked.edns.is_some() {
            message.edns.insert(Edns::new()).set_max_payload(DATAGRAM_BYTES_MAX);
        }
        let room = if self.is_stream { u16::MAX } else { asked.max_payload().min(DATAGRAM_BYTES_MAX) };
        let whole = message.to_vec().ok().filter(|bytes| bytes.len() <= usize::from(room));
        // Without records, it has only what was parsed from the question.
        whole.unwrap_or_else(|| message.truncate().to_vec().unwrap_or_default())
    }
}

/// The names that an answer's CNAME records lead to, in order.
pub fn aliases(answer: &Message) -> Vec<String> {
    let target = |record: &Record| match &record.data {
        RData::CNAME(target) => Some(target.0.to_ascii().trim_end_matches('.').to_lowercase()),
        _ => None,
    };
    answer.answers.iter().filter_map(target).take(ALIASES_MAX).collect()
}

/// Reads the next question from a stream; none if it ends, or stays silent.
pub async fn next_question(stream: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    timeout(IDLE, read(stream)).await.ok()?.ok()
}

fn cname(target: &str) -> Option<RData> {
    absolute(target).map(|target| RData::CNAME(CNAME(target)))
}

fn absolute(name: &str) -> Option<Name> {
    Name::from_ascii(format!("{name}.")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_dns_questions() {
        let seeds: [&[u8]; 2] = [
            b"\x12\x34\x01\0\0\x01\0\0\0\0\0\x01\x04Wiki\x08internal\0\0\x01\0\x01\0\0\x29\x04\xd0\0\0\0\0\0\0",
            b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x011\x012\x013\x0210\x07in-addr\x04arpa\0\0\x0c\0\x01",
        ];
        selvedge_fuzz::run(&seeds, |input| {
            let Some(question) = Question::parse(input, false) else { return };
            reversed(&question.name);
            for count in [0, 100] {
                let answer = question.response(ResponseCode::NoError, vec![RData::A(A::new(10, 0, 0, 1)); count]);
                assert!(answer.len() <= usize::from(DATAGRAM_BYTES_MAX));
                assert_eq!(answer[..2], input[..2], "the ID");
            }
        });
    }
}
