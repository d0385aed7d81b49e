//! Looks up SRV, TXT and PTR records for clients, at the name servers of the private network, and tells brokers whether a name exists.

use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use prost::Message as _;
use selvedge_link::dns::{records, upstream};
use selvedge_link::os;
use selvedge_link::stream::Link;
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome, from_end};
use selvedge_proto::frame::SessionCode;
use selvedge_types::name::Host;

use super::Role;

/// Bytes of the records in one answer; further ones are left out.
const RECORDS_BYTES_MAX: usize = 8 * 1024;

/// Answers a broker's `Query`.
pub(super) async fn answer(role: Arc<Role>, link: Arc<Link>, query: Query) {
    let answer = look_up(&role, &query).await.unwrap_or_default();
    // Fails only if the stream has ended.
    let _ = link.send(from_end::Message::QueryAnswer(QueryAnswer { request: query.request, ..answer })).await;
}

async fn look_up(role: &Role, query: &Query) -> Option<QueryAnswer> {
    let kind = RecordType::from(u16::try_from(query.r#type).ok()?);
    if kind == RecordType::A {
        let exists = match role.resolve(&Host::parse(&query.name).ok()?, 0).await {
            Err(SessionCode::AppTimeout) => return Some(QueryAnswer { busy: true, ..QueryAnswer::default() }),
            found => found.is_ok_and(|addresses| !addresses.is_empty()),
        };
        let outcome = if exists { QueryOutcome::Found } else { QueryOutcome::NoSuchName };
        return Some(QueryAnswer { outcome: outcome.into(), ..QueryAnswer::default() });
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
