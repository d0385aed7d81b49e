//! Transfers over ssh that last through all faults: random bytes go to the server and back, and the checksums must match.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::{join_all, try_join_all};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::sessions;
use crate::lab::OpenSsh;
use crate::plan::Kind;
use crate::run::{Run, say};

const BLOCK_BYTES: usize = 8 * 1_024;
const BLOCK_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for signing in, and for the last bytes to return.
pub(super) const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// Runs `faults`, with a transfer from each laptop to one of the first `applications`, if the scenario asks for that.
///
/// **Errors** ssh does not work even before the faults.
pub(crate) async fn during(run: &Run, applications: usize, faults: impl Future<Output = ()>) -> anyhow::Result<()> {
    let deployment = &run.lab.deployment;
    let mut opening = Vec::new();
    if let Some(openssh) = &run.openssh {
        for (nth, laptop) in deployment.of_kind(Kind::Laptop).into_iter().enumerate() {
            opening.push(Transfer::open(run, openssh, laptop, false, nth % applications));
        }
    }
    let opened = async { timeout(WAIT_LIMIT, try_join_all(opening)).await? };
    let transfers = opened.await.context("even without a fault, ssh does not work (see ssh.log)")?;
    let finish = &CancellationToken::new();
    let each = transfers.into_iter().map(|transfer| async move {
        let name = format!("the ssh transfer of {}", deployment.name(transfer.laptop));
        match transfer.carry(finish).await {
            Ok(bytes) => say(&format!("{name} returned {bytes} bytes with the right checksum")),
            Err(error) => run.observed.lock().failed_transfers.push(format!("{name} failed: {error:#}")),
        }
    });
    tokio::join!(join_all(each), async {
        faults.await;
        finish.cancel();
    });
    Ok(())
}

pub(super) struct Transfer {
    pub(super) laptop: usize,
    ssh: Child,
    input: ChildStdin,
    output: ChildStdout,
}

impl Transfer {
    /// Returns when the first byte has come back.
    pub(super) async fn open(
        run: &Run,
        openssh: &OpenSsh,
        laptop: usize,
        is_leaver: bool,
        application: usize,
    ) -> anyhow::Result<Self> {
        let mut session = sessions::dial(run, laptop, is_leaver.into(), application).await?;
        session.write_u64(sessions::SSH).await?;
        // ssh has no SOCKS client, and a ProxyCommand could outlive a run that is killed.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let mut ssh = openssh.connect(listener.local_addr()?.port())?;
        let (mut local, _) = listener.accept().await?;
        // An error closes the connection, which ssh reports.
        selvedge_proto::spawn(async move { copy_bidirectional(&mut local, &mut session).await });
        let (mut input, mut output) = ssh.stdin.take().zip(ssh.stdout.take()).context("the pipes were requested")?;
        input.write_u8(0).await?;
        // The user's shell may print something first.
        while output.read_u8().await? != 0 {}
        Ok(Self { laptop, ssh, input, output })
    }

    /// Sends one byte, and waits for it to return.
    pub(super) async fn echo(&mut self) -> std::io::Result<()> {
        self.input.write_u8(0).await?;
        self.output.read_u8().await?;
        Ok(())
    }

    /// Sends until `finish`, and returns the number of bytes.
    async fn carry(self, finish: &CancellationToken) -> anyhow::Result<usize> {
        let Self { mut ssh, input, output, .. } = self;
        let overdue = async {
            finish.cancelled().await;
            sleep(WAIT_LIMIT).await;
        };
        let (sent, received, status) = tokio::select! {
            ended = async { tokio::join!(send(input, finish), receive(output), ssh.wait()) } => ended,
            () = overdue => anyhow::bail!("it did not finish"),
        };
        ensure!(status?.success(), "ssh lost its connection");
        let (sent, received) = (sent?, received?);
        ensure!(
            sent == received,
            "the checksum of {} bytes received differs from that of {} sent",
            received.bytes,
            sent.bytes
        );
        Ok(sent.bytes)
    }
}

async fn send(mut input: ChildStdin, finish: &CancellationToken) -> std::io::Result<Checksum> {
    let mut sent = Checksum::default();
    let mut block = vec![0_u8; BLOCK_BYTES];
    while !finish.is_cancelled() {
        rand::fill(&mut block[..]);
        input.write_all(&block).await?;
        sent.add(&block);
        sleep(BLOCK_INTERVAL).await;
    }
    Ok(sent)
}

async fn receive(mut output: ChildStdout) -> std::io::Result<Checksum> {
    let mut received = Checksum::default();
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        match output.read(&mut block).await? {
            0 => return Ok(received),
            length => received.add(&block[..length]),
        }
    }
}

#[derive(Default, PartialEq)]
struct Checksum {
    bytes: usize,
    crc32c: u32,
}

impl Checksum {
    fn add(&mut self, block: &[u8]) {
        self.bytes += block.len();
        self.crc32c = crc32c::crc32c_append(self.crc32c, block);
    }
}
