//! `selvedge phone`

mod export;

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::phones::{DisablePhones, EnablePhones, PhoneAccessList, PhoneAccessView, PhonesEnabled};

use crate::api::{Client, Wait};
use crate::args::Global;
use crate::output;

const PATH: &str = "/api/v1/phones";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Let groups reach applications from phones, where policies also allow it
    ///
    /// The groups and applications replace the previous ones. Omit both to keep them.
    Enable(Enable),
    /// Turn phone access off and close its sessions; configurations work again after `enable`
    #[command(arg = output::json_flag())]
    Disable {
        /// Also discard the portals' key, if it may have leaked; every phone then needs a new configuration
        #[arg(long)]
        replace_key: bool,
        /// Portal group (default: the only one with phone access)
        #[arg(long, value_name = "NAME")]
        portal_group: Option<String>,
    },
    /// Show the settings and count the phones; `selvedge device` lists and revokes them
    #[command(arg = output::json_flag())]
    Status,
    /// Add a phone for a user, and write its profile for an MDM system
    Export(export::Export),
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("coverage").multiple(true).requires("groups"))]
#[command(arg = output::json_flag())]
pub struct Enable {
    /// Group whose members may use phones; can be repeated
    #[arg(long = "group", value_name = "NAME", num_args = 1.., requires = "coverage")]
    groups: Vec<String>,
    /// Application that phones may reach; can be repeated
    #[arg(long = "application", value_name = "NAME", num_args = 1.., group = "coverage")]
    applications: Vec<String>,
    /// Application group that phones may reach; can be repeated
    #[arg(long = "application-group", value_name = "NAME", num_args = 1.., group = "coverage")]
    application_groups: Vec<String>,
    /// Cover all applications, including future ones
    #[arg(long, group = "coverage", conflicts_with_all = ["applications", "application_groups"])]
    all_applications: bool,
    /// Portal group that phones connect to (default: the only one, or else the built-in portal)
    #[arg(long, value_name = "NAME")]
    portal_group: Option<String>,
    /// Public UDP address of the portals (default: the previous one, or else their host name with port 51820)
    #[arg(long, value_name = "HOST:PORT")]
    endpoint: Option<String>,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::Enable(args) => enable(args, &client).await,
        Command::Disable { replace_key, portal_group } => {
            let body = DisablePhones { replace_key, portal_group };
            let answer = client.change(Method::POST, &format!("{PATH}/disable"), &body, Wait::Enforced).await?;
            crate::command::changed(&answer, "phone access turned off")
        }
        Command::Status => status(&client).await,
        Command::Export(args) => export::run(args, &client).await,
    }
}

/// After a portal was revoked: says that its group's phones have stopped working.
pub(crate) async fn warn_about_new_key(client: &Client) {
    match client.read::<PhoneAccessList>(PATH, &[]).await {
        Ok(list) => {
            for access in list.portal_groups.iter().filter(|access| access.outdated > 0) {
                crate::command::warn(format_args!(
                    "warning: revoking a portal replaces its group's WireGuard key. Phones of `{}` need a new \
                     configuration from {} ({} of {})",
                    access.portal_group, list.url, access.outdated, access.phones
                ));
            }
        }
        Err(error) => crate::command::warn(format_args!("warning: cannot check whether phones are affected: {error}")),
    }
}

async fn enable(args: Enable, client: &Client) -> anyhow::Result<ExitCode> {
    let Enable { groups, applications, application_groups, all_applications, portal_group, endpoint } = args;
    let body = EnablePhones { portal_group, endpoint, groups, all_applications, applications, application_groups };
    // The new settings may take access away.
    let answer: Verbatim<PhonesEnabled> =
        client.change(Method::POST, &format!("{PATH}/enable"), &body, Wait::Enforced).await?;
    let code = crate::command::changed(&answer.clone().map(|it| it.changed), "phone access turned on")?;
    if output::is_json() {
        return Ok(code);
    }
    output::line(output::clean(&format!(
        "Members of {} can add a phone at {}, and reach {} where policies allow it.",
        answer.access.groups.join(", "),
        answer.url,
        answer.access.coverage()
    )))?;
    for note in &answer.notes {
        output::line(format_args!("note: {}", output::clean(note)))?;
    }
    Ok(code)
}

async fn status(client: &Client) -> anyhow::Result<ExitCode> {
    let answer: Verbatim<PhoneAccessList> = client.read(PATH, &[]).await?;
    if answer.portal_groups.is_empty() && !output::is_json() {
        output::line("Phone access is off. To turn it on, see `selvedge phone enable --help`.")?;
        return Ok(ExitCode::SUCCESS);
    }
    let row = |it: &PhoneAccessView| {
        let status = it.problem.as_deref().unwrap_or(if it.enabled { "on" } else { "off" });
        output::cells![
            it.portal_group,
            status,
            it.endpoint,
            it.groups,
            it.coverage(),
            it.phones,
            it.signed_in,
            it.outdated
        ]
    };
    let headers = ["portal group", "status", "endpoint", "groups", "applications", "phones", "signed in", "outdated"];
    output::list(&answer, &headers, row)?;
    Ok(ExitCode::SUCCESS)
}
