//! `selvedge ca renew`.

use std::path::PathBuf;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::ca::{CaRequest, CaStatus, RenewedAuthority};
use selvedge_broker::issuer::RootKey;
use selvedge_proto::tls;

use super::status;
use super::target::Target;
use crate::args::Global;
use crate::command::warn;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Args {
    /// The cluster's root key, which stays on this machine
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let root = RootKey::read(&args.root_key)?;
    let ca = args.target.open(global)?;
    let history = ca.history().await?;
    let mut latest: Verbatim<CaStatus> = ca.ask(CaRequest::Status).await?;
    let is_imported = latest.authorities.iter().any(|authority| authority.signed_by.is_some());
    for authority in root.renew(&history, tls::system_time()())? {
        latest = ca.ask(CaRequest::Renew(RenewedAuthority { authority: serde_json::to_value(authority)? })).await?;
    }
    status::print(&latest)?;
    if !output::is_json() {
        output::line("\nRenewed the intermediates under the cluster's own root.")?;
    }
    if is_imported {
        warn("the certificates from your own CA were not renewed: use `selvedge ca csr` and `selvedge ca import`");
    }
    Ok(ExitCode::SUCCESS)
}
