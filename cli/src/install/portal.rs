//! The portal on a broker's server, behind the broker's port.

use std::path::Path;

use anyhow::{Context as _, ensure};
use selvedge_link::state::identity_path;
use selvedge_proto::text_file;
use serde_json::{Value, json};

use super::service::{Service, has_systemd, run};
use crate::command::people::keys::Kind;

/// Installs the built-in portal, unless this machine has had a portal. The cluster works without it.
#[cfg(feature = "broker")]
pub(super) fn install() {
    let service = Service::of(Kind::Portal);
    if service.config().exists() || identity_path(&service.state()).exists() {
        return;
    }
    let start = || -> anyhow::Result<bool> {
        selvedge_link::state::prepare_dir(&service.state())?;
        super::files::write_public(&service.config(), &toml::to_string(&built_in(&service)?)?)?;
        service.start()
    };
    if let Err(error) = start() {
        // Lets the next run try again.
        if has_systemd() {
            let _ = service.disable().and_then(|()| run(&["systemctl", "stop", "selvedge-portal.service"]));
        }
        let _ = std::fs::remove_file(service.config());
        crate::command::warn(format_args!(
            "warning: the built-in portal is not running: {}",
            crate::output::chain(&error)
        ));
    }
}

/// Completes the settings of a portal that joins. It goes behind the port of a broker on this machine, unless it brings
/// certificates and can have port 443.
pub(super) fn adapt(given: &mut Value) -> anyhow::Result<()> {
    let service = Service::of(Kind::Portal);
    let path = service.config();
    let has_certificates = !given["certificates"].is_null() || !given["acme"].is_null();
    let broker = read(&Service::of(Kind::Broker).config())?;
    if let Some(existing) = read(&path)? {
        let is_unused =
            broker.is_some() && !identity_path(&service.state()).exists() && existing == built_in(&service)?;
        if !(is_unused && has_certificates) {
            return Ok(());
        }
        std::fs::remove_file(&path).with_context(|| format!("cannot replace `{}`", path.display()))?;
    }
    let is_shared = |broker: Value| {
        let has_443 = |listen: &str| listen.ends_with(":443") || !broker["listen_local"].is_null();
        broker["listen"].as_str().is_some_and(|listen| has_443(listen) || !has_certificates)
    };
    if broker.is_some_and(is_shared) {
        given["broker"] = built_in(&service)?["broker"].take();
    } else {
        ensure!(has_certificates, "a portal needs `--certificate` or `--acme`; see `selvedge join --help`");
    }
    Ok(())
}

fn built_in(portal: &Service) -> anyhow::Result<Value> {
    let mut broker = json!({});
    if has_systemd() {
        let user = Service::of(Kind::Broker).account()?;
        broker["uid"] = run(&["id", "-u", user.as_deref().unwrap_or("root")])?.parse::<u32>()?.into();
    }
    Ok(json!({ "state": portal.state(), "broker": broker }))
}

fn read(path: &Path) -> anyhow::Result<Option<Value>> {
    let parse = || -> anyhow::Result<Value> { Ok(toml::from_str(&text_file::read(path)?)?) };
    path.exists().then(parse).transpose().with_context(|| format!("cannot read `{}`", path.display()))
}
