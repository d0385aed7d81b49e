//! `selvedge user`

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::access::{LoginList, LoginsOf, MadeView};
use selvedge_api::people::{UserList, UserView};
use selvedge_api::user_export::{UserExport, UserFilter, UserStatus};

use super::identity::{Filter, Several, Which, set};
use crate::args::Global;
use crate::lookup::{self, Show};
use crate::{NO, output};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List users
    List(Selection),
    /// Print users as CSV, with their last activity; exits with 1 if a broker's records are missing
    Export(Selection),
    /// Show a user's state and groups
    Show(Show),
    #[command(flatten)]
    Local(super::account::Command),
    #[command(flatten)]
    Invitations(super::invitations::Command),
    #[command(flatten)]
    EndDates(super::end_date::Command),
    /// Disable a user and close their sessions, even if their directory lists them as active
    Disable(Several),
    /// Enable a user who was disabled with `user disable`
    Enable(Several),
    /// List where a user is signed in, with their portal tokens, codes and invitations
    Logins(Show),
    /// Sign a user out everywhere: ends everything that `user logins` lists, and closes their sessions
    SignOut(Several),
}

#[derive(Debug, clap::Args)]
pub struct Selection {
    #[command(flatten)]
    filter: Filter,
    /// Only members of this group
    #[arg(long)]
    group: Option<String>,
    /// Only users who have not accepted their invitation
    #[arg(long)]
    pending: bool,
    /// Only users who are `active`, `pending`, or `blocked` (disabled, expired or quarantined)
    #[arg(long, value_parser = ["active", "pending", "blocked"], hide_possible_values = true)]
    status: Option<String>,
    /// Only administrators with this role, or with `any`
    #[arg(long)]
    role: Option<String>,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(selection) => list(selection, global).await,
        Command::Export(selection) => export(selection, global).await,
        Command::Invitations(command) => super::invitations::run(command, global).await,
        Command::Show(Show { name }) => {
            let user = lookup::user(&crate::command::client(global)?, &name).await?;
            if output::is_json() || user.membership_ends.is_empty() {
                output::details(&user)?;
            } else {
                let ends = user.membership_ends.iter().map(|(group, ms)| format!("{group} at {}", output::moment(*ms)));
                output::details(&user.with("membership_ends", Vec::from_iter(ends)))?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::EndDates(command) => super::end_date::run(command, global).await,
        Command::Local(command) => super::account::run(command, global).await,
        Command::Disable(users) => users.each(async |which| set("user", "disable", which, global).await).await,
        Command::Enable(users) => users.each(async |which| set("user", "enable", which, global).await).await,
        Command::Logins(Show { name }) => logins(name, global).await,
        Command::SignOut(users) => users.each(async |which| sign_out(which, global).await).await,
    }
}

async fn sign_out(Which { name, wait }: Which, global: &Global) -> anyhow::Result<ExitCode> {
    let body = LoginsOf { user: name };
    let answer = crate::command::client(global)?.change(Method::POST, "/api/v1/users/sign-out", &body, wait).await?;
    crate::command::changed(&answer, "signed out")
}

async fn list(selection: Selection, global: &Global) -> anyhow::Result<ExitCode> {
    let Selection { filter: Filter { name }, group, pending, status, role } = selection;
    let client = crate::command::client(global)?;
    let mut query = vec![("name", name)];
    query.extend(pending.then(|| ("pending", "true".to_owned())));
    query.extend(status.map(|status| ("status", status)));
    query.extend(role.map(|role| ("role", role)));
    if let Some(group) = group {
        query.push(("group", lookup::group(&client, &group).await?.id.clone()));
    }
    let answer = crate::command::pages(&client, "/api/v1/users", &query, |page: &UserList| page.next.clone()).await?;
    let headers = [
        "id",
        "user",
        "name",
        "directory",
        "active",
        "disabled",
        "quarantined",
        "groups",
        "devices",
        "account",
        "owner",
        "expires",
    ];
    let row = |it: &UserView| {
        output::cells![
            it.id,
            it.user_name,
            it.display_name,
            it.directory,
            if it.suspended { "suspended".into() } else { serde_json::Value::from(it.active && !it.expired) },
            it.disabled,
            it.held,
            it.groups,
            it.devices,
            it.account.as_ref().map(|state| state.replace("expired", "invitation expired")),
            it.owner,
            it.expires_ms.map(output::moment)
        ]
    };
    output::list(&answer, &headers, row)?;
    Ok(ExitCode::SUCCESS)
}

async fn export(selection: Selection, global: &Global) -> anyhow::Result<ExitCode> {
    let Selection { filter, group, pending, status, role } = selection;
    let status = status.map(|it| serde_json::from_value::<UserStatus>(it.into())).transpose()?;
    let client = crate::command::client(global)?;
    let mut body = UserFilter { find: filter.name, group: None, pending, status, role };
    if let Some(group) = group {
        body.group = Some(lookup::group(&client, &group).await?.id.clone());
    }
    let answer: Verbatim<UserExport> = client.ask("/api/v1/users/export", &body).await?;
    if output::is_json() {
        output::json(&answer)?;
    } else {
        output::print(&answer.csv())?;
    }
    let Some(warning) = answer.warning() else { return Ok(ExitCode::SUCCESS) };
    crate::command::warn(output::clean(&warning));
    Ok(ExitCode::from(NO))
}

async fn logins(name: String, global: &Global) -> anyhow::Result<ExitCode> {
    let answer: Verbatim<LoginList> =
        crate::command::client(global)?.read("/api/v1/users/logins", &[("user", name)]).await?;
    let row = |it: &MadeView| output::cells![it.id, it.kind, it.name, it.expires_ms.map(output::moment)];
    output::list(&answer, &["id", "kind", "name", "valid until"], row)?;
    Ok(ExitCode::SUCCESS)
}
