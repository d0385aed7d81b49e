//! `selvedge-client connector`

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, ensure};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use selvedge_connector::Config;
use selvedge_link::enrol::{self, EnrolKind};
use selvedge_link::service::Service;
use selvedge_link::state::{Lock, State};
use selvedge_proto::private_file;
use tracing::level_filters::LevelFilter;

use crate::command::say_enrolled;
use crate::os::system::service;
use crate::terminal::{output, prompt, shutdown, telemetry};

const ROLE: &str = "connector";
/// The service's files in its state directory.
const CONFIG: &str = "connector.toml";
const LOG: &str = "connector.log";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Enrol this machine as a connector, with a join token
    Enrol(Enrol),
    /// Run a connector, which dials out to the brokers and reaches only the applications that its configuration allows
    Run(File),
    /// Check a connector's configuration file
    Check(File),
    /// Run an enrolled connector as a service that starts with the machine (as an administrator)
    ///
    /// The service takes over the state directory, and uses a copy of the configuration file in it.
    Install(File),
    /// Stop and remove the service; its state directory stays (as an administrator)
    Uninstall,
    /// Entry point for the service manager
    #[command(hide = true)]
    Serve(File),
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Enrol {
    /// Address of a broker's web listener
    #[arg(long, value_name = "HOST:PORT")]
    web: String,
    /// Join token, from `selvedge key create`; `-` reads it from standard input
    #[arg(long, env = "SELVEDGE_ENROL_SECRET", hide_env_values = true)]
    secret: String,
    /// Name for this machine
    #[arg(long)]
    name: String,
    /// State directory for the identity, created so that only you can read it
    #[arg(long, value_name = "DIR")]
    state: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct File {
    /// Configuration file of the connector (TOML)
    #[arg(long, env = "SELVEDGE_CONNECTOR_CONFIG", value_name = "FILE")]
    config: PathBuf,
}

impl Command {
    pub(super) async fn run(self, logs: &telemetry::Flags) -> anyhow::Result<()> {
        match self {
            Self::Enrol(Enrol { web, secret, name, state }) => {
                let secret = prompt::secret(&secret)?.to_string();
                let options =
                    enrol::Options { web, secret, kind: EnrolKind::Connector, name, state_dir: state.clone() };
                say_enrolled(&enrol::enrol(options).await?, &state)
            }
            Self::Run(file) => run(&file.config, logs).await,
            Self::Serve(file) => service::serve(ROLE, &file.config.with_file_name(LOG), run(&file.config, logs)).await,
            Self::Install(file) => install(&file.config),
            Self::Uninstall => {
                ensure!(service::is_installed(ROLE)?, "the service is not installed");
                service::uninstall(ROLE).and_then(|()| output::line("removed the service"))
            }
            Self::Check(file) => {
                Config::load(&file.config)?.validate()?;
                output::line("the configuration is valid")
            }
        }
    }
}

async fn run(config: &Path, logs: &telemetry::Flags) -> anyhow::Result<()> {
    static METRICS: OnceLock<PrometheusHandle> = OnceLock::new();
    let telemetry = logs.start(LevelFilter::INFO, "selvedge-connector")?;
    let recorder = PrometheusBuilder::new().install_recorder()?;
    METRICS.get_or_init(|| recorder);
    let metrics = || METRICS.get().map(PrometheusHandle::render).unwrap_or_default();
    let service = Service { file: config.to_owned(), signals: shutdown::for_service()?, metrics };
    let result = selvedge_connector::run(service).await;
    telemetry.stop().await;
    Ok(result?)
}

fn install(file: &Path) -> anyhow::Result<()> {
    ensure!(!service::is_installed(ROLE)?, "the service is installed already: run `connector uninstall` first");
    let config = Config::load(file)?;
    let dir = config.state.clone();
    config.validate()?;
    ensure!(dir.is_absolute(), "`state` must be an absolute path for a service");
    ensure!(
        State::load(&dir)?.kind == EnrolKind::Connector.as_str(),
        "`{}` is not a connector's state directory",
        dir.display()
    );
    let (copy, log) = (dir.join(CONFIG), dir.join(LOG));
    // The service would not start next to a connector that runs already.
    let lock = Lock::take(&dir)?;
    private_file::replace(&copy, &std::fs::read(file)?)
        .with_context(|| format!("cannot write `{}`", copy.display()))?;
    drop(lock);
    let arguments =
        [ROLE, "serve", "--config", copy.to_str().context("`state` is not valid Unicode")?].map(str::to_owned);
    service::install(&super::Job { role: ROLE, arguments: arguments.into(), state: dir, log: log.clone() })?;
    output::line(format_args!("started the service\nconfig   {}\nlog      {}", copy.display(), log.display()))
}
