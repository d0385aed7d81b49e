//! `selvedge backup`: asks every broker that writes backups.

#[cfg(feature = "broker")]
pub mod recovery;

use std::process::ExitCode;

use anyhow::{bail, ensure};
use futures::future::join_all;
use selvedge_api::backups::{BackupFile, BackupList, BackupStatus, NewBackup};
use selvedge_api::cluster::ClusterView;
use selvedge_domain::words::size;

use crate::api::{self, Client};
use crate::args::Global;
use crate::command::warn;
use crate::{FAILED, output};

const STATUS: &str = "/api/v1/backups/status";
const NO_KEY: &str = "no reachable broker has a recovery key: run `selvedge backup init`";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Turn on backups: create a recovery key, or give the existing one to brokers that lack it
    #[cfg(feature = "broker")]
    Init(recovery::Init),
    /// Write a backup now, on every broker that has a recovery key
    #[command(arg = output::json_flag())]
    Create,
    /// List the stored backups
    #[command(arg = output::json_flag())]
    List,
    /// Decrypt a backup and check its signature and contents; needs no cluster
    #[cfg(feature = "broker")]
    Verify(recovery::Verify),
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        #[cfg(feature = "broker")]
        Command::Init(args) => recovery::init(args, global).await,
        #[cfg(feature = "broker")]
        Command::Verify(args) => recovery::verify(&args),
        Command::Create => {
            let mut brokers = Brokers::find(&crate::command::client(global)?).await?;
            if !brokers.have_key() {
                bail!("{NO_KEY}");
            }
            let files = brokers.create().await;
            brokers.show(files)
        }
        Command::List => {
            let mut brokers = Brokers::find(&crate::command::client(global)?).await?;
            if !brokers.have_key() {
                warn(format_args!("warning: {NO_KEY}"));
            }
            let files = brokers.list().await;
            brokers.show(files)
        }
    }
}

/// Writes a backup that the previous cluster version can be restored from. A missing recovery key is only a warning.
pub(crate) async fn before_finalising(client: &Client) -> anyhow::Result<()> {
    let mut brokers = Brokers::find(client).await?;
    if !brokers.have_key() {
        warn(format_args!("warning: finalising without a backup, because {NO_KEY}"));
        return Ok(());
    }
    let files = brokers.create().await;
    ensure!(!files.is_empty(), "not finalised, because the backup failed: correct the cause, or pass `--no-backup`");
    for file in files {
        warn(output::clean(&format!("broker `{}` wrote the backup {}", file.broker, file.location)));
    }
    Ok(())
}

/// The brokers that write backups, or would if they had a recovery key.
struct Brokers {
    writers: Vec<(Client, BackupStatus)>,
    /// A request to one of them failed, and the error was printed.
    has_failed: bool,
}

impl Brokers {
    async fn find(client: &Client) -> anyhow::Result<Self> {
        let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
        let mut asked = Vec::new();
        for row in view.brokers.iter().filter(|row| !row.removed) {
            if ["issuer", "web"].iter().all(|role| row.roles.iter().any(|has| has == role)) {
                asked.extend(client.at(&row.web));
            }
        }
        let answers = join_all(asked.iter().map(|one| one.read::<BackupStatus>(STATUS, &[]))).await;
        let mut answers: Vec<_> = asked.into_iter().zip(answers).collect();
        // The context may have an address that works, where the advertised ones do not.
        if answers.iter().all(|(_, answer)| answer.is_err()) {
            if answers.len() == 1 {
                answers.clear();
            }
            answers.push((client.clone(), client.read(STATUS, &[]).await));
        }
        let mut brokers = Self { writers: Vec::new(), has_failed: false };
        for (one, answer) in answers {
            match answer {
                Ok(status) if status.enabled => {
                    if let Some(error) = &status.key_error {
                        warn(output::clean(&format!("warning: broker `{}`: {error}", status.broker)));
                    }
                    brokers.writers.push((one, status));
                }
                Ok(_) => {}
                Err(error) => brokers.fail(&one.name(), error),
            }
        }
        Ok(brokers)
    }

    async fn create(&mut self) -> Vec<BackupFile> {
        let mut files = Vec::new();
        for (client, status) in self.writers.clone() {
            if has_key(&status) {
                match client.ask::<BackupFile>("/api/v1/backups/create", &NewBackup {}).await {
                    Ok(file) => files.push(file),
                    Err(error) => self.fail(&status.broker, error),
                }
            } else {
                let broker = output::cell(&status.broker);
                warn(format_args!("warning: broker `{broker}` has no recovery key: run `selvedge backup init`"));
            }
        }
        files
    }

    async fn list(&mut self) -> Vec<BackupFile> {
        let mut files = Vec::new();
        for (client, status) in self.writers.clone() {
            match client.read::<BackupList>("/api/v1/backups", &[]).await {
                Ok(list) => files.extend(list.backups),
                Err(error) => self.fail(&status.broker, error),
            }
        }
        files.sort_by_key(|file| file.time_ms);
        files
    }

    fn fail(&mut self, broker: &str, error: api::Error) {
        self.has_failed = true;
        warn(output::clean(&format!("broker `{broker}`: {}", output::chain(&error.into()))));
    }

    fn have_key(&self) -> bool {
        self.writers.iter().any(|(_, status)| has_key(status))
    }

    fn show(&self, backups: Vec<BackupFile>) -> anyhow::Result<ExitCode> {
        if output::is_json() {
            output::json(&BackupList { backups })?;
        } else {
            let row =
                |it: BackupFile| output::cells![output::moment(it.time_ms), it.broker, size(it.bytes), it.location];
            output::table(&["time", "broker", "size", "location"], backups.into_iter().map(row))?;
        }
        Ok(if self.has_failed { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }
}

/// A damaged key counts: its backup must fail, not be skipped.
fn has_key(status: &BackupStatus) -> bool {
    status.public_key.is_some() || status.key_error.is_some()
}
