//! `selvedge ca export`.

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::ca::{CaExport, CaRequest};

use super::target::Target;
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Args {
    /// Print the signed history of all CAs instead, for `audit verify --authorities`
    #[arg(long)]
    history: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let ca = args.target.open(global)?;
    if args.history {
        output::line(ca.history().await?.to_json())?;
    } else {
        let export: Verbatim<CaExport> = ca.ask(CaRequest::Export).await?;
        if output::is_json() {
            output::json(&export)?;
        } else {
            output::line(export.certificates.trim_end())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
