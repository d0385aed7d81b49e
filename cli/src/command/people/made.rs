//! The credentials that an administrator made.

use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::access::{ChangedMaker, MadeBy, MadeList, MadeView};

use crate::api::Wait;
use crate::args::Global;
use crate::output;

/// Invitations that are printed, so that those of an import do not hide the tokens.
const INVITATIONS_SHOWN: usize = 50;

pub(crate) async fn list(maker: &str, global: &Global) -> anyhow::Result<ExitCode> {
    let answer: Verbatim<MadeList> =
        crate::command::client(global)?.read("/api/v1/made", &[("maker", maker.to_owned())]).await?;
    if output::is_json() {
        output::json(&answer)?
    } else {
        show(&answer)?
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn revoke(maker: &str, global: &Global) -> anyhow::Result<ExitCode> {
    change("revoke", "revoked", maker.to_owned(), global).await
}

async fn change(action: &str, done: &str, maker: String, global: &Global) -> anyhow::Result<ExitCode> {
    let body = MadeBy { maker };
    let answer: Verbatim<ChangedMaker> = crate::command::client(global)?
        .change(Method::POST, &format!("/api/v1/made/{action}"), &body, Wait::Committed)
        .await?;
    if !output::is_json() {
        answer.made.iter().try_for_each(show)?;
    }
    crate::command::changed(&answer.map(|answer| answer.changed), done)
}

pub(crate) async fn adopt(maker: String, global: &Global) -> anyhow::Result<ExitCode> {
    change("adopt", "adopted", maker, global).await
}

/// Prints the result of disabling or revoking somebody, with what they made.
pub(crate) fn changed(answer: Verbatim<ChangedMaker>, what: &str) -> anyhow::Result<ExitCode> {
    let made = answer.made.clone().filter(|made| !output::is_json() && !made.credentials.is_empty());
    let exit = crate::command::changed(&answer.map(|answer| answer.changed), what)?;
    if let Some(made) = &made {
        output::line(
            "\nThey created these credentials, which are not revoked (a leaver's API and join tokens are suspended):",
        )?;
        show(made)?;
        output::line(format_args!("To revoke them: selvedge key revoke --made-by {}", output::cell(&made.maker)))?;
        output::line(format_args!("To keep them:   selvedge key adopt --made-by {}", output::cell(&made.maker)))?;
    }
    Ok(exit)
}

fn show(made: &MadeList) -> anyhow::Result<()> {
    let columns = ["id", "kind", "name"];
    let row = |credential: &MadeView| output::cells![credential.id, credential.kind, credential.name];
    let (invitations, others): (Vec<_>, Vec<_>) = made.credentials.iter().partition(|it| it.kind == "invitation");
    output::table(&columns, others.into_iter().chain(invitations.iter().copied().take(INVITATIONS_SHOWN)).map(row))?;
    if invitations.len() > INVITATIONS_SHOWN {
        output::line(format_args!("... {} invitations in total, which `--json` lists", invitations.len()))?;
    }
    Ok(())
}
