//! How `selvedge setup` ends: the owner's invitation, the certificate, and the next steps.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use selvedge_acme::ORDER_TIMEOUT;
use selvedge_api::cluster::CertificateView;
use selvedge_api::people::{Invited, NewUser, UserList, UserReset, UserView};
use selvedge_broker::config::Valid;
use selvedge_proto::identity::Pin;

use super::service::has_systemd;
use super::setup::{RECOVERY_KEY, ROOT_KEY, owner};
use crate::api::Wait;
use crate::command::warn;
use crate::output;

const POLL: Duration = Duration::from_millis(300);
const UNTRUSTED: &str = "Browsers will warn that the connection is not private and offer no passkeys, and cloud directories will \
    refuse\nto connect, until the broker has a certificate from `acme` or `web.certificate` in /etc/selvedge/broker.toml.\n\
    Passwords, clients and connectors work without one.";

/// Returns a new link for the owner, unless an owner has an account already. It replaces that user's earlier link.
pub(super) async fn invite_owner(pin: Pin, name: &str) -> anyhow::Result<Option<String>> {
    let client = owner(pin)?;
    let users = crate::command::pages(&client, "/api/v1/users", &[], |page: &UserList| page.next.clone()).await?;
    let owners: Vec<&UserView> = users.users.iter().filter(|user| user.owner).collect();
    if owners.iter().any(|user| !matches!(user.account.as_deref(), Some("invited" | "expired"))) {
        return Ok(None);
    }
    let is_named = |user: &UserView| user.user_name.eq_ignore_ascii_case(name);
    for other in owners.iter().filter(|user| !is_named(user) && user.account.as_deref() == Some("invited")) {
        let other = output::cell(&other.user_name);
        warn(format_args!(
            "warning: the link for the owner `{other}` still works; `selvedge user delete {other}` revokes it"
        ));
    }
    // A restore takes the role from every owner, but keeps their users.
    let is_local = |user: &UserView| user.account.is_some() || user.directory == "local";
    let may_reset = |user: &UserView| user.owner || (owners.is_empty() && is_local(user));
    let answer = match users.users.iter().find(|user| is_named(user) && may_reset(user)) {
        Some(user) => {
            anyhow::ensure!(
                user.active && !user.disabled,
                "the user `{name}` is disabled: invite another owner with `selvedge user create NAME --owner`"
            );
            if !user.owner {
                warn(format_args!("note: resetting the account of `{name}`, and making it an owner"));
            }
            let body = UserReset { user: user.id.clone(), owner: Some(true), life_s: None, no_mail: false };
            client.change(Method::POST, "/api/v1/users/reset", &body, Wait::Committed).await
        }
        None => {
            let body = NewUser { user_name: name.to_owned(), owner: true, ..NewUser::default() };
            client.change(Method::POST, "/api/v1/users/add", &body, Wait::Committed).await
        }
    };
    let answer: Invited = answer.context("cannot invite the owner")?;
    Ok(Some(output::cell(&answer.invitation)))
}

/// Waits for the running broker's order, and says what browsers will make of the certificate.
pub(super) async fn say_about_certificate(config: &Valid, pin: Pin) -> anyhow::Result<()> {
    let acme = match &config.acme {
        _ if config.web_files().is_some() => return Ok(()),
        Some(acme) => acme,
        None => return output::line(UNTRUSTED),
    };
    output::line(format_args!("the broker orders its certificate from {}, under that CA's terms", acme.directory))?;
    if !has_systemd() {
        return Ok(());
    }
    let client = owner(pin)?;
    let ordered = async {
        loop {
            let view: CertificateView = client.read("/api/v1/certificate", &[]).await?;
            if view.source == "acme" || view.error.is_some() {
                return anyhow::Ok(view.error.as_deref().map(output::clean));
            }
            tokio::time::sleep(POLL).await;
        }
    };
    match tokio::time::timeout(ORDER_TIMEOUT + 10 * POLL, ordered)
        .await
        .unwrap_or_else(|_| Ok(Some("timed out".to_owned())))?
    {
        None => output::line("got the certificate; the broker renews it"),
        Some(why) => output::line(format_args!(
            "warning: no certificate yet: {why}\nThe broker keeps trying; `systemctl restart selvedge-broker` tries at once.\n{UNTRUSTED}"
        )),
    }
}

pub(super) fn say_what_is_next(config: &Valid, invitation: Option<String>) -> anyhow::Result<()> {
    match invitation {
        Some(link) => {
            output::line(format_args!("\nCreate the owner's account at this link, which works once:\n{link}\n"))?
        }
        None => output::line("")?,
    }
    output::line(format_args!("console  {}/console", config.login_url()))?;
    if Path::new(ROOT_KEY).exists() {
        output::line(format_args!("root key {ROOT_KEY}: move it off this machine; renewing the CA needs it"))?;
    }
    if Path::new(RECOVERY_KEY).exists() {
        output::line(format_args!("backups  daily; move {RECOVERY_KEY} off this machine, because a restore needs it"))?;
    }
    output::line("next     sudo selvedge app create wiki.internal:443 --allow GROUP")?;
    output::line("         sudo selvedge user create NAME@example.com --group GROUP")
}
