//! Users, groups, devices and workloads.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::access::Role;
use selvedge_api::access::{LoginList, LoginsOf, MadeView};
use selvedge_api::machines::{DeviceList, DeviceView, WorkloadList, WorkloadView};
use selvedge_api::people::{self, GroupList, GroupView, UserList, UserView};
use selvedge_api::posture::PostureView;

use super::keys::Kind;
use super::machine;
use crate::api::Wait;
use crate::args::Global;
use crate::output;
use selvedge_client::command::Enrol;

#[derive(Debug, clap::Subcommand)]
pub enum Device {
    /// List all, or those of a user
    List {
        /// Show only devices of this user
        #[arg(long)]
        user: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show what is known about a device, and which posture profiles it satisfies
    Posture {
        /// Its name, or its ID
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Report what a device management system knows about devices, from its export as CSV or JSON
    Report(super::report::Report),
    /// Disable a device until it is enabled again; closes its sessions
    Disable(Which),
    /// Enable a device that was disabled
    Enable(Which),
}

#[derive(Debug, clap::Subcommand)]
pub enum User {
    /// List all, or filter by name or group
    List {
        #[command(flatten)]
        filter: Filter,
        /// Show only members of the group with this ID, from `selvedge group list`
        #[arg(long)]
        group: Option<String>,
    },
    /// Disable a user until it is enabled again, whatever the directory says; closes its sessions
    Disable(Which),
    /// Enable a user that was disabled with `user disable`
    Enable(Which),
    /// List where a user is signed in, with their portal tokens, codes and invitations
    Logins {
        /// Name or ID
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Sign a user out everywhere: ends everything that `user logins` lists, and closes their sessions
    SignOut(Which),
    #[command(flatten)]
    Local(super::account::Command),
}

#[derive(Debug, clap::Subcommand)]
pub enum Group {
    /// List all, or filter by name
    List(Filter),
    /// Give the members of a group an administrator's role
    Role {
        /// ID of the group, from `selvedge group list`
        group: String,
        /// `auditor` (reads everything except secrets), `helpdesk` (also disables and enables users and devices),
        /// `enroller` (creates codes and keys), `admin` (changes policies, identities and keys) or `none`
        #[arg(value_enum, hide_possible_values = true)]
        role: GroupRole,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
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

/// Which rows to list.
#[derive(Debug, clap::Args)]
pub struct Filter {
    /// Show only names that contain this text
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The user or device to change.
#[derive(Debug, clap::Args)]
pub struct Which {
    /// Name or ID
    pub(super) name: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 if that takes too
    /// long)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    pub(super) wait: Wait,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum Workload {
    /// Enrol this machine as an instance of a workload; then connect with `selvedge client`
    Enrol(Box<Enrol>),
    /// Delete a revoked workload, so that its name can be used again
    ///
    /// Policies that deny the workload also deny the next one of that name. Policies that allow it do not allow the
    /// next one until they are deleted and applied again.
    Delete(machine::Delete),
    /// List workloads
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// Disables or enables a user or a device.
async fn set(kind: &str, action: &str, which: Which, global: &Global) -> anyhow::Result<ExitCode> {
    let body = people::Which { subject: format!("{kind}/{}", which.name) };
    let path = format!("/api/v1/{action}");
    let answer = super::client(global)?.change(Method::POST, &path, &body, which.wait).await?;
    super::made::changed(answer, &format!("{action}d"), which.json)
}

pub async fn users(command: User, global: &Global) -> anyhow::Result<ExitCode> {
    let (Filter { name, json }, group) = match command {
        User::List { filter, group } => (filter, group),
        User::Local(command) => return super::account::run(command, global).await,
        User::Logins { name, json } => return logins(name, json, global).await,
        User::SignOut(Which { name, wait, json }) => {
            let body = LoginsOf { user: name };
            let answer = super::client(global)?.change(Method::POST, "/api/v1/users/sign-out", &body, wait).await?;
            return super::changed(&answer, "signed out", json);
        }
        User::Disable(which) => return set("user", "disable", which, global).await,
        User::Enable(which) => return set("user", "enable", which, global).await,
    };
    let query: Vec<_> = std::iter::once(("name", name)).chain(group.map(|group| ("group", group))).collect();
    let answer =
        super::pages(&super::client(global)?, "/api/v1/users", &query, |page: &UserList| page.next.clone()).await?;
    let headers =
        ["id", "user", "name", "directory", "active", "disabled", "held", "groups", "devices", "account", "owner"];
    let row = |it: &UserView| {
        output::cells![
            it.id,
            it.user_name,
            it.display_name,
            it.directory,
            it.active,
            it.disabled,
            it.held,
            it.groups,
            it.devices,
            it.account,
            it.owner
        ]
    };
    output::list(&answer, &headers, row, json)?;
    say_if_more(answer.more && !json)
}

async fn logins(name: String, as_json: bool, global: &Global) -> anyhow::Result<ExitCode> {
    let answer: Verbatim<LoginList> = super::client(global)?.read("/api/v1/users/logins", &[("user", name)]).await?;
    let row = |it: &MadeView| output::cells![it.id, it.kind, it.name, it.expires_ms.map(output::moment)];
    output::list(&answer, &["id", "kind", "name", "valid until"], row, as_json)?;
    Ok(ExitCode::SUCCESS)
}

pub async fn groups(command: Group, global: &Global) -> anyhow::Result<ExitCode> {
    let Filter { name, json } = match command {
        Group::List(filter) => filter,
        Group::Role { group, role, json } => {
            let role = match role {
                GroupRole::None => None,
                GroupRole::Auditor => Some(Role::Auditor),
                GroupRole::Helpdesk => Some(Role::Helpdesk),
                GroupRole::Enroller => Some(Role::Enroller),
                GroupRole::Admin => Some(Role::Admin),
            };
            let body = people::GroupRole { group, role };
            let client = super::client(global)?;
            let answer = client.change(Method::POST, "/api/v1/groups/role", &body, Wait::Committed).await?;
            return super::changed(&answer, "changed", json);
        }
    };
    let query = [("name", name)];
    let answer =
        super::pages(&super::client(global)?, "/api/v1/groups", &query, |page: &GroupList| page.next.clone()).await?;
    let row = |it: &GroupView| {
        // Earlier brokers send no unique name.
        let name = if it.unique_name.is_empty() { &it.display_name } else { &it.unique_name };
        let directory = if it.created_here && it.directory.is_empty() { "local" } else { &it.directory }.to_owned();
        output::cells![it.id, *name, directory, it.members, it.role]
    };
    output::list(&answer, &["id", "name", "directory", "members", "role"], row, json)?;
    say_if_more(answer.more && !json)
}

/// Ends a table that may be incomplete, because earlier brokers return only the first page.
fn say_if_more(has_more: bool) -> anyhow::Result<ExitCode> {
    if has_more {
        output::line("... and more; use `--name` to narrow the list")?;
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn devices(command: Device, global: &Global) -> anyhow::Result<ExitCode> {
    let (user, json) = match command {
        Device::List { user, json } => (user, json),
        Device::Report(report) => return super::report::run(report, global).await,
        Device::Posture { name, json } => return posture(&name, json, global).await,
        Device::Disable(which) => return set("device", "disable", which, global).await,
        Device::Enable(which) => return set("device", "enable", which, global).await,
    };
    let user: Vec<_> = user.map(|user| ("user", user)).into_iter().collect();
    let answer: Verbatim<DeviceList> = super::client(global)?.read("/api/v1/devices", &user).await?;
    let row = |it: &DeviceView| output::cells![it.id, it.name, it.user, it.login, it.revoked, it.disabled, it.held];
    output::list(&answer, &["id", "name", "user", "logged in", "revoked", "disabled", "held"], row, json)?;
    Ok(ExitCode::SUCCESS)
}

async fn posture(name: &str, as_json: bool, global: &Global) -> anyhow::Result<ExitCode> {
    let client = super::client(global)?;
    let devices: DeviceList = client.read("/api/v1/devices", &[]).await?;
    let devices = devices.devices.iter();
    let is_it = |device: &&DeviceView| device.id == name || (device.name == name && !device.revoked);
    let ids: Vec<_> = devices.filter(is_it).map(|device| device.id.as_str()).collect();
    let id = match ids[..] {
        [id] => id,
        [] => anyhow::bail!("no device is called `{name}`: see `selvedge device list`"),
        _ => anyhow::bail!("several devices are called `{name}`: use one of the IDs {}", ids.join(", ")),
    };
    let answer: Verbatim<PostureView> = client.read(&format!("/api/v1/devices/{id}/posture"), &[]).await?;
    if as_json {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut text = String::new();
    let mut put = |name: &str, value: String| text.push_str(&format!("{name:<12}{}\n", output::clean(&value)));
    put("device", format!("{} ({})", output::cell(&answer.name), output::cell(&answer.device)));
    for profile in &answer.satisfied {
        put("satisfied", profile.clone());
    }
    for profile in &answer.unsatisfied {
        put("unsatisfied", format!("{}: {}", profile.profile, profile.lacks.join("; ")));
    }
    for report in &answer.reports {
        let at = output::moment(report.at_ms);
        put("reported", format!("by {} at {at}", output::cell(&report.source)));
        for (name, value) in &report.facts {
            put("", format!("{name}: {}", output::cell(value)));
        }
    }
    if answer.reports.is_empty() {
        put("reported", "nothing yet".to_owned());
    }
    output::line(text.trim_end())?;
    Ok(ExitCode::SUCCESS)
}

pub async fn workload(command: Workload, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Workload::Enrol(args) => selvedge_client::command::enrol(*args, true).await,
        Workload::Delete(args) => machine::delete(Kind::Workload, args, global).await,
        Workload::List { json } => {
            let answer: Verbatim<WorkloadList> = super::client(global)?.read("/api/v1/workloads", &[]).await?;
            let headers = ["id", "name", "site", "addresses", "instances", "revoked", "held", "joined"];
            let row = |it: &WorkloadView| {
                output::cells![it.id, it.name, it.site, it.addresses, it.instances, it.revoked, it.held, it.joined]
            };
            output::list(&answer, &headers, row, json)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
