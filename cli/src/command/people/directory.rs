//! `selvedge directory`

use std::collections::BTreeSet;
use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::access::{DirectoryList, DirectoryMade, DirectoryView, NewDirectory, TestDirectory, TestedDirectory};
use selvedge_domain::spec::Kind;
use serde_json::json;

use super::keys::secret;
use super::{directory_provisioning, directory_sync};
use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::policy::object;
use crate::lookup::{self, Show};
use crate::{NO, output};

#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "To set up SSO (OpenID Connect, SAML or GitHub), use the console or apply a `kind: Directory` file."
)]
pub enum Command {
    /// Create a directory, or replace the token of an existing one; its SCIM token is shown only once
    #[command(arg = output::json_flag())]
    Create {
        /// Unique name for the directory
        name: String,
    },
    /// List directories
    #[command(arg = output::json_flag())]
    List,
    /// Show a directory, with its failed SCIM requests and the last run of its sync
    Show(Show),
    /// Copy users and groups from Active Directory, LDAP or Google Workspace
    ///
    /// Runs until it is stopped. It needs no context, only the directory's token from `selvedge directory create`.
    /// The console writes the configuration for you, under Directories; see also docs/how-to/sync-a-directory.md.
    Sync(directory_sync::Run),
    /// Let the next run of a sync apply its held changes; review them first with `show`
    Confirm(directory_sync::Confirm),
    /// Stop reporting that a retired sync is late; the directory's users, groups and token remain
    ForgetSync(Show),
    /// Dismiss a directory's failed SCIM requests without repeating them; review them first with `show`
    Dismiss(Show),
    /// Report a directory that sends no successful SCIM request for longer than a limit
    SilenceLimit(directory_provisioning::SetSilenceLimit),
    /// Revoke a directory's SCIM token; its users and groups remain, and keep their access
    Disconnect(Show),
    /// Remove a directory's SSO settings, which signs its users out; its users, groups and SCIM token remain
    Delete(object::Delete),
    /// Test a directory's SSO settings against its identity provider; exits with 1 if they fail
    #[command(arg = output::json_flag())]
    Test {
        /// Name of the directory
        name: String,
    },
}

/// Asks every broker to try out a directory's identity provider.
async fn test(client: &Client, name: &str) -> anyhow::Result<ExitCode> {
    let body = TestDirectory { name: name.to_owned() };
    let mut results: Vec<Verbatim<TestedDirectory>> = Vec::new();
    for one in client.brokers().await? {
        results.push(one.change(Method::POST, "/api/v1/directories/test", &body, Wait::Committed).await?);
    }
    if output::is_json() {
        output::json(&json!({ "results": results }))?;
    } else {
        for result in &results {
            let said = result.error.as_deref().unwrap_or("the identity provider accepts the client ID and secret");
            output::line(output::clean(&format!("{}: {said}", output::cell(&result.broker))))?;
        }
        let uris: BTreeSet<_> = results.iter().map(|result| &result.redirect_uri).collect();
        for uri in uris {
            output::line(output::clean(&format!("redirect URI to enter at the provider: {uri}")))?;
        }
        if let Some(uri) = results.iter().find_map(|result| result.logout_uri.as_ref()) {
            output::line(output::clean(&format!("back-channel logout URI (optional): {uri}")))?;
            output::line("  Keycloak also needs `scopes` without `offline_access`, such as `[email, profile]`")?;
        }
    }
    let is_ok = results.iter().all(|result| result.ok);
    Ok(if is_ok { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

async fn show(client: &Client, args: Show) -> anyhow::Result<ExitCode> {
    let directory = lookup::find::<DirectoryView>(client, &args.name).await?;
    if output::is_json() {
        output::details(&directory)?;
    } else {
        output::details(&DirectoryView { sync: None, provisioning: None, ..DirectoryView::clone(&directory) })?;
        directory.provisioning.iter().try_for_each(directory_provisioning::print_status)?;
        directory.sync.iter().try_for_each(|status| directory_sync::print_status(&directory.id, status))?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = || crate::command::client(global);
    match command {
        Command::Sync(args) => Box::pin(args.run()).await,
        Command::Confirm(args) => args.run(&client()?).await,
        Command::ForgetSync(args) => directory_sync::forget(&client()?, args).await,
        Command::Dismiss(args) => directory_provisioning::dismiss(&client()?, args).await,
        Command::SilenceLimit(args) => args.run(&client()?).await,
        Command::Disconnect(args) => directory_provisioning::disconnect(&client()?, args).await,
        Command::Show(args) => show(&client()?, args).await,
        Command::Delete(mut args) => {
            let directory = lookup::find::<DirectoryView>(&client()?, &args.name).await?;
            args.name.clone_from(&directory.name);
            anyhow::ensure!(
                directory.issuer.is_some(),
                "directory `{}` has no SSO settings to remove; to revoke its SCIM token, run `selvedge directory disconnect`",
                args.name
            );
            args.run(Kind::Directory, global).await
        }
        Command::Test { name } => test(&client()?, &name).await,
        Command::Create { name } => {
            let client = client()?;
            let body = NewDirectory { name };
            let answer: Verbatim<DirectoryMade> =
                client.change(Method::POST, "/api/v1/directories", &body, Wait::Committed).await?;
            if !output::is_json() {
                output::line(format_args!("SCIM endpoint: {}{}", client.name(), output::cell(&answer.scim_path)))?;
            }
            if answer.generation > 1 && !output::is_json() {
                crate::command::warn(
                    "note: its previous SCIM token no longer works: enter this one in your identity provider now",
                );
            }
            secret(&answer, &answer.id, "token", &answer.token)
        }
        Command::List => {
            let answer: Verbatim<DirectoryList> = client()?.read("/api/v1/directories", &[]).await?;
            let row = |it: &DirectoryView| {
                let sync = it.sync.as_ref().map(directory_sync::summary);
                output::cells![
                    it.id,
                    it.name,
                    it.users,
                    it.groups,
                    it.generation,
                    it.issuer,
                    sync,
                    directory_provisioning::summary(it)
                ]
            };
            let headers = ["id", "name", "users", "groups", "generation", "identity provider", "sync", "scim"];
            output::list(&answer, &headers, row)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
