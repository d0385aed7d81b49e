//! `selvedge config`: checks and shows a broker's configuration file on any machine, and reloads it on the broker's.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_api::Verbatim;
use selvedge_broker::config::{Config, Loaded, Origin, Sources};
use selvedge_broker::ops::Reloaded;
use serde_json::{Value, json};

use crate::args::Global;
use crate::install::BROKER_CONFIG;
use crate::install::container::locate_config;
use crate::{FAILED, hint, output};

/// Longest wait for a broker to reload its configuration.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Check a broker's configuration and report every problem; exits with 2 if there are any
    #[command(arg = output::json_flag())]
    Check {
        #[command(flatten)]
        of: File,
    },
    /// Show every effective value, including defaults
    #[command(arg = output::json_flag())]
    Show {
        #[command(flatten)]
        of: File,
        /// Show where each value comes from: default, FILE:LINE, environment variable or flag
        #[arg(long)]
        origin: bool,
    },
    /// Reload the configuration of the broker on this machine, like SIGHUP: certificates, log level, limits and audit retention
    #[command(arg = output::json_flag())]
    Reload {
        #[command(flatten)]
        of: File,
    },
}

/// The configuration file that a command is about.
#[derive(Debug, clap::Args)]
pub struct File {
    /// Configuration file of the broker (TOML)
    #[arg(value_name = "FILE", default_value = BROKER_CONFIG)]
    file: PathBuf,
    #[command(flatten)]
    flags: Flags,
}

/// A broker's configuration, for commands that need it.
#[derive(Debug, clap::Args)]
pub struct OfBroker {
    /// Configuration file of the broker (TOML)
    #[arg(long, env = "SELVEDGE_BROKER_CONFIG", value_name = "FILE", default_value = BROKER_CONFIG)]
    pub config: PathBuf,
    #[command(flatten)]
    pub flags: Flags,
}

/// Values that override the file and the environment.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Override a value of the file or environment, e.g. `edge.bind=0.0.0.0:443`; may be repeated
    #[arg(long, value_name = "FIELD=VALUE", value_parser = field_and_value)]
    pub set: Vec<(String, String)>,
}

impl OfBroker {
    /// Returns the sources of the values.
    pub fn sources(&self, global: &Global) -> Sources {
        self.flags.sources(&self.config, global)
    }

    /// Reads and checks the configuration.
    pub fn load(&self, global: &Global) -> anyhow::Result<Loaded> {
        self.check_access(global)?;
        Ok(Config::read(&self.sources(global))?)
    }

    /// Fails if this user may not read the configuration or the data directory.
    pub fn check_access(&self, global: &Global) -> anyhow::Result<()> {
        hint::check_access(&self.config)?;
        Config::read(&self.sources(global)).map_or(Ok(()), |loaded| hint::check_access(&loaded.config.data_dir))
    }
}

impl Flags {
    fn sources(&self, file: &std::path::Path, global: &Global) -> Sources {
        let mut sources = Sources::environment(&locate_config(file));
        let set = self.set.iter().map(|(field, value)| (format!("--set {field}"), field.clone(), value.clone()));
        sources.flags.extend(set);
        // These global flags are configuration values too. clap also fills them from the environment, which is a source
        // of its own.
        for (flag, field, value) in
            [("--log", "log", &global.logs.log), ("--otlp-endpoint", "otlp_endpoint", &global.logs.otlp_endpoint)]
        {
            let variable = format!("SELVEDGE_{}", field.to_uppercase());
            let by_variable = |value: &String| std::env::var(&variable).is_ok_and(|set| set == *value);
            if let Some(value) = value.as_ref().filter(|value| !by_variable(value)) {
                sources.flags.push((flag.to_owned(), field.to_owned(), value.clone()));
            }
        }
        sources
    }
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let (Command::Check { of, .. } | Command::Show { of, .. } | Command::Reload { of, .. }) = &command;
    hint::check_access(&of.file)?;
    match command {
        Command::Check { of } => check(&of, global),
        Command::Show { of, origin } => show(&of, global, origin),
        Command::Reload { of } => reload(&of, global).await,
    }
}

fn check(of: &File, global: &Global) -> anyhow::Result<ExitCode> {
    let read = Config::read(&of.flags.sources(&of.file, global));
    let problems = match &read {
        Ok(_) => &Vec::new(),
        Err(error) => &error.problems,
    };
    if output::is_json() {
        let problems: Vec<Value> =
            problems.iter().map(|problem| json!({ "at": problem.at, "message": problem.message })).collect();
        output::json(&json!({ "ok": read.is_ok(), "problems": problems }))?;
    } else {
        for problem in problems {
            output::line(problem)?;
        }
        match problems.len() {
            0 => output::line(format_args!("{}: no problems", locate_config(&of.file).display()))?,
            1 => output::line("1 problem")?,
            more => output::line(format_args!("{more} problems"))?,
        }
    }
    Ok(if read.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
}

fn show(of: &File, global: &Global, origin: bool) -> anyhow::Result<ExitCode> {
    let loaded = Config::read(&of.flags.sources(&of.file, global))?;
    if output::is_json() {
        let values = loaded.shown.iter().map(|shown| {
            json!({ "field": shown.field, "value": shown.value, "origin": shown.origin.to_string(),
                "default": shown.origin == Origin::Default })
        });
        output::json(&json!({ "values": values.collect::<Vec<_>>() }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let width = |of: &dyn Fn(&str, &str) -> usize| {
        loaded.shown.iter().map(|shown| of(&shown.field, shown.value.as_deref().unwrap_or_default())).max().unwrap_or(0)
    };
    let (fields, values) = (width(&|field, _| field.chars().count()), width(&|_, value| value.chars().count()));
    for shown in &loaded.shown {
        let line = match (&shown.value, origin) {
            // In the syntax of a configuration file.
            (Some(value), false) => format!("{} = {value}", shown.field),
            (None, false) => format!("# {} =", shown.field),
            (value, true) => {
                let value = value.as_deref().unwrap_or("-");
                format!("{:<fields$}  {value:<values$}  {}", shown.field, shown.origin)
            }
        };
        output::line(line)?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn reload(of: &File, global: &Global) -> anyhow::Result<ExitCode> {
    let ops = Config::read(&of.flags.sources(&of.file, global))?.config.ops.bind;
    let client = selvedge_proto::http_client::plain().timeout(RELOAD_TIMEOUT).build()?;
    let answer = client.post(format!("http://{ops}/reload")).send().await;
    let answer =
        answer.with_context(|| format!("cannot reach the broker at `{ops}`, the `ops` listener in this file"))?;
    let (status, text) = (answer.status(), answer.text().await?);
    anyhow::ensure!(status.is_success(), "the broker kept its current configuration: {}", text.trim_end());
    let reloaded: Verbatim<Reloaded> = serde_json::from_str(&text).context("cannot read the broker's response")?;
    if output::is_json() {
        output::json(&reloaded)?;
        return Ok(ExitCode::SUCCESS);
    }
    for (changes, what) in [(&reloaded.changed, "changed"), (&reloaded.needs_restart, "needs a restart")] {
        for change in changes {
            let field = &change.field;
            let [from, to] = [&change.from, &change.to].map(output::cell);
            output::line(output::clean(&format!("{what}: {field} = {to} (was {from})")))?;
        }
    }
    if reloaded.certificate {
        output::line("changed: the web listener's certificate")?;
    } else if reloaded.changed.is_empty() && reloaded.needs_restart.is_empty() {
        output::line("no changes")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn field_and_value(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(field, _)| !field.is_empty());
    let (field, value) = pair.ok_or_else(|| format!("`{text}` is not of the form FIELD=VALUE"))?;
    Ok((field.trim().to_owned(), value.trim().to_owned()))
}
