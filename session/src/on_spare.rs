//! An attempt to open a session on a spare hop: `Open`, `Start` and the program's first bytes leave together.
//!
//! **Invariant:** those bytes are sent in another session only if broker or connector has said that they were not delivered.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Weak};

use futures::FutureExt as _;
use selvedge_proto::control::{Open, Resume};
use selvedge_proto::frame::{Frame, RESUMABLE, SessionCode, Transport};
use selvedge_proto::resume::first_frame;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::attempt::{self, ATTEMPT_TIMEOUT, ATTEMPTS_MAX, Failure};
use super::hop::Hop;
use super::source::{Verdict, Waiting, Wish};
use super::spares::{self, Spare};
use super::{Client, Error, Tunnel, moves};

/// Most of a program's bytes that are sent before the verdict.
const EARLY_BYTES_MAX: usize = 16 << 10;

/// `None` if a new hop is needed. `local` is the program's connection, if that has been accepted already.
pub(super) async fn open(
    client: &Client,
    wish: &Wish,
    transport: Transport,
    local: Option<&TcpStream>,
) -> Option<Result<Tunnel, Failure>> {
    let own = client.own().ok()?;
    let spare = own.spares.take(wish)?;
    let link = own.link(&wish.host, wish.port, None).now_or_never()?.ok()?;
    (Weak::ptr_eq(&spare.name.link, &Arc::downgrade(&link)) && !link.is_in_doubt()).then_some(())?;
    let node = link.broker.node;
    let mut hop = spare.hop.take()?.for_session(spare.session, client.contact(node));
    let secret = hop.secret()?;
    let start = Frame::Start(attempt::start_of(wish, transport, spare.session, RESUMABLE)).encode().ok()?;
    let open = Open { hop: spare.name.id, on_spare: true, sends_early: local.is_some(), ..Open::default() };
    let answer = own.request(&link, wish, open).ok()?;
    let mut early = Vec::new();
    let verdict = timeout(ATTEMPT_TIMEOUT, exchange(&mut hop, &start, answer, local, &mut early)).await;
    let (failure, may_have_arrived) = match verdict.unwrap_or(Verdict::Lost) {
        Verdict::Opened(opened) => {
            // Until now, they were only peeked at.
            if local.is_some_and(|local| !early.is_empty() && local.try_read(&mut early).ok() != Some(early.len())) {
                return Some(Err(Failure::Final(io::Error::from(io::ErrorKind::ConnectionReset).into())));
            }
            tracing::Span::current().record("session", tracing::field::display(format_args!("{:032x}", spare.session)));
            hop.name = Some(spare.name);
            if local.is_some() {
                spares::join_ahead(client, wish, &opened, &hop);
            }
            let stream = moves::begin(client, wish.clone(), &opened, secret, node, hop, &early);
            return Some(Ok(Tunnel::new(stream, spare.session)));
        }
        Verdict::Refused(refused) if refused.code == SessionCode::NoSpare as u32 => (None, refused.forwarded),
        Verdict::Refused(refused) => (Some(attempt::refusal(&wish.host, node, &refused)), refused.forwarded),
        Verdict::Lost => (Some(Failure::Retry(node, Error::TimedOut(wish.host.clone()))), true),
    };
    drop(hop);
    if !matches!(failure, Some(Failure::Final(_))) {
        own.spares.discard(wish);
    }
    let avoid = matches!(failure, Some(Failure::Retry(..))).then_some(node);
    if may_have_arrived && !early.is_empty() && !Box::pin(was_unused(client, wish, &spare, avoid)).await {
        let reason = "the connection failed after the first bytes were sent".to_owned();
        return Some(Err(Failure::Final(Error::Ended { host: wish.host.clone(), reason })));
    }
    if may_have_arrived && early.is_empty() && avoid.is_some() {
        // Otherwise the connector might hold a session that nobody resumes.
        let (client, wish) = (client.clone(), wish.clone());
        tokio::spawn(async move { was_unused(&client, &wish, &spare, avoid).await });
    }
    failure.map(Err)
}

/// Sends `start`, and what the program has written before the verdict; a copy of that is left in `early`.
async fn exchange(
    hop: &mut Hop,
    start: &[u8],
    mut answer: Waiting,
    local: Option<&TcpStream>,
    early: &mut Vec<u8>,
) -> Verdict {
    let mut verdict = pin!(answer.verdict());
    *early = peek(local).now_or_never().flatten().unwrap_or_default();
    send(hop, start, early).await;
    loop {
        tokio::select! {
            biased;
            verdict = &mut verdict => return verdict,
            Some(bytes) = peek(local), if early.is_empty() => {
                *early = bytes;
                send(hop, &[], early).await;
            }
        }
    }
}

async fn peek(local: Option<&TcpStream>) -> Option<Vec<u8>> {
    let local = local?;
    let mut bytes = vec![0; EARLY_BYTES_MAX];
    let count = local.peek(&mut bytes).await.ok()?;
    bytes.truncate(count);
    (count > 0).then_some(bytes)
}

/// If the hop is broken, the verdict says so.
async fn send(hop: &mut Hop, before: &[u8], payload: &[u8]) {
    let frame = if payload.is_empty() { Vec::new() } else { first_frame(payload) };
    if hop.write_all(&[before, &frame].concat()).await.is_ok() {
        _ = hop.flush().await;
    }
}

/// Returns true if the connector says that no session has started on a spare. Either way, it has none there afterwards.
async fn was_unused(client: &Client, wish: &Wish, spare: &Spare, mut avoid: Option<u64>) -> bool {
    let session = u128::from(spare.name.id).to_be_bytes().to_vec();
    let resume = Resume {
        session,
        connector: spare.connector.clone(),
        started_ms: selvedge_link::clock::unix_ms(),
        ..Resume::default()
    };
    let wish = Wish { resume: Some(resume), ..wish.clone() };
    for _ in 0..ATTEMPTS_MAX {
        match attempt::attempt(client, &wish, avoid).await {
            Err(Failure::Retry(node, _)) => avoid = Some(node),
            other => return matches!(other, Err(Failure::Final(Error::Session { code: SessionCode::NoSpare, .. }))),
        }
    }
    false
}
