//! An S3 service on the receiver's machine, which outlives the brokers: SeaweedFS.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use selvedge_launcher::Process;

use super::{Epoch, Lab};

/// The first of eight ports.
const PORT: u16 = 17_800;
const BUCKET: &str = "backups";
/// Brokers sign their requests. The run creates the bucket without signing.
const IDENTITIES: &str = r#"{"identities": [
    {"name": "anonymous", "actions": ["Admin"]},
    {"name": "brokers", "actions": ["Read", "List", "Write"], "credentials": [{"accessKey": "chaos", "secretKey": "chaos"}]}
]}"#;
const START_LIMIT: Duration = Duration::from_secs(60);

/// Finds the program, where `WEED` says or else among the installed ones.
pub(crate) fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let installed = std::env::split_paths(&path).map(|dir| dir.join("weed"));
    std::env::var_os("WEED").map(PathBuf::from).into_iter().chain(installed).find(|file| file.is_file())
}

impl Lab {
    /// Starts the service, and restarts the brokers with it as the storage of their backups.
    pub(crate) async fn back_up_to_s3(&self) -> anyhow::Result<Process> {
        let machine = self.deployment.receiver();
        let (address, dir) = (self.network.address(machine, PORT), self.dir.join("s3"));
        std::fs::create_dir(&dir)?;
        let mut arguments =
            Vec::from(["server", "-s3", "-master.telemetry=false", "-s3.port.iceberg=0"].map(String::from));
        arguments.extend(["-master.volumeSizeLimitMB=16".to_owned(), format!("-dir={}", dir.display())]);
        let identities = dir.join("identities.json");
        std::fs::write(&identities, IDENTITIES)?;
        arguments.push(format!("-s3.config={}", identities.display()));
        arguments.extend(["-ip", "-ip.bind"].map(|flag| format!("{flag}={}", address.ip())));
        for (part, port) in ["s3", "master", "volume", "filer"].into_iter().zip((PORT..).step_by(2)) {
            arguments.extend([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", port + 1)]);
        }
        let server = Process::new("s3", arguments.into_iter().map(Into::into).collect(), self.logs.join("s3.log"));
        let mut server = server.behind(self.network.entry(machine));
        server.set_program(Some(&find().context("SeaweedFS not found")?));
        server.start()?;
        let http = reqwest::Client::builder().no_proxy().build()?;
        let create = async || http.put(format!("http://{address}/{BUCKET}")).send().await;
        let is_created = async || create().await.is_ok_and(|answer| answer.status().is_success());
        ensure!(
            crate::run::until(START_LIMIT, is_created).await,
            "the S3 service did not start: {}",
            server.last_words()
        );

        let secret = self.path(0, "s3.secret");
        std::fs::write(&secret, "chaos")?;
        for broker in 0..self.disks.len() {
            let mut config = std::fs::OpenOptions::new().append(true).open(self.path(broker, "broker.toml"))?;
            let access = format!("s3_endpoint = 'http://{address}'\ns3_key_id = 'chaos'\ns3_secret_file = '{secret}'");
            writeln!(config, "\n[backup]\nto = 's3://{BUCKET}'\n{access}")?;
            self.services[broker].lock().await.kill().await?;
            self.start_broker(broker).await?;
        }
        self.cli.ok(&["backup", "init", "--recovery-key-out", &self.path(0, "recovery.key")]).await?;
        Ok(server)
    }

    /// Deletes the first broker's data, and restores the newest state there.
    pub(crate) async fn restore_from_s3(&self) -> anyhow::Result<Epoch> {
        std::fs::remove_dir_all(self.disks[0].data())?;
        let (from, key) = (format!("s3://{BUCKET}"), self.path(0, "recovery.key"));
        self.begin_epoch(&["restore", "--from", &from, "--recovery-key", &key]).await
    }
}
