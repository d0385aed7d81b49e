//! `selvedge ca status`.

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::ca::{AuthorityView, CaPhase, CaRequest, CaStatus, Dependent};

use super::target::Target;
use crate::args::Global;
use crate::output::{self, cells, clean};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Args {
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let status: Verbatim<CaStatus> = args.target.open(global)?.ask(CaRequest::Status).await?;
    print(&status)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print(status: &Verbatim<CaStatus>) -> anyhow::Result<()> {
    if output::is_json() {
        return output::json(status);
    }
    output::line(format_args!("cluster fingerprint {}", clean(&status.fingerprint)))?;
    status.authorities.iter().try_for_each(print_authority)?;
    if !status.is_in(CaPhase::Idle) {
        output::line(format_args!("\n{}", clean(&status.progress())))?;
    }
    if status.is_in(CaPhase::Idle) {
        let machines = status.authorities.iter().filter(|it| it.state == "signing").flat_map(|it| &it.dependents);
        let outdated: Vec<Dependent> = machines.filter(|it| it.needs_upgrade).cloned().collect();
        print_machines("Machines to upgrade before a rotation include", &outdated, outdated.len())?;
    }
    print_machines("Blocking the next phase", &status.blocking, status.blocking_total)?;
    status.next.iter().try_for_each(|next| output::line(format_args!("\nNext: {}", clean(next))))
}

fn print_authority(authority: &AuthorityView) -> anyhow::Result<()> {
    let field = |label: &str, value: &str| output::line(format_args!("  {label:<13}{}", clean(value)));
    output::line(format_args!("\n{} CA", clean(&authority.state)))?;
    field("fingerprint", &authority.fingerprint)?;
    // The log keeps no imported certificates of a dropped CA, so its signer and expiry are unknown.
    if matches!(authority.state.as_str(), "signing" | "next" | "previous") {
        field(if authority.expired { "expired" } else { "expires" }, &output::moment(authority.expires_ms))?;
        field("signed by", authority.signed_by.as_deref().unwrap_or("the cluster's own root"))?;
    }
    field("machines", &format!("{} (including brokers)", authority.dependents_total))?;
    if authority.state == "signing" {
        return Ok(());
    }
    print_machines("Still depending on this CA", &authority.dependents, authority.dependents_total)
}

fn print_machines(title: &str, listed: &[Dependent], total: usize) -> anyhow::Result<()> {
    if listed.is_empty() {
        return Ok(());
    }
    let part = if total > listed.len() { format!(" ({} of {total})", listed.len()) } else { String::new() };
    output::line(format_args!("\n{title}{part}:"))?;
    let rows = listed.iter().map(|it| cells![it.kind, it.name, it.id, it.condition()]);
    output::table(&["kind", "name", "id", "status"], rows)
}
