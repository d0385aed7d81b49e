//! What the commands for users, groups and devices share.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::people;

use crate::api::{self, Wait};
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

/// The users or devices to change.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Several {
    /// Names or IDs. A failure does not stop the others, and makes the command exit with 2
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 on timeout)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

impl Several {
    pub(crate) async fn each(self, run: impl AsyncFn(Which) -> anyhow::Result<ExitCode>) -> anyhow::Result<ExitCode> {
        let wait = self.wait;
        each(self.names, async |name| run(Which { name, wait }).await).await
    }
}

/// Runs a command for each name, and names those for which it fails.
pub(crate) async fn each(
    mut names: Vec<String>,
    run: impl AsyncFn(String) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    if names.len() == 1 {
        return run(names.remove(0)).await;
    }
    anyhow::ensure!(!output::is_json(), "`--json` prints one result: give one name, or leave the option out");
    let (mut code, mut failed) = (ExitCode::SUCCESS, Vec::new());
    let mut held = Vec::new();
    for name in &names {
        match run(name.clone()).await {
            Ok(own) if own != ExitCode::SUCCESS => code = own,
            Ok(_) => {}
            Err(error) => {
                crate::command::warn(format_args!("error: `{name}`: {error:#}"));
                let is_held = error.downcast_ref::<api::Error>().is_some_and(|error| error.has_code("held"));
                if is_held { &mut held } else { &mut failed }.push(format!("`{name}`"));
            }
        }
    }
    let outcomes =
        [("failed", failed), ("held until a quorum returns", held)].into_iter().filter(|(_, some)| !some.is_empty());
    let summary = Vec::from_iter(
        outcomes.map(|(outcome, some)| format!("{} of {} {outcome}: {}", some.len(), names.len(), some.join(", "))),
    );
    anyhow::ensure!(summary.is_empty(), "{}", summary.join("; "));
    Ok(code)
}

/// Disables or enables a user or a device.
pub(crate) async fn set(kind: &str, action: &str, which: Which, global: &Global) -> anyhow::Result<ExitCode> {
    let body = people::Which { subject: format!("{kind}/{}", which.name) };
    let path = format!("/api/v1/{action}");
    let answer = crate::command::client(global)?.change(Method::POST, &path, &body, which.wait).await?;
    super::made::changed(answer, &format!("{kind} `{}` {action}d", output::clean(&which.name)))
}
