//! `selvedge setup --foreground --restore`: fills an empty volume, and exits.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_broker::node::{self, RestoreFrom, RestoreOptions};
use selvedge_broker::web::backup::CONFIG;
use selvedge_storage::DataDir;
use serde_json::{Value, json};

use super::setup::{TOKEN_OFFERED, UNFINISHED};
use super::volume::{self, Volume};
use crate::command::cluster::backup::recovery::unpack;
use crate::command::cluster::restore::{exit_code, show_changes_to_repeat};
use crate::command::people::keys::Kind;
use crate::command::warn;
use crate::install::setup::{Setup, save_context};
use crate::output;

/// The file with the settings taken from a backup. Options and variables override them.
const RESTORED: &str = "restored.toml";
/// Settings and tables that depend on neither the old server's files nor its addresses.
const PORTABLE: [&str; 15] = [
    "audit",
    "backup.enabled",
    "backup.interval",
    "backup.keep",
    "disk_stall_limit_s",
    "drain_on_stop_s",
    "limits",
    "log",
    "login.private_providers",
    "login.proxy_names",
    "lost_after_s",
    "preset",
    "web.admin_from",
    "web.tls12",
    "web.websocket",
];

pub(super) async fn restore(file: &Path, key: &Path, args: &Setup, volume: &Volume) -> anyhow::Result<ExitCode> {
    let data_dir = volume.state(Kind::Broker);
    ensure!(
        volume.role().is_none() || DataDir::is_unfinished(&data_dir),
        "this volume has a broker already: restore into an empty one, and pass the old `broker` directory as \
         `--revocations`"
    );
    let (_unpacked_dir, backup) = unpack(file, key, args.until, None).await?;
    let saved = volume::read_settings(&backup.dir.join(CONFIG))?;
    // Enough for the restore: the next start writes the whole configuration.
    let mut settings = json!({ "data_dir": data_dir, "listen": "0.0.0.0:443" });
    for field in ["name", "host", "region"] {
        settings[field] = saved[field].clone();
    }
    let kept = portable(&saved);
    volume::write(&volume.path(RESTORED), &toml::to_string(&kept)?)?;
    let settings = with_restored(volume, settings)?;
    let written_fields = field_names(&settings);
    let mut omitted = field_names(&saved);
    omitted.retain(|field| !written_fields.contains(field));
    volume.configure(Kind::Broker, settings)?;
    let config = super::broker::load(volume)?;
    volume::remove(&volume.path(UNFINISHED))?;
    // A new token would let the connector escape its quarantine.
    volume::write(&volume.path(TOKEN_OFFERED), "")?;
    let options =
        RestoreOptions { from: RestoreFrom::Backup(backup), issuer: None, revocations: args.revocations.clone() };
    let target = config.clone();
    let restored = tokio::task::spawn_blocking(move || node::restore(&target, &options)).await??;
    let pin = node::pin(&config)?.context("the cluster has not been restored")?;
    save_context(&config, pin, &restored.owner_token)?;
    let written = output::moment(restored.time_ms);
    output::line(format_args!("restored the backup of {written}; the cluster's fingerprint is {pin}"))?;
    show_changes_to_repeat(&restored)?;
    for (label, fields) in
        [("restored settings (variables override them)", field_names(&kept)), ("settings not restored", omitted)]
    {
        if !fields.is_empty() {
            output::line(output::clean(&format!("{label}: {}", fields.join(", "))))?;
        }
    }
    if let Some(networks) = kept["web"]["admin_from"].as_str() {
        warn(output::clean(&format!(
            "warning: administrators are admitted only from {networks}. If that excludes this container, set \
             `SELVEDGE_BROKER_WEB_ADMIN_FROM`. Behind a proxy, set its options again, or every caller has the proxy's address"
        )));
    }
    output::line(format_args!(
        "\nEarlier tokens and sign-ins are revoked, and every user and machine is quarantined. Next:\n\
         1. Start the container as `{}`, with its earlier variables.\n\
         2. In the container, set up the owner's account again:\nselvedge user reset {} --owner\n\
         3. Repeat every change since the backup that took access away: users, machines, groups and policies.\n\
         4. Let the others back in:\nselvedge cluster release --everything {}\n\
         5. Remove the recovery key from this machine.",
        config.host, args.owner, restored.cluster_id
    ))?;
    Ok(exit_code(&restored))
}

/// Puts `settings` on top of those that a restore has left in the volume.
pub(super) fn with_restored(volume: &Volume, settings: Value) -> anyhow::Result<Value> {
    let path = volume.path(RESTORED);
    if !path.try_exists().with_context(|| format!("cannot read `{}`", path.display()))? {
        return Ok(settings);
    }
    let mut all = volume::read_settings(&path)?;
    volume::merge(&mut all, settings);
    Ok(all)
}

fn portable(saved: &Value) -> Value {
    let mut kept = json!({});
    for field in PORTABLE {
        if let Some(value) = field.split('.').try_fold(saved, |table, key| table.get(key)) {
            *field.split('.').fold(&mut kept, |table, key| &mut table[key]) = value.clone();
        }
    }
    kept
}

/// The dotted names of all settings. Their values may be secret.
fn field_names(table: &Value) -> Vec<String> {
    let mut names = Vec::new();
    for (key, value) in table.as_object().into_iter().flatten() {
        if value.is_object() {
            names.extend(field_names(value).iter().map(|inner| format!("{key}.{inner}")));
        } else {
            names.push(key.clone());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restrictions_are_restored_but_not_the_old_servers_files_and_addresses() {
        let saved = json!({
            "listen": "192.0.2.1:443",
            "web": { "admin_from": "10.0.0.0/8", "tls12": false, "key": "/etc/selvedge/web.key" },
            "audit": { "max_age": "400d" },
            "backup": { "to": "/mnt/backups" },
        });
        let kept = json!({ "web": { "admin_from": "10.0.0.0/8", "tls12": false }, "audit": { "max_age": "400d" } });
        assert_eq!(portable(&saved), kept);
    }
}
