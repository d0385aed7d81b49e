//! `selvedge setup --restore`

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_api::enrolment::Site;
use selvedge_api::machines::ConnectorList;
use selvedge_broker::config::{Config, Sources, Valid};
use selvedge_broker::node::{self, RestoreFrom, RestoreOptions};
use selvedge_broker::web::backup::{CONFIG, Storage, Unpacked};
use selvedge_domain::Id;
use selvedge_proto::{private_file, text_file};
use selvedge_storage::DataDir;

use super::broker;
use super::files::{Files, write_public};
use super::join::{Certificate, Place};
use super::service::{Service, has_systemd, run};
use super::setup::save_context;
use super::welcome::invite_owner;
use crate::api::Client;
use crate::command::cluster::backup::recovery::unpack;
use crate::command::cluster::restore::{changes_to_repeat, exit_code, show_changes_to_repeat};
use crate::command::machines::machine;
use crate::command::people::keys::Kind;
use crate::command::policy::app::create::DEFAULT_GROUP;
use crate::command::warn;
use crate::output;

const CONFIG_DIR: &str = "/etc/selvedge";

pub(super) async fn restore(
    file: &Path,
    recovery_key: &Path,
    until_ms: Option<u64>,
    revocations: Vec<PathBuf>,
    owner: &str,
    place: &Place,
    certificate: &Certificate,
) -> anyhow::Result<ExitCode> {
    let mut files = Files::lock()?;
    let service = Service::of(Kind::Broker);
    let (unpacked_dir, backup) = unpack(file, recovery_key, until_ms, None).await?;
    if service.config().exists() {
        output::line(format_args!("keeping the existing {}", service.config().display()))?;
    } else {
        configure(&service, &backup)?;
    }
    let config = if DataDir::is_unfinished(&service.state()) {
        Config::read(&Sources::file(&service.config()))?.config
    } else {
        let config = broker::prepare(&mut files, None, place, certificate, Site::default()).await?;
        ensure!(
            node::pin(&config)?.is_none(),
            "this machine has a broker already. To finish a restore, run `selvedge setup {}`. To replace the broker with \
             the backup, run `systemctl stop selvedge-broker`, move `{}` away, and pass its new path as `--revocations`",
            config.host,
            config.data_dir.display()
        );
        config
    };
    // Files that were copied here by hand may belong to another user.
    let named = config.backup_source(&service.config(), &[]).files;
    let existing: Vec<&Path> = named.iter().map(PathBuf::as_path).filter(|path| path.exists()).collect();
    service.check(&existing)?;
    let options = RestoreOptions { from: RestoreFrom::Backup(backup), issuer: None, revocations };
    let target = config.clone();
    let restored = tokio::task::spawn_blocking(move || node::restore(&target, &options)).await??;
    drop(unpacked_dir);
    let pin = node::pin(&config)?.context("the cluster has not been restored")?;
    save_context(&config, pin, &restored.owner_token)?;
    files.keep();
    let written = output::moment(restored.time_ms);
    output::line(format_args!("restored the backup of {written}; the cluster's fingerprint is {pin}"))?;
    show_changes_to_repeat(&restored)?;
    output::result("changes_to_repeat", changes_to_repeat(&restored));
    output::result("problems", &restored.problems);
    if let Some(Storage::Directory(dir)) = &config.backup.to {
        warn(output::clean(&format!(
            "note: backups go to `{}`, but mounts and systemd overrides are not restored: see `selvedge help SE0140`",
            dir.display()
        )));
    }
    broker::start(&config).await?;

    let mut invitation = None;
    if has_systemd() {
        match invite_owner(pin, owner).await {
            Ok(link) => invitation = link,
            Err(error) => warn(format_args!("warning: {}", output::chain(&error))),
        }
    }
    output::result("pin", pin);
    output::result("cluster_id", &restored.cluster_id);
    output::result("invitation", &invitation);
    place.behind.print(&config, &[])?;
    let sign_in = invitation.unwrap_or_else(|| format!("sudo selvedge user reset {owner} --owner"));
    say_what_is_next(&config, &restored.cluster_id, &sign_in, recovery_key)?;
    Ok(exit_code(&restored))
}

/// After this server's connector has enrolled, deletes the entry that it had before a restore: its only namesake, if that
/// is offline, in the same group and from an earlier epoch.
pub(super) async fn remove_lost_connector(client: &Client, name: &str) -> anyhow::Result<()> {
    let list: ConnectorList = client.read("/api/v1/connectors", &[]).await?;
    let mut named = Vec::new();
    for row in list.connectors.into_iter().filter(|row| row.machine.name == name && !row.machine.revoked) {
        named.push((row.machine.id.parse::<Id>().ok().context("the broker sent an invalid ID")?, row));
    }
    named.sort_by_key(|(id, _)| *id);
    match named.as_slice() {
        [] | [_] => Ok(()),
        [(old, row), (new, _)] if old.epoch < new.epoch && !row.machine.up && row.group == DEFAULT_GROUP => {
            machine::remove(Kind::Connector, old.to_string(), client.clone()).await
        }
        _ => anyhow::bail!("several connectors are named `{name}`"),
    }
}

/// Writes the configuration and the files that it names. They stay after a failure, so that the operator can adapt them
/// to this machine.
fn configure(service: &Service, backup: &Unpacked) -> anyhow::Result<()> {
    let mut text = text_file::read(&backup.dir.join(CONFIG))
        .context("the backup has no configuration: write /etc/selvedge/broker.toml, and run this command again")?;
    let dir = Path::new(CONFIG_DIR);
    if !dir.exists() {
        fs::create_dir_all(dir).with_context(|| format!("cannot create `{CONFIG_DIR}`"))?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    }
    let user = if has_systemd() { service.account()? } else { None };
    for (entry, original) in backup.manifest.files.iter().filter(|(_, original)| !original.exists()) {
        ensure!(!entry.contains('/'), "the backup names an invalid file");
        // The broker that wrote the backup was not root, so it does not choose where root writes.
        // The time keeps the name apart from those of an earlier restore, which the configuration may still use.
        let path = format!("{CONFIG_DIR}/restored-{}-{entry}", backup.manifest.time_ms);
        let bytes = fs::read(backup.dir.join(entry))?;
        private_file::replace(Path::new(&path), &bytes).with_context(|| format!("cannot write `{path}`"))?;
        if let Some(user) = &user {
            run(&["chown", user.as_str(), path.as_str()])?;
        }
        for quote in ['"', '\''] {
            text = text.replace(&format!("{quote}{}{quote}", original.display()), &format!("\"{path}\""));
        }
        output::line(output::clean(&format!("restored {} as {path}", original.display())))?;
    }
    write_public(&service.config(), &text)
}

fn say_what_is_next(config: &Valid, cluster_id: &str, sign_in: &str, recovery_key: &Path) -> anyhow::Result<()> {
    output::line(format_args!(
        "\nEarlier tokens and sign-ins are revoked, and every user and machine is quarantined. Next:\n\
         1. Set up the owner's account again:\n{sign_in}\n\
         2. At {}/console, repeat every change since the backup that took access away: users, machines, groups and policies.\n\
         3. Let the others back in:\nsudo selvedge cluster release --everything {cluster_id}\n\
         4. If the lost server also ran a connector:\nsudo selvedge setup {} --connector NETWORK\n\
         5. Remove {} from this machine, and run `sudo selvedge health`.",
        config.login_url(),
        config.host,
        recovery_key.display()
    ))
}
