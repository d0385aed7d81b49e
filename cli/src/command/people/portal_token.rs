//! `selvedge portal token`

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::portal_tokens::{NewPortalToken, PortalTokenList, PortalTokenMade, PortalTokenView};

use crate::api::Wait;
use crate::args::Global;
use crate::lookup::{self, Show};
use crate::{duration, output};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a workload's token for one web application; shown only once. Users create their own on the start page
    #[command(arg = output::json_flag())]
    Create {
        /// What the token is for
        name: String,
        /// Name of the web application
        #[arg(long)]
        application: String,
        /// Name of the workload, which is created if it does not exist; a policy must permit it
        #[arg(long)]
        workload: String,
        /// How long the token is valid (default: the application's `token_life_s`)
        #[arg(long, value_parser = duration::parse)]
        life: Option<Duration>,
    },
    /// List the tokens of users and workloads, without their secrets
    #[command(arg = output::json_flag())]
    List {
        /// Only tokens of this user
        #[arg(long)]
        user: Option<String>,
        /// Only tokens of this workload
        #[arg(long, conflicts_with = "user")]
        workload: Option<String>,
    },
    /// Show a token, without its secret
    Show(Show),
    /// Revoke a token, and close its sessions
    #[command(aliases = ["delete", "rm"])]
    #[command(arg = output::json_flag())]
    Revoke {
        /// Name or ID of the token; the ID is the part after `svp_`
        id: String,
    },
}

const PATH: &str = "/api/v1/portal-tokens";

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::Create { name, application, workload, life } => {
            let life_s = life.map(|life| life.as_secs());
            let body = NewPortalToken { name, application, workload: workload.clone(), life_s };
            let answer: Verbatim<PortalTokenMade> = client.change(Method::POST, PATH, &body, Wait::Committed).await?;
            let code = super::keys::secret(&answer, &answer.id, "token", &answer.token)?;
            if !output::is_json() {
                let until = output::moment(answer.expires_ms);
                output::line(output::clean(&format!(
                    "It is valid until {until}, while a policy has `allow: {{workloads: [{workload}]}}` for the application."
                )))?;
            }
            Ok(code)
        }
        Command::List { user, workload } => {
            let query = [user.map(|name| ("user", name)), workload.map(|name| ("workload", name))];
            let answer: Verbatim<PortalTokenList> =
                client.read(PATH, &Vec::from_iter(query.into_iter().flatten())).await?;
            if output::is_json() {
                output::json(&answer)?
            } else {
                table(&answer)?
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Show(show) => show.run::<PortalTokenView>(global).await,
        Command::Revoke { id } => {
            // A whole token must not end up in a URL and in the audit stream.
            let id = selvedge_proto::program::Token::find(id.as_bytes()).map_or(id.as_str(), |token| token.id);
            let path = format!("{PATH}/{}", lookup::id::<PortalTokenView>(&client, id, &[]).await?);
            crate::command::changed(&client.change(Method::DELETE, &path, &(), Wait::Enforced).await?, "revoked")
        }
    }
}

fn table(answer: &PortalTokenList) -> anyhow::Result<()> {
    let tokens = &answer.tokens;
    let row = |token: &PortalTokenView| {
        let until = output::moment(token.expires_ms);
        output::cells![token.id, token.name, token.application, token.owner, until, token.made_by]
    };
    output::table(&["id", "name", "application", "owner", "valid until", "created by"], tokens.iter().map(row))?;
    if answer.count > tokens.len() {
        output::line("There are more: narrow the list with `--user` or `--workload`.")?;
    }
    Ok(())
}
