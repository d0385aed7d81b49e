//! Sessions from laptops to applications, both ends of which are here.
//!
//! **Shape:** a session begins with [`SHORT`], [`SSH`] or its index. After an index, each end sends frames: a number and the time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, sleep, timeout};

use super::timed;
use crate::lab::port;
use crate::observed::{Asked, Ending, Failure, Session, Side};
use crate::plan::{Application, Kind};
use crate::run::{Run, say};

const SHORT: u64 = u64::MAX;
pub(super) const SSH: u64 = u64::MAX - 1;
const FRAME_INTERVAL: Duration = Duration::from_millis(10);
const REDIAL_PAUSE: Duration = Duration::from_millis(300);
/// Longer than a client tries to open a session, and than a broker without a lease holds one by default.
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The application's end of a connection.
pub(super) async fn serve(run: &Run, connector: usize, mut stream: TcpStream) -> Option<()> {
    let index = stream.read_u64().await.ok()?;
    if index == SHORT {
        stream.read_exact(&mut run.applications.payload.clone()).await.ok()?;
        return stream
            .write_all(&[&(connector as u64).to_be_bytes()[..], &run.applications.payload].concat())
            .await
            .ok();
    }
    if index.to_be_bytes().starts_with(b"GET ") {
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.ok()?;
        return stream.read_to_end(&mut Vec::new()).await.ok().map(drop);
    }
    if index == SSH {
        return run.openssh.as_ref()?.serve(stream).await.inspect_err(|error| say(&format!("{error:#}"))).ok();
    }
    run.observed.lock().sessions.get_mut(index as usize)?.connector = Some(connector);
    exchange(run, index as usize, Side::Application, stream).await;
    Some(())
}

/// One question and its answer, in a session of their own.
pub(crate) async fn ask(run: &Run, laptop: usize, client: u16, application: usize) -> Result<(), Failure> {
    let ask = async {
        let begin_ms = run.now_ms();
        let mut stream = dial(run, laptop, client, application).await?;
        stream.write_all(&[&SHORT.to_be_bytes()[..], &run.applications.payload].concat()).await?;
        let connector = stream.read_u64().await? as usize;
        stream.read_exact(&mut run.applications.payload.clone()).await?;
        ensure!(run.lab.deployment.of_kind(Kind::Connector).contains(&connector), "unexpected response");
        run.observed.lock().served.push((begin_ms, connector));
        Ok(())
    };
    timeout(SHORT_TIMEOUT, ask).await.map_err(|_| Failure::Hung)?.map_err(|error| Failure::Error(error.to_string()))
}

/// The same, recorded for the judges.
pub(super) async fn short(run: Arc<Run>, laptop: usize, application: usize) {
    timed(&run, Asked::Session(laptop, application), ask(&run, laptop, 0, application)).await;
}

/// Like a user of ssh: waits for ever, and connects again when the session breaks.
pub(super) async fn keep_open(run: Arc<Run>, laptop: usize, application: usize) {
    loop {
        if let Some(session) = open(&run, laptop, false, application).await {
            // Fails only if the task has panicked.
            let _ = session.await;
        }
        sleep(REDIAL_PAUSE).await;
    }
}

/// Opens a long session. The task ends with its end at the laptop.
pub(super) async fn open(
    run: &Arc<Run>,
    laptop: usize,
    is_leaver: bool,
    application: usize,
) -> Option<tokio::task::JoinHandle<()>> {
    let dialled_ms = run.now_ms();
    let mut stream = dial(run, laptop, is_leaver.into(), application).await.ok()?;
    let index = {
        let sessions = &mut run.observed.lock().sessions;
        sessions.push(Session { laptop, application, is_leaver, dialled_ms, ..Session::default() });
        sessions.len() - 1
    };
    stream.write_u64(index as u64).await.ok()?;
    let run = run.clone();
    Some(selvedge_proto::spawn(async move { exchange(&run, index, Side::Laptop, stream).await }))
}

/// Connects through a client's SOCKS proxy (RFC 1928).
pub(super) async fn dial(run: &Run, laptop: usize, client: u16, application: usize) -> anyhow::Result<TcpStream> {
    let (network, Application { host, port }) = (&run.lab.network, &run.lab.deployment.applications[application]);
    let mut stream = network.socket(laptop)?.connect(network.local(laptop, port::PROXY + client)).await?;
    stream.write_all(&[5, 1, 0]).await?;
    stream.read_exact(&mut [0; 2]).await?;
    stream.write_all(&[&[5, 1, 0, 3, host.len() as u8], host.as_bytes(), &port.to_be_bytes()].concat()).await?;
    let mut reply = [0; 10];
    stream.read_exact(&mut reply).await?;
    ensure!(reply[1] == 0, "refused with SOCKS code {}", reply[1]);
    Ok(stream)
}

async fn exchange(run: &Run, index: usize, side: Side, mut stream: TcpStream) {
    // Without a reset, the other end would take this one's failure for an orderly end.
    let _ = stream.set_nodelay(true).and_then(|()| stream.set_zero_linger());
    let (mut reader, mut writer) = stream.split();
    let send = async {
        let mut ticks = tokio::time::interval(FRAME_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0_u128.. {
            ticks.tick().await;
            if writer.write_u128(number << 64 | u128::from(run.now_ms())).await.is_err() {
                break;
            }
        }
    };
    let receive = async {
        loop {
            let frame = match reader.read_u128().await {
                Ok(frame) => frame,
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ending::Closed,
                Err(_) => return Ending::Reset,
            };
            let (observed, now_ms) = (&mut *run.observed.lock(), run.now_ms());
            let session = &mut observed.sessions[index];
            session.end_mut(side).receive((frame >> 64) as u64, now_ms);
            for revocation in observed
                .revocations
                .iter_mut()
                .filter(|it| session.is_leaver && it.is_in_force && it.laptop == session.laptop)
            {
                let last =
                    if side == Side::Laptop { &mut revocation.at_laptop } else { &mut revocation.at_application };
                *last = Some((frame as u64, now_ms));
            }
        }
    };
    let ending = tokio::select! {
        biased;
        () = run.stop.cancelled() => Ending::Stopped,
        ending = receive => ending,
        () = send => Ending::Reset,
    };
    run.observed.lock().sessions[index].end_mut(side).ending = Some((run.now_ms(), ending));
}
