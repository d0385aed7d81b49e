//! Configures and starts brokers, and forms a cluster of them.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::wait::TimeLimit;
use crate::{Cli, Process};

/// Time limit for a response from `/readyz`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker's configuration file.
pub struct BrokerConfig<'a> {
    /// The broker's name.
    pub name: &'a str,
    /// The broker's region.
    pub region: &'a str,
    /// The broker's host name is `NAME.DOMAIN`.
    pub domain: &'a str,
    /// Raft timing.
    pub preset: &'a str,
    /// The data directory.
    pub data_dir: &'a Path,
    /// The addresses of the `edge`, `web`, `peer` and `ops` listeners.
    pub listeners: [SocketAddr; 4],
    /// More TOML, for the end of the file.
    pub extra: &'a str,
}

impl BrokerConfig<'_> {
    /// Writes the file.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let Self { name, region, domain, preset, data_dir, listeners: [edge, web, peer, ops], extra } = self;
        let data_dir = json!(data_dir.to_string_lossy());
        let text = format!(
            r#"data_dir = {data_dir}
name = "{name}"
region = "{region}"
host = "{name}.{domain}"
preset = "{preset}"
edge = {{ bind = "{edge}" }}
web = {{ bind = "{web}" }}
peer = {{ bind = "{peer}" }}
ops = {{ bind = "{ops}" }}
{extra}"#
        );
        std::fs::write(path, text).with_context(|| format!("cannot write `{}`", path.display()))
    }
}

impl Cli {
    /// Creates a cluster in the data directory of its first broker, and returns its pin. It has no recovery key,
    /// and so writes no backups, until `backup init`.
    pub async fn init_cluster(&self, config: &Path, trust_domain: &str, root_key: &Path) -> anyhow::Result<String> {
        let config = format!("--config={}", config.display());
        let root_key = format!("--root-key-out={}", root_key.display());
        let no_key = "--set=backup.enabled=false";
        self.field(&["cluster", "init", &config, "--trust-domain", trust_domain, &root_key, no_key, "--json"], "pin")
            .await
    }

    /// Describes a broker's process. Its standard output, which may have the owner's token, goes next to `config`.
    pub fn broker(&self, name: &str, config: &Path, log: &Path) -> Process {
        let arguments = vec!["broker".into(), "--config".into(), config.into()];
        self.process(name, arguments, log.to_owned()).with_output(config.with_extension("out"))
    }

    /// Makes later commands administer the cluster with these `web` listeners.
    pub async fn add_context(&self, name: &str, pin: &str, token: &str, webs: &[SocketAddr]) -> anyhow::Result<()> {
        let mut arguments = ["context", "add", name, "--pin", pin, "--token", token].map(str::to_owned).to_vec();
        arguments.extend(webs.iter().map(|web| format!("--endpoint=https://{web}")));
        self.ok(&arguments).await.map(drop)
    }

    /// Joins a broker to the cluster of the `web` listener `via`, without starting it. Returns the command's output.
    pub async fn join_cluster(&self, config: &Path, token: &str, via: SocketAddr) -> anyhow::Result<Value> {
        let config = format!("--config={}", config.display());
        self.json(&["cluster", "join", &config, "--token", token, "--via", &via.to_string(), "--json"]).await
    }
}

impl Process {
    /// Waits until `/readyz` succeeds at `address`. Fails at once if the process exits.
    pub async fn wait_ready(&mut self, address: SocketAddr) -> anyhow::Result<()> {
        let what = format!("`{}` to become ready", self.name());
        let mut limit = TimeLimit::new(&what);
        while !is_ready(address).await {
            ensure!(self.is_running(), "`{}` exited: {}", self.name(), self.last_words());
            limit.pause().await.map_err(|timeout| anyhow::anyhow!("{timeout}: {}", self.last_words()))?;
        }
        Ok(())
    }

    /// Waits for the owner's token, which the first broker prints at its first start.
    pub async fn owner_token(&self) -> anyhow::Result<String> {
        let mut limit = TimeLimit::new("the owner's token");
        loop {
            let output = std::fs::read_to_string(self.output())?;
            let lines = output.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            if let Some(token) = lines.flat_map(str::split_whitespace).rfind(|word| word.starts_with("svt_")) {
                return Ok(token.to_owned());
            }
            limit.pause().await?;
        }
    }
}

/// Returns true if `GET /readyz` answers 200.
pub async fn is_ready(address: SocketAddr) -> bool {
    let probe = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.map(|_| response.starts_with(b"HTTP/1.1 200"))
    };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
}
