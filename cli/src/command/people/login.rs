//! `selvedge login` and `logout`: administrators who sign in with their own account.

use std::process::ExitCode;

use anyhow::{Context as _, bail};
use selvedge_client::terminal::prompt;
use selvedge_link::login::{self, Options, Purpose, Server, Way};
use selvedge_proto::identity::Pin;
use serde_json::json;

use crate::args::Global;
use crate::context::{Context, Contexts, Token};
use crate::output;

const EXAMPLE: &str = "\
Example:
  selvedge login https://login.example.com";

/// Log in as an administrator.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLE)]
#[command(arg = output::json_flag())]
pub struct Login {
    /// URL of the cluster or of a broker (default: the cluster of the current context)
    #[arg(value_name = "URL")]
    server: Option<String>,
    /// Cluster fingerprint, if its certificate is not from a public CA
    #[arg(long, value_name = "FINGERPRINT", requires = "server")]
    pin: Option<Pin>,
}

pub(crate) async fn login(args: Login, global: &Global) -> anyhow::Result<ExitCode> {
    let mut stored = Contexts::load()?;
    let server = match args.server {
        Some(text) => Server::parse(&text, args.pin)?,
        None => stored
            .server(global.context.as_deref())?
            .context("no cluster selected: to reach applications from this machine, run `selvedge client login`; to administer a \
             cluster, run `selvedge login https://HOST`")?,
    };
    let machine = selvedge_client::command::host_name()?;
    let options = Options {
        server,
        purpose: Purpose::Admin,
        way: Way::Browser,
        machine,
        anew: false,
        is_new: false,
        step_up: Default::default(),
    };
    let finished = login::sign_in(options, prompt::sign_in).await?.finish(json!({})).await?;
    let admin = finished.admin.context("the cluster sent no credential")?;
    let endpoints = admin.webs.iter().map(|web| format!("https://{web}")).collect();
    let context = Context { endpoints, pin: admin.anchors.pin(), token: Token::new(admin.token) };
    let name = name_for(&stored, &admin.trust_domain);
    stored.contexts.insert(name.clone(), context);
    stored.current = Some(name.clone());
    stored.store()?;
    if output::is_json() {
        output::json(&json!({
            "user": finished.user_name, "directory": finished.directory, "expires_ms": finished.expires_ms,
            "roles": admin.roles, "context": name,
        }))?;
    } else {
        output::line(format_args!(
            "signed in as {} ({}) until {}\ncontext  {name}",
            output::clean(&finished.user_name),
            admin.roles.join(", "),
            output::moment(finished.expires_ms)
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The context to store a login in. One with a token is never replaced: the token could be the last owner's.
fn name_for(stored: &Contexts, cluster: &str) -> String {
    let is_free = |name: &String| stored.contexts.get(name).is_none_or(|context| context.token.is_login());
    let names = std::iter::once(cluster.to_owned()).chain((1..).map(|number| match number {
        1 => format!("{cluster}-login"),
        number => format!("{cluster}-login-{number}"),
    }));
    names.into_iter().find(is_free).unwrap_or_default()
}

/// Log out.
#[derive(Debug, clap::Args)]
pub struct Logout {}

pub(crate) async fn logout(_: Logout, global: &Global) -> anyhow::Result<ExitCode> {
    let mut stored = Contexts::load()?;
    let name = global.context.clone().or(stored.current.clone()).context("no cluster selected")?;
    let context = stored.contexts.get(&name).with_context(|| format!("context `{name}` not found"))?.clone();
    if !context.token.is_login() {
        bail!("context `{name}` uses an API token, not a sign-in: see `selvedge token revoke` and `context delete`");
    }
    let mut outcome = Ok(());
    for endpoint in &context.endpoints {
        let server = Server::parse(endpoint, Some(context.pin))?;
        outcome = login::log_out(&server, context.token.reveal()).await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome.context("cannot sign out")?;
    stored.contexts.remove(&name);
    stored.current = stored.current.filter(|current| *current != name);
    stored.store()?;
    output::line(format_args!("signed out; removed context {name}"))?;
    Ok(ExitCode::SUCCESS)
}
