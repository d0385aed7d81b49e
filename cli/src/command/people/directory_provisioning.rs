//! `selvedge directory disconnect|dismiss|silence-limit`

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::access::DirectoryView;
use selvedge_api::provisioning::{DismissFailures, FailedRequestView, ProvisioningStatus, SilenceLimit};
use selvedge_types::span;

use crate::api::{Client, Wait};
use crate::command::changed;
use crate::lookup::{self, Show};
use crate::{duration, output};

#[derive(Debug, clap::Args)]
pub struct SetSilenceLimit {
    #[command(flatten)]
    directory: Show,
    /// A duration from `10s` to `366d`, or `off`
    #[arg(value_parser = parse_limit)]
    limit: u32,
}

fn parse_limit(text: &str) -> Result<u32, String> {
    if text == "off" { Ok(0) } else { Ok(duration::parse(text)?.as_secs().clamp(1, u32::MAX.into()) as u32) }
}

impl SetSilenceLimit {
    pub async fn run(self, client: &Client) -> anyhow::Result<ExitCode> {
        let path = route(client, &self.directory, "silence-limit").await?;
        let answer = client.change(Method::PUT, &path, &SilenceLimit { limit_s: self.limit }, Wait::Committed).await?;
        changed(&answer, if self.limit == 0 { "limit for silence removed" } else { "limit for silence set" })
    }
}

pub(crate) async fn disconnect(client: &Client, directory: Show) -> anyhow::Result<ExitCode> {
    let answer =
        client.change(Method::DELETE, &route(client, &directory, "token").await?, &(), Wait::Committed).await?;
    if !output::is_json() {
        crate::command::warn("note: its users keep their access, and nothing reports leavers any more");
    }
    changed(&answer, "SCIM token revoked")
}

pub(crate) async fn dismiss(client: &Client, directory: Show) -> anyhow::Result<ExitCode> {
    let path = route(client, &directory, "dismiss").await?;
    let answer = client.change(Method::POST, &path, &DismissFailures::default(), Wait::Committed).await?;
    changed(&answer, "failed requests dismissed")
}

async fn route(client: &Client, directory: &Show, part: &str) -> anyhow::Result<String> {
    Ok(format!("/api/v1/directories/{}/{part}", lookup::id::<DirectoryView>(client, &directory.name, &[]).await?))
}

/// The state of a directory's SCIM requests, for a table.
pub fn summary(directory: &DirectoryView) -> Option<String> {
    let status = directory.provisioning.as_ref()?;
    Some(match status.failures.len() {
        _ if status.overflowed => "too many failed".to_owned(),
        count @ 1.. if status.silent => format!("silent, {count} failed"),
        count @ 1.. => format!("{count} failed"),
        0 if !directory.has_token => "disconnected".to_owned(),
        0 if status.silent => "silent".to_owned(),
        0 => "no failures".to_owned(),
    })
}

/// Prints the part of `selvedge directory show` that is about SCIM requests.
pub fn print_status(status: &ProvisioningStatus) -> anyhow::Result<()> {
    let time = |ms: u64| output::moment(ms / 1_000 * 1_000);
    let describe = |failure: &FailedRequestView| {
        let now = failure.consequence.as_ref().map(|consequence| format!(" (now: {consequence})")).unwrap_or_default();
        format!("{}: {}{now}: {} {}", time(failure.at_ms), failure.request, failure.status, failure.reason)
    };
    let mut lines =
        vec![format!("last successful write: {}", status.last_write_ms.map_or("none recorded".to_owned(), time))];
    if let Some(limit_s) = status.silence_limit_s {
        let state = if status.silent { " (exceeded)" } else { "" };
        lines.push(format!("limit for silence: {}{state}", span(u64::from(limit_s) * 1_000)));
    }
    if status.failures.is_empty() {
        lines.extend(
            status.last_failure.iter().map(|failure| format!("last failure (resolved): {}", describe(failure))),
        );
    }
    lines.extend(status.failures.iter().map(|failure| format!("failed: {}", describe(failure))));
    if status.overflowed {
        lines.push("more requests failed: see `selvedge audit query --kind admin.change`".to_owned());
    }
    lines.iter().try_for_each(|line| output::line(output::clean(line)))
}
