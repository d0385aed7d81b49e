//! How `selvedge demo kill NAME` and similar commands reach the running demo: a request line and a response over a
//! socket in its directory.

use std::path::Path;

use anyhow::{Context as _, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

/// Size limit of a request.
const REQUEST_BYTES_MAX: u64 = 1_024;
/// Limit on queued requests.
const WAITING_MAX: usize = 16;

/// A request to break, heal or inspect something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// `kill`, `stop`, `cont`, `partition`, `heal`, `disable`, `shell` or `status`.
    pub action: String,
    /// Name of a process, region or user; empty for `status`.
    pub name: String,
}

/// A request with the channel for its response.
pub struct Asked {
    pub request: Request,
    pub answer: oneshot::Sender<anyhow::Result<String>>,
}

/// Listens for requests on the socket `path`.
pub fn listen(path: &Path) -> anyhow::Result<mpsc::Receiver<Asked>> {
    let listener = UnixListener::bind(path).with_context(|| format!("cannot listen on `{}`", path.display()))?;
    let (send, receive) = mpsc::channel(WAITING_MAX);
    selvedge_proto::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let send = send.clone();
            // Ignored: a caller that disconnects misses only its own response.
            selvedge_proto::spawn(async move { drop(serve(socket, send).await) });
        }
    });
    Ok(receive)
}

/// Sends a request to the demo that listens on `path`.
pub async fn ask(path: &Path, request: &Request) -> anyhow::Result<String> {
    let mut socket = UnixStream::connect(path).await.context("cannot reach the running demo")?;
    socket.write_all(format!("{} {}\n", request.action, request.name).as_bytes()).await?;
    let mut text = String::new();
    socket.read_to_string(&mut text).await?;
    match text.split_once('\n') {
        Some(("done", answer)) => Ok(answer.to_owned()),
        Some(("failed", answer)) => bail!("{}", answer.trim_end()),
        _ => bail!("the demo ended before it responded"),
    }
}

async fn serve(socket: UnixStream, send: mpsc::Sender<Asked>) -> anyhow::Result<()> {
    let (read, mut write) = socket.into_split();
    let mut line = String::new();
    BufReader::new(read).take(REQUEST_BYTES_MAX).read_line(&mut line).await?;
    let (action, name) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
    let (answer, answered) = oneshot::channel();
    let request = Request { action: action.to_owned(), name: name.to_owned() };
    send.send(Asked { request, answer }).await?;
    let text = match answered.await? {
        Ok(text) => format!("done\n{text}"),
        Err(error) => format!("failed\n{error:#}"),
    };
    write.write_all(text.as_bytes()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_caller_gets_the_result_or_the_error_of_its_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("control.sock");
        let mut requests = listen(&path).unwrap();
        tokio::spawn(async move {
            while let Some(asked) = requests.recv().await {
                let answer = match asked.request.name.as_str() {
                    "virginia" => Ok(format!("{}\nsecond line\n", asked.request.action)),
                    name => Err(anyhow::anyhow!("`{name}` not found")),
                };
                let _ = asked.answer.send(answer);
            }
        });
        let kill = |name: &str| Request { action: "kill".into(), name: name.into() };
        assert_eq!(ask(&path, &kill("virginia")).await.unwrap(), "kill\nsecond line\n");
        assert_eq!(ask(&path, &kill("rome")).await.unwrap_err().to_string(), "`rome` not found");
    }
}
