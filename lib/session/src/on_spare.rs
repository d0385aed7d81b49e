//! An attempt to open a session on a spare hop: `Open`, `Start` and the program's first bytes leave together.
//!
//! **Invariant:** those bytes are sent in another session only if broker or connector has said that they were not delivered.
//! **Invariant:** if the caller gives up, the connector is told: it would take the closed hop for an outage, and hold the session.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use selvedge_proto::control::{Open, Opened};
use selvedge_proto::frame::{Frame, RESUMABLE, SessionCode};
use selvedge_proto::resume::first_frame;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::attempt::{self, ATTEMPT_TIMEOUT, Failure};
use super::hop::Hop;
use super::source::{Verdict, Wish};
use super::{Client, Error, Tunnel, moves, reopen, spares};

/// Most of a program's bytes that are sent before the verdict.
const EARLY_BYTES_MAX: usize = 16 << 10;

/// `None` if a new hop is needed. `local` is the program's connection, if that has been accepted already.
pub(super) async fn open(client: &Client, wish: &Wish, local: Option<&TcpStream>) -> Option<Result<Tunnel, Failure>> {
    let own = client.own().ok()?;
    let link = own.link_to_open(wish.caller(), &wish.host, wish.port, None).now_or_never()?.ok()?;
    let spare = own.spares.take(wish)?;
    (Weak::ptr_eq(&spare.name.link, &Arc::downgrade(&link)) && !link.is_in_doubt()).then_some(())?;
    let node = link.broker.node;
    let mut hop = spare.hop.take()?.for_session(spare.session, client.contact(node));
    let secret = hop.secret()?;
    let start = Frame::Start(attempt::start_of(wish, spare.session, RESUMABLE)).encode().ok()?;
    let expected = spare.expected(|| own.end.hold_ms());
    let started_ms = if local.is_some() { expected.started_ms } else { 0 };
    let open = Open { hop: spare.name.id, on_spare: true, sends_early: local.is_some(), started_ms, ..Open::default() };
    let mut answer = own.request(&link, wish, open).ok()?;
    hop.spare_id = Some(spare.name.id);
    let mut early = Vec::new();
    let mut guard = AbandonOnDrop { client, wish, expected: &expected, spare_id: spare.name.id, verdict: None };
    let verdict = guard.verdict.insert(async move { answer.verdict().await }.boxed());
    let verdict = timeout(ATTEMPT_TIMEOUT, exchange(&mut hop, &start, verdict, local, &mut early)).await;
    guard.disarm();
    let outcome = match verdict.unwrap_or(Verdict::Lost) {
        Verdict::Opened(opened) => Ok(opened),
        Verdict::Refused(refused) if refused.code == SessionCode::NoSpare as u32 => Err((None, refused.forwarded)),
        Verdict::Refused(refused) => Err((Some(attempt::refusal(&wish.host, node, &refused)), refused.forwarded)),
        Verdict::Lost => Err((Some(Failure::Retry(node, Error::TimedOut(wish.host.clone()))), true)),
    };
    if matches!(outcome, Err((None | Some(Failure::Retry(..)), _))) {
        own.spares.discard(wish);
    }
    let opened = match outcome {
        Ok(opened) => {
            hop.name = Some(spare.name);
            if local.is_some() {
                spares::join_ahead(client, wish, &opened, &hop);
            }
            opened
        }
        // The application may have the bytes, so this session is resumed like any that has lost its hop.
        Err((_, true)) if !early.is_empty() => {
            hop.sever();
            expected
        }
        Err((failure, may_have_started)) => {
            if may_have_started && !matches!(failure, Some(Failure::Final(_))) {
                selvedge_proto::spawn(abandon(client.clone(), wish.clone(), expected, spare.name.id));
            }
            return failure.map(Err);
        }
    };
    // From here on, dropping the stream resets the session.
    let stream = moves::begin(client, wish.clone(), &opened, secret, node, hop, &early);
    // Until now, the early bytes were only peeked at.
    if local.is_some_and(|local| !early.is_empty() && local.try_read(&mut early).ok() != Some(early.len())) {
        return Some(Err(Failure::Final(io::Error::from(io::ErrorKind::ConnectionReset).into())));
    }
    tracing::Span::current().record("session", tracing::field::display(format_args!("{:032x}", spare.session)));
    Some(Ok(Tunnel::resumable(stream, spare.session)))
}

/// Ends the session of an attempt that is cancelled before its verdict.
struct AbandonOnDrop<'a> {
    client: &'a Client,
    wish: &'a Wish,
    expected: &'a Opened,
    spare_id: u64,
    verdict: Option<BoxFuture<'static, Verdict>>,
}

impl AbandonOnDrop<'_> {
    fn disarm(mut self) {
        self.verdict = None;
    }
}

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        let Some(verdict) = self.verdict.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let abandoning = abandon(self.client.clone(), self.wish.clone(), self.expected.clone(), self.spare_id);
        runtime.spawn(async move {
            // Telling the connector takes a new hop, which an overloaded broker is spared if nothing has started.
            match timeout(ATTEMPT_TIMEOUT, verdict).await {
                Ok(Verdict::Refused(refused)) if !refused.forwarded => {}
                _ => abandoning.await,
            }
        });
    }
}

/// Keeps the connector from holding a session that nobody will resume.
async fn abandon(client: Client, wish: Wish, expected: Opened, spare_id: u64) {
    let telling = Box::pin(reopen::give_up(&client, &wish, &expected.connector, spare_id));
    client.0.shutdown.run_until_cancelled(timeout(Duration::from_millis(expected.hold_ms), telling)).await;
}

/// Sends `start`, and what the program has written before the verdict; a copy of that is left in `early`.
async fn exchange(
    hop: &mut Hop,
    start: &[u8],
    verdict: &mut BoxFuture<'static, Verdict>,
    local: Option<&TcpStream>,
    early: &mut Vec<u8>,
) -> Verdict {
    *early = peek(local).now_or_never().flatten().unwrap_or_default();
    send(hop, start, early).await;
    loop {
        tokio::select! {
            biased;
            verdict = &mut *verdict => return verdict,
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
