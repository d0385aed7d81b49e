//! The load generators' processes, and the application that their sessions reach.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use futures::future::try_join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::generator::{Order, Share, now_ms};

/// A load generator. Dropping this ends it.
pub struct Process {
    /// Its process ID.
    pub pid: u32,
    orders: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    child: Child,
}

impl Process {
    /// Returns once its clients are attached.
    pub async fn start(share: Share) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child =
            command.arg("--generator").stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let (pid, orders) = (child.id().context("no process ID")?, child.stdin.take().context("no input")?);
        let answers = BufReader::new(child.stdout.take().context("no output")?).lines();
        let mut process = Self { pid, orders, answers, child };
        process.ask(&share).await?;
        Ok(process)
    }

    /// Gives an order, and waits for the numbers that answer it.
    pub async fn ask(&mut self, order: &impl Serialize) -> anyhow::Result<Vec<f64>> {
        self.ask_for(order).await
    }

    /// The same for another type of answer.
    pub async fn ask_for<T: DeserializeOwned>(&mut self, order: &impl Serialize) -> anyhow::Result<T> {
        self.orders.write_all((serde_json::to_string(order)? + "\n").as_bytes()).await?;
        Ok(serde_json::from_str(&self.answers.next_line().await?.context("a load generator has ended")?)?)
    }

    /// Ends it, and waits until its state directories are free.
    pub async fn stop(&mut self) -> std::io::Result<()> {
        self.child.kill().await
    }
}

/// Gives all processes the same order, and joins their answers.
pub async fn ask_all(processes: &mut [Process], order: Order) -> anyhow::Result<Vec<f64>> {
    Ok(try_join_all(processes.iter_mut().map(|process| process.ask(&order))).await?.concat())
}

/// Sends frames back, and notes when each client's last one came.
#[derive(Clone)]
pub struct Application {
    /// Its port at 127.0.0.1.
    pub port: u16,
    last_ms: Arc<Mutex<BTreeMap<u64, f64>>>,
}

impl Application {
    /// Serves on the current runtime.
    pub async fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let application = Self { port: listener.local_addr()?.port(), last_ms: Arc::default() };
        let serving = application.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().echo(stream));
            }
        });
        Ok(application)
    }

    /// When a client's last frame came, in milliseconds since boot.
    pub fn last_ms(&self, client: usize) -> Option<f64> {
        self.last_ms.lock().expect("the lock is not poisoned").get(&(client as u64)).copied()
    }

    async fn echo(self, mut stream: TcpStream) -> std::io::Result<()> {
        loop {
            let client = stream.read_u64().await?;
            self.last_ms.lock().expect("the lock is not poisoned").insert(client, now_ms());
            stream.write_u64(client).await?;
        }
    }
}
