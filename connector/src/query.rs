//! Looks up SRV, TXT and PTR records for clients, at the name servers of the private network, and tells brokers whether a name exists.

use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use prost::Message as _;
use selvedge_link::dns::{records, upstream};
use selvedge_link::os;
use selvedge_link::stream::Link;
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome, from_end};
use selvedge_types::name::Host;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::{RESOLVE_TIMEOUT, Role};

/// Bytes of the records in one answer; further ones are left out.
const RECORDS_BYTES_MAX: usize = 8 * 1024;

/// Answers a broker's `Query`.
pub(super) async fn answer(role: Arc<Role>, link: Arc<Link>, query: Query) {
    let answer = look_up(&role, &query).await.unwrap_or_default();
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::QueryAnswer(QueryAnswer { request: query.request, ..answer })).await;
}

/// Whether a name has an address. `busy` says that the name servers have failed, or have not answered.
async fn existence(role: &Role, name: &str) -> QueryAnswer {
    let is_listed = Host::parse(name).is_ok_and(|host| role.config.load().hosts.contains_key(&host));
    let name = role.config.load().real_name(name);
    let found = async { if is_listed { Ok(()) } else { lookup_host((name, 0)).await.map(drop) } };
    // The standard library has only the text of `EAI_AGAIN`, which differs between glibc and musl.
    let is_temporary = |error: String| error.contains("Temporary failure") || error.contains("Try again");
    let (outcome, busy) = match timeout(RESOLVE_TIMEOUT, found).await {
        Ok(Ok(())) => (QueryOutcome::Found, false),
        Ok(Err(error)) => (QueryOutcome::NoSuchName, is_temporary(error.to_string())),
        Err(_) => (QueryOutcome::Failed, true),
    };
    QueryAnswer { outcome: outcome.into(), busy, ..QueryAnswer::default() }
}

async fn look_up(role: &Role, query: &Query) -> Option<QueryAnswer> {
    let kind = RecordType::from(u16::try_from(query.r#type).ok()?);
    if kind == RecordType::A {
        return Some(existence(role, &query.name).await);
    }
    records::kind(kind)?;
    let mut servers = role.config.load().name_servers.clone();
    if servers.is_empty() {
        servers = tokio::task::spawn_blocking(os::name_servers).await.ok()?;
    }
    let answer = upstream::look_up(&servers, &query.name, kind).await?;
    let outcome = match answer.metadata.response_code {
        ResponseCode::NoError => QueryOutcome::Found,
        ResponseCode::NXDomain => QueryOutcome::NoSuchName,
        _ => return None,
    };
    let found = answer.answers.iter().filter(|record| record.record_type() == kind);
    let mut bytes = 0;
    let records = found.filter_map(|record| records::record(&record.data)).take_while(|record| {
        bytes += record.encoded_len();
        bytes <= RECORDS_BYTES_MAX
    });
    Some(QueryAnswer { outcome: outcome.into(), records: records.collect(), ..QueryAnswer::default() })
}
