//! What the commands for users, groups and devices share.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::people;

use crate::api::Wait;
use crate::args::Global;
use crate::output;

/// Which rows to list.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Filter {
    /// Show only names that contain this text
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) name: String,
}

/// The user or machine to change.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Which {
    /// Name or ID
    pub(crate) name: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 on timeout)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    pub(crate) wait: Wait,
}

/// Disables or enables a user or a device.
pub(crate) async fn set(kind: &str, action: &str, which: Which, global: &Global) -> anyhow::Result<ExitCode> {
    let body = people::Which { subject: format!("{kind}/{}", which.name) };
    let path = format!("/api/v1/{action}");
    let answer = crate::command::client(global)?.change(Method::POST, &path, &body, which.wait).await?;
    super::made::changed(answer, &format!("{kind} `{}` {action}d", output::clean(&which.name)))
}

/// Ends a table that may be incomplete, because earlier brokers return only the first page.
pub(crate) fn say_if_more(has_more: bool) -> anyhow::Result<ExitCode> {
    if has_more {
        output::line("... and more; use `--name` to narrow the list")?;
    }
    Ok(ExitCode::SUCCESS)
}
