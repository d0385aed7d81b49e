//! `selvedge ca csr` and `selvedge ca import`.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::Verbatim;
use selvedge_api::ca::{CaRequest, CaStatus};
use selvedge_api::ca_import::{CaCsrs, CaImport};
use selvedge_proto::identity::chain_pem;
use selvedge_proto::{certificate_file, text_file, tls};

use super::status;
use super::target::Target;
use crate::args::Global;
use crate::command::warn;
use crate::output;

const DAY_MS: u64 = 86_400_000;
/// Signers default to about a month, which is easily overlooked.
const SHORT_VALIDITY_DAYS: u64 = 90;

/// Arguments of `ca csr`.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag().help("Also print the requests as JSON"))]
pub struct CsrArgs {
    /// Directory for brokers.csr, connectors.csr and clients.csr
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    #[command(flatten)]
    target: Target,
}

/// Arguments of `ca import`.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct ImportArgs {
    /// The three signed intermediates and every CA above them: PEM, DER or PKCS #7, in any order
    #[arg(required_unless_present = "remove", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Remove the imported certificates, and return to the cluster's own root
    #[arg(long, conflicts_with = "files")]
    remove: bool,
    #[command(flatten)]
    target: Target,
}

/// Writes a signing request for each intermediate.
pub(crate) async fn csr(args: CsrArgs, global: &Global) -> anyhow::Result<ExitCode> {
    let requests: Verbatim<CaCsrs> = args.target.open(global)?.ask(CaRequest::Csr).await?;
    fs::create_dir_all(&args.out).with_context(|| format!("cannot create `{}`", args.out.display()))?;
    for (name, pem) in [
        ("brokers.csr", &requests.brokers),
        ("connectors.csr", &requests.connectors),
        ("clients.csr", &requests.clients),
    ] {
        let path = args.out.join(name);
        fs::write(&path, pem).with_context(|| format!("cannot write `{}`", path.display()))?;
        if !output::is_json() {
            output::line(path.display())?;
        }
    }
    if output::is_json() {
        output::json(&requests)?;
    } else {
        warn("Have your CA sign each request as a subordinate CA, keeping its subject.");
        warn("Then run `selvedge ca import` with the three certificates and your CA's chain, including its root.");
    }
    Ok(ExitCode::SUCCESS)
}

/// Imports certificates. Files are parsed here, so that a private key among them is never sent.
pub(crate) async fn import(args: ImportArgs, global: &Global) -> anyhow::Result<ExitCode> {
    let mut certificates = String::new();
    for path in &args.files {
        let failed = || format!("cannot import `{}`", path.display());
        let bytes = text_file::read_bytes(path, text_file::BYTES_MAX).with_context(failed)?;
        certificates.push_str(&chain_pem(&certificate_file::parse(&bytes).with_context(failed)?));
    }
    let request = CaRequest::Import(CaImport { certificates, remove: args.remove });
    let imported: Verbatim<CaStatus> = args.target.open(global)?.ask(request).await?;
    status::print(&imported)?;
    if let Some(authority) = imported.authorities.iter().find(|authority| authority.signed_by.is_some())
        && authority.expires_ms < tls::system_time()() + SHORT_VALIDITY_DAYS * DAY_MS
    {
        warn(format!(
            "warning: the CA expires within {SHORT_VALIDITY_DAYS} days, and all access ends then: sign the requests \
             with a longer validity, and import them again"
        ));
    }
    Ok(ExitCode::SUCCESS)
}
