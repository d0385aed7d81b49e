//! `selvedge cluster readmit`

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::machines::{ReadmissionAnswer, ReadmissionList, ReadmissionView};

use crate::api::Wait;
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Readmit {
    /// ID of the request; without it, lists the requests
    request: Option<String>,
    /// For a machine that enrolled after the backup: its connector group, portal group, site, user or workload name
    #[arg(long, requires = "request")]
    target: Option<String>,
    /// Permanently reject the request instead
    #[arg(long, requires = "request", conflicts_with = "target")]
    reject: bool,
}

pub(crate) async fn run(args: Readmit, global: &Global) -> anyhow::Result<ExitCode> {
    let Readmit { request, target, reject } = args;
    let client = crate::command::client(global)?;
    let Some(request) = request else {
        let answer: Verbatim<ReadmissionList> = client.read("/api/v1/readmissions", &[]).await?;
        let row = |it: &ReadmissionView| output::cells![it.id, it.subject, it.name, it.address, it.reason];
        output::list(&answer, &["id", "identity", "name", "address", "reason"], row)?;
        return Ok(ExitCode::SUCCESS);
    };
    let body = ReadmissionAnswer { request, target, reject };
    let answer = client.change(Method::POST, "/api/v1/readmit", &body, Wait::Committed).await?;
    crate::command::changed(&answer, if reject { "rejected" } else { "readmitted" })
}
