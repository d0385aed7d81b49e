//! How `selvedge setup` ends: the owner's invitation, the certificate, and the next steps.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use reqwest::Method;
use selvedge_acme::ORDER_TIMEOUT;
use selvedge_broker::config::Valid;
use selvedge_proto::identity::Pin;
use serde_json::{Value, json};

use super::service::has_systemd;
use super::setup::{ROOT_KEY, owner};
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
    let users = crate::command::pages(&client, "users", &[]).await?;
    let owners: Vec<&Value> =
        users["users"].as_array().into_iter().flatten().filter(|user| user["owner"] == true).collect();
    if owners.iter().any(|user| user["account"] != "invited" && user["account"] != "expired") {
        return Ok(None);
    }
    let is_named = |user: &Value| user["user_name"].as_str().is_some_and(|own| own.eq_ignore_ascii_case(name));
    for other in owners.iter().filter(|user| !is_named(user) && user["account"] == "invited") {
        let other = output::cell(other.get("user_name"));
        warn(format_args!(
            "warning: the link for the owner `{other}` still works; `selvedge user delete {other}` voids it"
        ));
    }
    let (path, body) = match owners.iter().find(|user| is_named(user)) {
        Some(user) => ("/api/v1/users/reset", json!({ "user": user["id"] })),
        None => ("/api/v1/users/add", json!({ "user_name": name, "owner": true })),
    };
    let answer = client.change(Method::POST, path, &body, Wait::Committed).await.context("cannot invite the owner")?;
    Ok(Some(output::cell(answer.get("invitation"))))
}

/// Waits for the running broker's order, and says what browsers will make of the certificate.
pub(super) async fn say_about_certificate(config: &Valid, pin: Pin) -> anyhow::Result<()> {
    let acme = match &config.acme {
        _ if config.web_files().is_some() => return Ok(()),
        Some(acme) => acme,
        None => return output::line(UNTRUSTED),
    };
    output::line(format_args!(
        "the broker orders its certificate from {}, under that authority's terms",
        acme.directory
    ))?;
    if !has_systemd() {
        return Ok(());
    }
    let client = owner(pin)?;
    let ordered = async {
        loop {
            let view: Value = client.read("/api/v1/certificate", &[]).await?;
            if view["source"] == "acme" || view["error"].is_string() {
                return anyhow::Ok(view["error"].as_str().map(output::clean));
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
        output::line(format_args!("root key {ROOT_KEY}: move it off this machine; only new issuers need it"))?;
    }
    output::line("next     sudo selvedge app add wiki.internal:443 --allow GROUP")?;
    output::line("         sudo selvedge user add NAME@example.com --group GROUP")
}
