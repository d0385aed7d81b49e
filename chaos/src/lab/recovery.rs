//! Backups and disk snapshots, and the operator's commands that begin a new epoch from them on the first broker.

use anyhow::Context as _;
use futures::future::try_join_all;
use prost::Message as _;
use selvedge_domain::Id;
use selvedge_proto::control::{Checkpoint, SignedCheckpoint};
use serde::Deserialize;

use super::{Directory, Lab};
use crate::plan::Kind;

/// The output of `cluster restore` and `cluster recover`.
#[derive(Deserialize)]
pub(crate) struct Epoch {
    /// The last position that it has kept of the earlier epoch.
    pub(crate) from: Id,
    cluster_id: String,
    pin: String,
    token: String,
}

/// An entry of `connector list` or `device list`.
#[derive(Deserialize)]
pub(crate) struct Enrolled {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Always false for a device.
    #[serde(default)]
    pub(crate) up: bool,
}

impl Lab {
    /// Turns backups on, and copies the first broker's off its disk.
    pub(crate) async fn back_up(&self) -> anyhow::Result<()> {
        let key = self.path(0, "recovery.key");
        let output = self.cli.json(&["backup", "init", "--recovery-key-out", key.as_str(), "--json"]).await?;
        let mut backups = output["backups"].as_array().into_iter().flatten();
        let backup = backups.find(|backup| backup["broker"] == self.deployment.name(0));
        let file = backup.and_then(|backup| backup["location"].as_str()).context("the first broker wrote no backup")?;
        std::fs::copy(file, self.path(0, "last.backup"))?;
        Ok(())
    }

    /// Copies all disks at one moment, as a hypervisor would.
    pub(crate) async fn snapshot_disks(&self) -> anyhow::Result<()> {
        let brokers = &self.services[..self.disks.len()];
        for broker in brokers {
            broker.lock().await.processes[0].stop()?;
        }
        let copied = try_join_all(self.disks.iter().map(|disk| disk.snapshot())).await;
        for broker in brokers {
            broker.lock().await.processes[0].cont()?;
        }
        copied.map(drop)
    }

    /// The position of a connector's checkpoint, once it has saved one.
    pub(crate) fn checkpoint(&self, connector: usize) -> Option<Id> {
        let bytes = std::fs::read(self.path(connector, "state/checkpoint")).ok()?;
        let signed = SignedCheckpoint::decode(&*bytes).ok()?;
        let checkpoint = Checkpoint::decode(&*signed.checkpoint).ok()?;
        Some(Id::new(checkpoint.epoch, checkpoint.seq))
    }

    /// Restarts all brokers on the snapshots of their disks.
    pub(crate) async fn revert_disks(&self) -> anyhow::Result<()> {
        self.kill_brokers().await?;
        for (disk, broker) in self.disks.iter().zip(&self.services) {
            disk.revert()?;
            broker.lock().await.start()?;
        }
        Ok(())
    }

    pub(crate) async fn kill_brokers(&self) -> anyhow::Result<()> {
        for broker in &self.services[..self.disks.len()] {
            broker.lock().await.kill().await?;
        }
        Ok(())
    }

    /// Deletes the first broker's data, and restores the backup there.
    pub(crate) async fn restore(&self) -> anyhow::Result<Epoch> {
        std::fs::remove_dir_all(self.disks[0].data())?;
        let [file, key] = ["last.backup", "recovery.key"].map(|name| self.path(0, name));
        self.begin_epoch(&["restore", "--from", file.as_str(), "--recovery-key", key.as_str()]).await
    }

    /// Recovers from the first broker's reverted disk.
    pub(crate) async fn recover(&self) -> anyhow::Result<Epoch> {
        self.begin_epoch(&["recover", "--rolled-back"]).await
    }

    /// Starts the first broker, replaces the revoked tokens, releases connectors, and adds the other brokers as new ones.
    pub(crate) async fn start_epoch(&self, epoch: &Epoch, directory: &Directory) -> anyhow::Result<()> {
        self.start_broker(0).await?;
        self.save_context(&epoch.pin, &epoch.token).await?;
        directory.owner.set_token(epoch.token.clone());
        directory.scim.set_token(self.cli.create_directory("chaos").await?);
        for connector in self.deployment.of_kind(Kind::Connector) {
            self.cli.ok(&["cluster", "release", "--connector", self.deployment.name(connector)]).await?;
        }
        for (broker, disk) in self.disks.iter().enumerate().skip(1) {
            std::fs::remove_dir_all(disk.data())?;
            self.join(broker, 0).await?;
        }
        Ok(())
    }

    /// Ends the quarantine, and signs users in with new one-time codes.
    pub(crate) async fn release_users(&self, epoch: &Epoch) -> anyhow::Result<()> {
        self.cli.ok(&["cluster", "release", "--everything", epoch.cluster_id.as_str()]).await?;
        for laptop in self.deployment.of_kind(Kind::Laptop) {
            self.services[laptop].lock().await.kill().await?;
            self.start_end(laptop).await?;
        }
        Ok(())
    }

    /// Lists every `connector` or `device`.
    pub(crate) async fn list(&self, kind: &str) -> anyhow::Result<Vec<Enrolled>> {
        let output = self.cli.json(&[kind, "list", "--json"]).await?;
        Ok(serde_json::from_value(output[format!("{kind}s")].clone())?)
    }

    pub(super) async fn begin_epoch(&self, command: &[&str]) -> anyhow::Result<Epoch> {
        let config = self.path(0, "broker.toml");
        let mut arguments = vec!["cluster"];
        arguments.extend_from_slice(command);
        arguments.extend(["--config", config.as_str(), "--json"]);
        Ok(serde_json::from_value(self.cli.json(arguments.as_slice()).await?)?)
    }
}
