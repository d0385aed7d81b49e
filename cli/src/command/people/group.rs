//! `selvedge group`

use std::process::ExitCode;

use anyhow::ensure;
use reqwest::Method;
use selvedge_api::access::Role;
use selvedge_api::people::{self, GroupList, GroupView, UserList};
use selvedge_domain::name::is_invisible;
use selvedge_domain::spec::{Group, Kind, Object};

use super::account;
use super::identity::{Filter, Several};
use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::policy::{lifecycle, object};
use crate::lookup::{self, Show};
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List groups
    List(Filter),
    /// Show a group and its members
    Show(Show),
    /// Create a local group
    Create {
        /// Name of the group
        name: String,
        /// A member; may be repeated
        #[arg(long, value_delimiter = ',')]
        user: Vec<String>,
        #[command(flatten)]
        change: object::Change,
    },
    /// Rename a local group; policies follow, and sessions stay open
    Rename(lifecycle::Rename),
    /// Stop a local group from granting access; deny rules still apply
    Disable(lifecycle::Disable),
    /// Enable a disabled group
    Enable(lifecycle::Disable),
    /// Delete a local group
    Delete(lifecycle::Delete),
    /// Add a user to a local group
    AddMember(Member),
    /// Remove a user from a local group
    RemoveMember(Member),
    /// Give the members of a group an administrator role
    #[command(arg = output::json_flag())]
    Role {
        /// Name or ID of the group
        group: String,
        /// `auditor` (reads everything except secrets), `helpdesk` (also disables and enables users and devices),
        /// `enroller` (creates codes and join tokens), `admin` (changes policies, identities and join tokens) or `none`
        #[arg(value_enum, hide_possible_values = true)]
        role: GroupRole,
    },
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("names", |arg| arg.value_name("USER")))]
pub struct Member {
    /// Name or ID of the group
    group: String,
    #[command(flatten)]
    user: Several,
}

/// Roles that a group can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum GroupRole {
    None,
    Auditor,
    Helpdesk,
    Enroller,
    Admin,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::List(filter) => list(&client, filter).await,
        Command::Show(Show { name }) => {
            let group = lookup::group(&client, &name).await?;
            let query = [("group", group.id.clone())];
            let members =
                crate::command::pages(&client, "/api/v1/users", &query, |page: &UserList| page.next.clone()).await?;
            let names = members.users.iter().map(|it| match it.membership_ends.get(&group.unique_name) {
                Some(at_ms) if !output::is_json() => format!("{} (until {})", it.user_name, output::moment(*at_ms)),
                _ => it.user_name.clone(),
            });
            output::details(&group.with("users", Vec::from_iter(names)))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Create { name, user, change } => {
            ensure!(!name.contains([',', ';']), "`{name}` looks like several groups: create one at a time");
            ensure!(!name.contains(is_invisible), "the name has an invisible character: type it instead of pasting it");
            ensure!(lookup::groups(&client, &name).await?.is_empty(), "group `{name}` already exists");
            object::create(&client, Object::Group(Group { name, users: user, ..Default::default() }), change).await
        }
        Command::Rename(args) => args.run(Kind::Group, global).await,
        Command::Disable(args) => args.run(Kind::Group, true, global).await,
        Command::Enable(args) => args.run(Kind::Group, false, global).await,
        Command::Delete(mut args) => {
            args.object.name = local_name(&client, &args.object.name).await?;
            args.run(Kind::Group, global).await
        }
        Command::AddMember(Member { group, user }) => {
            let add = vec![local_name(&client, &group).await?];
            let command = |which| account::Command::Groups { add: add.clone(), like: None, remove: Vec::new(), which };
            user.each(async |which| account::run(command(which), global).await).await
        }
        Command::RemoveMember(Member { group, user }) => {
            let remove = vec![local_name(&client, &group).await?];
            let command =
                |which| account::Command::Groups { add: Vec::new(), like: None, remove: remove.clone(), which };
            user.each(async |which| account::run(command(which), global).await).await
        }
        Command::Role { group, role } => {
            let role = match role {
                GroupRole::None => None,
                GroupRole::Auditor => Some(Role::Auditor),
                GroupRole::Helpdesk => Some(Role::Helpdesk),
                GroupRole::Enroller => Some(Role::Enroller),
                GroupRole::Admin => Some(Role::Admin),
            };
            let body = people::GroupRole { group: lookup::group(&client, &group).await?.id.clone(), role };
            let answer = client.change(Method::POST, "/api/v1/groups/role", &body, Wait::Committed).await?;
            crate::command::changed(&answer, "role changed")
        }
    }
}

async fn list(client: &Client, Filter { name }: Filter) -> anyhow::Result<ExitCode> {
    let answer =
        crate::command::pages(client, "/api/v1/groups", &[("name", name)], |page: &GroupList| page.next.clone())
            .await?;
    let row = |it: &GroupView| {
        let directory = if it.created_here && it.directory.is_empty() { "local" } else { &it.directory }.to_owned();
        let status = if it.disabled { "disabled" } else { "enabled" }.to_owned();
        output::cells![it.id, it.unique_name, directory, it.members, it.role, status]
    };
    output::list(&answer, &["id", "name", "directory", "members", "role", "status"], row)?;
    Ok(ExitCode::SUCCESS)
}

/// The name under which a group can be changed here.
async fn local_name(client: &Client, name: &str) -> anyhow::Result<String> {
    let group = lookup::group(client, name).await?;
    ensure!(group.created_here, "group `{name}` is managed by directory `{}`: change it there", group.directory);
    Ok(group.unique_name.clone())
}
