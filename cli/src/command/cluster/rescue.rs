//! `selvedge cluster recover-owner`, `rewind-time` and `--read stale`, which use the broker's local socket.

use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use reqwest::Method;
use selvedge_api::people::{Invited, NewUser, UserReset};
use selvedge_broker::node::{self, local};
use selvedge_types::span;
use serde_json::json;

use super::config::{Flags, OfBroker};
use crate::api::{self, Client, Wait};
use crate::args::Global;
use crate::context::{Context, Contexts, Token};
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct RecoverOwner {
    /// Local user to invite as an owner; an existing user's passkey or password is reset
    #[arg(long, value_name = "USER", default_value = "recovery-owner")]
    owner: String,
    #[command(flatten)]
    of: OfBroker,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct RewindTime {
    #[command(flatten)]
    of: OfBroker,
}

/// A client for the broker on this machine.
pub(crate) fn stale_client(global: &Global) -> anyhow::Result<Client> {
    let file =
        std::env::var_os("SELVEDGE_BROKER_CONFIG").map_or_else(|| crate::install::BROKER_CONFIG.into(), Into::into);
    let loaded = OfBroker { config: file, flags: Flags { set: Vec::new() } }.load(global);
    let config =
        loaded.context("`--read stale` works only on a broker, whose file `SELVEDGE_BROKER_CONFIG` can name")?.config;
    Ok(Client::stale(local::stale_reads_socket(&config.data_dir)?)?)
}

pub(crate) async fn recover_owner(args: RecoverOwner, global: &Global) -> anyhow::Result<ExitCode> {
    let owner = args.owner.as_str();
    ensure!(
        !owner.is_empty() && owner.trim() == owner && !owner.contains('/'),
        "`--owner` must be a user name, without `/`"
    );
    let config = args.of.load(global)?.config;
    let pin = node::pin(&config)?.context("this machine has no broker: run the command on a voter")?;
    let stored = Contexts::load()?;
    let recovered = local::recover_owner(&config.data_dir, owner).await?;
    let endpoints: Result<Vec<_>, _> = recovered.endpoints.iter().map(|url| api::endpoint(url)).collect();
    let context =
        Context { endpoints: endpoints.map_err(anyhow::Error::msg)?, pin, token: Token::new(&recovered.token) };
    let client = Client::new(&context, None)?;
    let name = save_context(stored, &config.host, context)?;

    let saved = format!("saved a new owner's token in the context `{name}`");
    let invited = match recovered.user {
        Some(user) => {
            let body = UserReset { user, owner: Some(true), life_s: None, no_mail: false };
            client.change(Method::POST, "/api/v1/users/reset", &body, Wait::Committed).await
        }
        None => {
            let body = NewUser { user_name: owner.to_owned(), owner: true, ..NewUser::default() };
            client.change(Method::POST, "/api/v1/users/add", &body, Wait::Committed).await
        }
    };
    let invited: Invited = invited.with_context(|| format!("{saved}, but cannot invite `{owner}`"))?;
    if output::is_json() {
        output::json(&json!({ "context": name, "user": owner, "invitation": invited.invitation }))?;
    } else {
        output::line(format_args!(
            "{saved}\n\nCreate the account of the owner `{owner}` at this link, which works once:\n{}\n\n\
             Then revoke any token that was lost: see `selvedge token list`.",
            output::cell(&invited.invitation)
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Saves and selects the context of a broker's host, and returns its name.
pub(crate) fn save_context(mut stored: Contexts, host: &str, context: Context) -> anyhow::Result<String> {
    // The context of an earlier cluster may hold the only copy of its token.
    let is_taken = stored.contexts.get(host).is_some_and(|other| other.pin != context.pin);
    let name = if is_taken { format!("{host}-{:.8}", context.pin.to_string()) } else { host.to_owned() };
    stored.contexts.insert(name.clone(), context);
    stored.current = Some(name.clone());
    stored.store()?;
    Ok(name)
}

pub(crate) async fn rewind_time(args: RewindTime, global: &Global) -> anyhow::Result<ExitCode> {
    let config = args.of.load(global)?.config;
    let by_ms = local::rewind_time(&config.data_dir).await?;
    if output::is_json() {
        output::json(&json!({ "rewound_ms": by_ms }))?;
    } else if by_ms == 0 {
        output::line("nothing changed: cluster time is not ahead of this machine's clock")?;
    } else {
        output::line(format_args!(
            "took cluster time back by {}\nBrokers replace their certificates within a minute, and machines reconnect by \
             themselves.\nSign-ins and tokens that expired meanwhile stay expired; `sudo selvedge cluster recover-owner` \
             replaces yours.",
            span(by_ms)
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}
