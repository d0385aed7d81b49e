//! What the administrative commands for connectors, gateways, agents and portals share.

use std::process::ExitCode;

use anyhow::Context as _;
use reqwest::Method;
use selvedge_api::enrolment::KeyKind;
use selvedge_api::machines::{Deletion, MachineView};

use super::keys::Kind;
use crate::api::Wait;
use crate::args::Global;

#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Its ID, or its name if that is unique among the revoked ones
    pub name: String,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Deletes a revoked machine or workload.
pub async fn delete(kind: Kind, args: Delete, global: &Global) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/{}s/delete", kind.name());
    let body = Deletion::new(KeyKind::from(kind).into(), args.name).context("this kind cannot be deleted")?;
    let answer = super::client(global)?.change(Method::POST, &path, &body, Wait::Committed).await?;
    super::changed(&answer, "deleted", args.json)
}

/// A machine as tables show it: one that is up has `unknown` in place of a missing build or address.
pub fn shown(machine: &MachineView) -> MachineView {
    let mut shown = machine.clone();
    for field in [&mut shown.build, &mut shown.address] {
        if machine.up && field.as_deref().is_none_or(str::is_empty) {
            *field = Some("unknown".to_owned());
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_machine_that_is_up_has_not_reported_is_unknown() {
        let up = MachineView { up: true, ..MachineView::default() };
        let partial = MachineView { build: Some(String::new()), address: Some("::1".to_owned()), ..up.clone() };
        let machines = [&partial, &up, &MachineView::default()].map(shown);
        let shown = machines.each_ref().map(|machine| [machine.build.as_deref(), machine.address.as_deref()]);
        assert_eq!(shown, [[Some("unknown"), Some("::1")], [Some("unknown"); 2], [None; 2]]);
    }
}
