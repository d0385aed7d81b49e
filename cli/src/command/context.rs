//! `selvedge context`

use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_proto::identity::Pin;
use serde_json::json;

use crate::context::{Context, Contexts, Token};
use crate::{api, output};

const ADD_EXAMPLE: &str = "\
Example:
  selvedge context create prod --endpoint https://fra-1.example.com --pin FINGERPRINT --token -";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Save the endpoints, fingerprint and API token of a cluster; the first context becomes the current one
    #[command(after_help = ADD_EXAMPLE)]
    Create {
        /// Name for the context; replaces an existing one
        name: String,
        /// URL of a broker's web listener; may be repeated, endpoints are tried in order
        #[arg(long, required = true, value_parser = api::endpoint, value_name = "https://HOST:PORT")]
        endpoint: Vec<String>,
        /// Cluster fingerprint, as printed by `selvedge cluster init`
        #[arg(long, value_name = "FINGERPRINT")]
        pin: Pin,
        /// Administrator token; `-` reads it from standard input
        #[arg(long)]
        token: String,
    },
    /// List contexts, without their tokens
    #[command(arg = output::json_flag())]
    List,
    /// Switch to another context
    Use {
        /// Name of the context
        name: String,
    },
    /// Show a context, without its token
    #[command(arg = output::json_flag())]
    Show {
        /// Name of the context (default: the current one)
        name: Option<String>,
    },
    /// Delete a context
    Delete {
        /// Name of the context
        name: String,
    },
}

pub fn run(command: Command) -> anyhow::Result<ExitCode> {
    let mut stored = Contexts::load()?;
    match command {
        Command::Create { name, endpoint, pin, token } => {
            let token = Token::new(selvedge_client::terminal::prompt::secret(&token)?.as_str());
            stored.contexts.insert(name.clone(), Context { endpoints: endpoint, pin, token });
            stored.current.get_or_insert(name);
            stored.store()?;
        }
        Command::Use { name } => {
            stored.contexts.get(&name).with_context(|| format!("context `{name}` not found"))?;
            stored.current = Some(name);
            stored.store()?;
        }
        Command::Show { name } => {
            let name = name.or(stored.current).ok_or_else(crate::args::no_cluster)?;
            let context = stored.contexts.get(&name).with_context(|| format!("context `{name}` not found"))?;
            output::details(&json!({ "name": name, "endpoints": context.endpoints, "pin": context.pin }))?;
        }
        Command::Delete { name } => {
            stored.contexts.remove(&name).with_context(|| format!("context `{name}` not found"))?;
            stored.current = stored.current.filter(|current| *current != name);
            stored.store()?;
        }
        Command::List if output::is_json() => {
            let contexts = stored.contexts.iter().map(|(name, context)| {
                let current = stored.current.as_ref() == Some(name);
                json!({ "name": name, "current": current, "endpoints": context.endpoints, "pin": context.pin })
            });
            output::json(&json!({ "contexts": contexts.collect::<Vec<_>>() }))?;
        }
        Command::List => {
            let rows = stored.contexts.iter().map(|(name, context)| {
                let mark = if stored.current.as_ref() == Some(name) { "*" } else { "" };
                vec![mark.to_owned(), name.clone(), context.endpoints.join(" "), context.pin.to_string()]
            });
            output::table(&["", "name", "endpoints", "fingerprint"], rows)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
