//! Looks up SRV, TXT, PTR and CNAME records for clients, at the name servers of the private network, and tells brokers whether a name exists.

use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{self, Name, RData};
use prost::Message as _;
use selvedge_link::dns::{records, upstream};
use selvedge_link::os;
use selvedge_link::stream::Link;
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome, Record, RecordType, from_end};
use selvedge_types::name::Host;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::{RESOLVE_TIMEOUT, Role};

/// Bytes of the records in one answer; further ones are left out.
const RECORDS_BYTES_MAX: usize = 8 * 1024;
/// CNAME records that are followed.
const CHAIN_MAX: usize = 8;
/// Addresses of one name that are tried for a reverse name.
const ADDRESSES_MAX: usize = 4;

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
    match query.r#type() {
        _ if !query.exit.is_empty() => super::internet::resolve(role, query).await,
        _ if query.checks_block_lists => super::internet::check_block_lists(role, query).await,
        RecordType::A => Some(existence(role, &query.name).await),
        RecordType::Cname => canonical(role, &query.name).await,
        RecordType::Reverse => reverse(role, &query.name).await,
        RecordType::Ptr => records_of(role, &query.name, rr::RecordType::PTR).await,
        RecordType::Srv => records_of(role, &query.name, rr::RecordType::SRV).await,
        RecordType::Txt => records_of(role, &query.name, rr::RecordType::TXT).await,
        RecordType::Unspecified => None,
    }
}

/// The CNAME chain of a name. One in `hosts` has none, because DNS may describe another server.
async fn canonical(role: &Role, name: &str) -> Option<QueryAnswer> {
    let config = role.config.load_full();
    let mut records = Vec::new();
    if !config.hosts.contains_key(&Host::parse(name).ok()?) {
        // The response has the whole chain, even if that ends at a name with only IPv6 addresses.
        let (_, answer) = ask(role, &config.real_name(name), rr::RecordType::A).await?;
        let targets = chain(answer.queries.first()?.name(), &answer.answers);
        records.extend(targets.into_iter().map(|target| Record { target, ..Record::default() }));
    }
    Some(QueryAnswer { outcome: QueryOutcome::Found.into(), records, ..QueryAnswer::default() })
}

/// The targets of the CNAME records that lead on from a name; empty if they loop or are too many.
fn chain(name: &Name, records: &[rr::Record]) -> Vec<String> {
    let next = |owner: &Name| {
        records.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == *owner => Some(target.0.clone()),
            _ => None,
        })
    };
    let targets: Vec<Name> = std::iter::successors(next(name), next).take(CHAIN_MAX + 1).collect();
    if targets.len() > CHAIN_MAX { Vec::new() } else { targets.iter().map(Name::to_ascii).collect() }
}

/// The PTR records of the first address of a host that has any.
async fn reverse(role: &Role, host: &str) -> Option<QueryAnswer> {
    let addresses = role.resolve(&Host::parse(host).ok()?, 0).await.ok()?;
    let mut answer = None;
    for address in addresses.into_iter().take(ADDRESSES_MAX) {
        answer = records_of(role, &Name::from(address.ip()).to_ascii(), rr::RecordType::PTR).await;
        if answer.as_ref().is_some_and(|answer| !answer.records.is_empty()) {
            break;
        }
    }
    answer
}

async fn records_of(role: &Role, name: &str, kind: rr::RecordType) -> Option<QueryAnswer> {
    let (outcome, answer) = ask(role, name, kind).await?;
    let found = answer.answers.iter().filter(|record| record.record_type() == kind);
    let mut bytes = 0;
    let records = found.filter_map(|record| records::record(&record.data)).take_while(|record| {
        bytes += record.encoded_len();
        bytes <= RECORDS_BYTES_MAX
    });
    Some(QueryAnswer { outcome: outcome.into(), records: records.collect(), ..QueryAnswer::default() })
}

/// Queries the private network's DNS servers; none if they fail.
pub(super) async fn ask(role: &Role, name: &str, kind: rr::RecordType) -> Option<(QueryOutcome, Message)> {
    let mut servers = role.config.load().name_servers.clone();
    if servers.is_empty() {
        servers = tokio::task::spawn_blocking(os::name_servers).await.ok()?;
    }
    let answer = upstream::look_up(&servers, name.trim_end_matches('.'), kind).await?;
    match answer.metadata.response_code {
        ResponseCode::NoError => Some((QueryOutcome::Found, answer)),
        ResponseCode::NXDomain => Some((QueryOutcome::NoSuchName, answer)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_is_followed_in_any_order_and_case_unless_it_loops() {
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let records = [("B.", "c."), ("x.", "y."), ("a.", "b."), ("y.", "x.")].map(|(owner, target)| {
            rr::Record::from_rdata(name(owner), 0, RData::CNAME(rr::rdata::CNAME(name(target))))
        });
        assert_eq!(chain(&name("a."), &records), ["b.", "c."]);
        assert!(chain(&name("c."), &records).is_empty());
        assert!(chain(&name("x."), &records).is_empty());
    }
}
