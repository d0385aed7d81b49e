//! `selvedge join`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_client::command::{host_name, say_enrolled};
use selvedge_client::up::Running;
use selvedge_link::enrol::{self, Options};
use selvedge_link::retire::Retirement;
use selvedge_link::state::State;
use selvedge_proto::identity::Pin;
use selvedge_proto::tls::Identity;
use serde_json::{Value, json};

use super::files::Files;
use super::service::Service;
use super::token::{Failure, JoinToken};
use crate::command::people::keys::Kind;
use crate::output;

/// Length of each half of an enrolment secret.
const SECRET_PART_CHARS: usize = 43;
const EXAMPLES: &str = "\
Examples:
  sudo selvedge join access.example.com
  echo connector@access.example.com:443/svj1.… | sudo selvedge join - --allow 10.20.0.0/16
  echo broker@access.example.com:443/svj1.… | sudo selvedge join - --host iad-1.example.com --region virginia";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Join {
    /// A join token, such as from `selvedge connector create`, or `-` to read it from standard input; on a laptop, the cluster's name
    #[arg(value_name = "TOKEN|NAME", env = "SELVEDGE_JOIN_TOKEN", hide_env_values = true)]
    #[arg(required_unless_present_any = ["foreground", "token_file"])]
    pub(super) token: Option<String>,
    /// Read the join token from this file
    #[arg(long, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// In a container: enrol in the volume if it is empty, then run the service; needs no root
    #[arg(long, conflicts_with = "pin")]
    pub foreground: bool,
    /// Laptop: the cluster fingerprint, if its certificate is not from a public CA
    #[arg(long, value_name = "FINGERPRINT")]
    pin: Option<Pin>,
    /// Connector: a network that it may reach, such as `10.20.0.0/16` or `10.1.2.3:443`; may be repeated
    #[arg(long, value_name = "NETWORK")]
    allow: Vec<String>,
    /// Connector: let it be an exit to the internet; it then needs no `--allow`
    #[arg(long)]
    exit: bool,
    /// Gateway: a network interface at which the packets of workloads arrive; may be repeated
    #[arg(long)]
    interface: Vec<String>,
    /// Broker: the DNS name of this machine
    #[arg(long, value_name = "NAME")]
    pub(super) host: Option<String>,
    /// Portal: order certificates from Let's Encrypt, or from this ACME directory; you accept that CA's terms of service
    #[arg(long, value_name = "URL")]
    acme: Option<Option<String>>,
    #[command(flatten)]
    pub(super) place: Place,
    #[command(flatten)]
    pub(super) certificate: Certificate,
}

/// What a machine is called, and where a broker is.
#[derive(Debug, clap::Args)]
pub(super) struct Place {
    /// Name of this machine in lists (default: its host name)
    #[arg(long)]
    pub(super) name: Option<String>,
    /// Broker: its region, such as `frankfurt` or `us-east-1` (default: `default`)
    #[arg(long)]
    pub(super) region: Option<String>,
    /// Broker: the port to listen on (default: 443)
    #[arg(long)]
    pub(super) port: Option<u16>,
    #[cfg(feature = "broker")]
    #[command(flatten)]
    pub(super) behind: super::behind::Behind,
}

#[derive(Debug, clap::Args)]
pub(super) struct Certificate {
    /// Broker or portal: a certificate that browsers trust (PEM, leaf first)
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// Broker or portal: the key of that certificate, which the service's user must be able to read
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
}

impl Certificate {
    #[cfg(feature = "broker")]
    pub(super) fn is_given(&self) -> bool {
        self.key.is_some()
    }

    /// Checks that the certificate, if there is one, is for a name.
    #[cfg(feature = "broker")]
    pub(super) fn check_name(&self, name: &str) -> anyhow::Result<()> {
        let Some((certificate, key)) = self.certificate.as_ref().zip(self.key.as_ref()) else { return Ok(()) };
        let identity = Identity::load_files(certificate, key)?;
        let leaf = rustls::server::ParsedCertificate::try_from(identity.chain().first().context("no certificate")?)?;
        rustls::client::verify_server_name(&leaf, &name.try_into()?)
            .with_context(|| format!("`{}` is not for `{name}`", certificate.display()))
    }

    /// Returns the files as a table of a configuration, if the service can run with them.
    pub(super) fn settings(&self, service: &Service) -> anyhow::Result<Option<Value>> {
        let files = self.files()?;
        let paths = self.certificate.iter().chain(&self.key).map(std::path::absolute).collect::<Result<Vec<_>, _>>()?;
        service.check(&paths.iter().map(PathBuf::as_path).collect::<Vec<_>>())?;
        Ok(files)
    }

    /// Returns the files as a table of a configuration, if this process can use them.
    pub(super) fn files(&self) -> anyhow::Result<Option<Value>> {
        let Some((certificate, key)) = self.certificate.as_ref().zip(self.key.as_ref()) else { return Ok(None) };
        let (certificate, key) = (std::path::absolute(certificate)?, std::path::absolute(key)?);
        for path in [&certificate, &key] {
            std::fs::File::open(path).with_context(|| format!("cannot read `{}`", path.display()))?;
        }
        Identity::load_files(&certificate, &key).context("cannot use `--certificate` with `--key`")?;
        Ok(Some(json!({ "certificate": certificate.to_string_lossy(), "key": key.to_string_lossy() })))
    }
}

impl Join {
    /// Refuses options of other kinds, and asks for those that a new configuration needs.
    pub(super) fn check_options(&self, kind: Kind, is_new: bool) -> anyhow::Result<()> {
        let (name, has_certificate) = (kind.name(), self.certificate.key.is_some());
        for (option, is_given, is_needed, is_optional) in [
            ("--exit", self.exit, false, kind == Kind::Connector),
            ("--allow", !self.allow.is_empty(), kind == Kind::Connector && !self.exit, kind == Kind::Connector),
            ("--interface", !self.interface.is_empty(), kind == Kind::Gateway, false),
            ("--host", self.host.is_some(), kind == Kind::Broker, false),
            ("--region", self.place.region.is_some(), false, kind == Kind::Broker),
            ("--port", self.place.port.is_some(), false, kind == Kind::Broker),
            ("--certificate", has_certificate, false, matches!(kind, Kind::Broker | Kind::Portal)),
            ("--acme", self.acme.is_some(), false, kind == Kind::Portal),
            #[cfg(feature = "broker")]
            ("--behind", self.place.behind.is_given(), false, kind == Kind::Broker),
        ] {
            ensure!(!is_given || is_needed || is_optional, "`{option}` does not apply to this token's kind, {name}");
            ensure!(is_given || !is_needed || !is_new, "a {name} needs `{option}`; see `selvedge join --help`");
        }
        Ok(())
    }

    /// The settings that the options give to anything but a broker; null where an option is absent.
    pub(super) fn settings(&self, certificate: Option<Value>) -> Value {
        let some = |list: &[String]| (!list.is_empty()).then(|| json!(list));
        let acme = self.acme.as_ref().map(|directory| match directory {
            Some(directory) => json!({ "agree_to_terms": true, "directory": directory }),
            None => json!({ "agree_to_terms": true }),
        });
        json!({
            "allow": some(&self.allow),
            "exit": self.exit.then_some(true),
            "interfaces": some(&self.interface),
            "certificates": certificate.map(|files| [files]),
            "acme": acme,
        })
    }
}

pub(crate) async fn join(args: Join) -> anyhow::Result<ExitCode> {
    let text = match (&args.token, &args.token_file) {
        (Some(token), None) => token.clone(),
        (None, Some(path)) => {
            selvedge_proto::text_file::read(path).with_context(|| format!("cannot read `{}`", path.display()))?
        }
        _ => anyhow::bail!("give either a join token or its file, not both"),
    };
    let text = selvedge_client::terminal::prompt::secret(&text)?;
    if is_cluster_name(&text) {
        args.check_options(Kind::Device, false)?;
        super::laptop::sign_in(&text, args.pin, args.place.name).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let token = JoinToken::parse(&text)?;
    ensure!(args.pin.is_none(), "`--pin` does not apply: a join token includes the cluster fingerprint");
    args.check_options(token.kind, !Service::of(token.kind).config().exists())?;
    let mut files = Files::lock()?;
    if token.kind == Kind::Broker {
        #[cfg(not(feature = "broker"))]
        anyhow::bail!("this build has no broker");
        #[cfg(feature = "broker")]
        {
            // With a configuration, this can be run again while no other broker answers.
            let is_new = !Service::of(Kind::Broker).config().exists();
            let site = if is_new { super::broker::site_of(&token).await? } else { Default::default() };
            if let Some(url) =
                site.public_url.as_ref().filter(|_| site.acme_directory.is_none() && !args.certificate.is_given())
                && !args.place.behind.terminates()
            {
                crate::command::warn(format_args!(
                    "warning: without `--certificate`, browsers will not trust this broker as {url}"
                ));
            }
            let config =
                super::broker::prepare(&mut files, args.host.as_deref(), &args.place, &args.certificate, site).await?;
            super::broker::join(&mut files, &token, &config).await?;
            args.place.behind.print(&config, &[])?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let service = Service::of(token.kind);
    let mut given = args.settings(args.certificate.settings(&service)?);
    let earlier = State::load(&service.state()).ok();
    if let Some(state) = &earlier
        && !selvedge_link::authorities::is_own_cluster(state, token.secret.pin()).await
    {
        return Err(service.of_another_cluster());
    }
    if token.kind == Kind::Portal {
        super::portal::adapt(&mut given)?;
    }
    configure(&mut files, token.kind, given)?;
    // Any other token replaces the identity.
    if let Some(state) =
        earlier.filter(|state| token.kind != Kind::Device && state.secret_sha256 == token.secret.sha256())
        && enrol::is_valid(&state, &service.state()).await?
    {
        output::line(format_args!(
            "this machine has already joined with this token, as the {} `{}`",
            state.kind, state.name
        ))?;
        files.keep();
        return start(token.kind).await.map(|()| ExitCode::SUCCESS);
    }
    // A client that runs as another kind is still in use.
    let is_other_kind = State::load(&service.state()).is_ok_and(|state| state.kind != token.kind.name());
    let was_running = !is_other_kind && service.stop()?;
    if let Err(error) = enrol(&mut files, &token, args.place.name).await {
        if was_running {
            service.start()?;
        }
        return Err(error);
    }
    start(token.kind).await?;
    Ok(ExitCode::SUCCESS)
}

/// Tells a name from a token. A damaged token must not be taken for a name, which is looked up and shown in errors.
fn is_cluster_name(text: &str) -> bool {
    let is_secret = |part: &str| part.len() >= SECRET_PART_CHARS && part.contains(|c: char| c.is_ascii_uppercase());
    !text.contains('@') && text.contains(['.', ':']) && !text.split(['.', '/']).any(is_secret)
}

/// Writes and checks the configuration of anything but a broker.
pub(super) fn configure(files: &mut Files, kind: Kind, mut given: Value) -> anyhow::Result<()> {
    if matches!(kind, Kind::Device | Kind::Workload | Kind::Broker) {
        return Ok(());
    }
    let service = Service::of(kind);
    given["state"] = json!(service.state());
    files.configure(&service.config(), &given, &Value::Null)?;
    check_config(kind, &service.config())
}

pub(super) fn check_config(kind: Kind, path: &Path) -> anyhow::Result<()> {
    match kind {
        Kind::Connector => selvedge_connector::Config::load(path)?.validate().map(drop)?,
        Kind::Gateway => selvedge_gateway::Config::load(path).map(drop)?,
        Kind::Agent => selvedge_agent::Config::load(path).map(drop)?,
        Kind::Portal => selvedge_portal::check(&selvedge_portal::Config::load(path)?).map(drop)?,
        Kind::Device | Kind::Workload | Kind::Broker => {}
    }
    Ok(())
}

/// Enrols the service of anything but a broker.
pub(super) async fn enrol(files: &mut Files, token: &JoinToken, name: Option<String>) -> anyhow::Result<()> {
    let (name, state_dir) = (name.map_or_else(host_name, Ok)?, Service::of(token.kind).state());
    files.expect(&state_dir);
    let state = settle(files, enrol_in(&state_dir, token, &name).await)?;
    say_enrolled(&state, &state_dir)
}

/// Enrols in a state directory, and retires the identity that was there.
pub(super) async fn enrol_in(dir: &Path, token: &JoinToken, name: &str) -> Result<State, Failure> {
    let former = Retirement::sign(dir).ok();
    let enrol = async |web: &str| {
        let kind: enrol::EnrolKind = token.kind.name().parse().map_err(anyhow::Error::msg)?;
        let (web, secret) = (web.to_owned(), token.secret.text().to_owned());
        anyhow::Ok(
            enrol::replace(Options { web, secret, kind, name: name.to_owned(), state_dir: dir.to_owned() }).await?,
        )
    };
    let state = token.present(enrol).await?;
    super::retire_replaced(former, &state).await;
    Ok(state)
}

/// Starts the service of anything but a broker. All but the client tell systemd when they are ready.
pub(super) async fn start(kind: Kind) -> anyhow::Result<()> {
    let service = Service::of(kind);
    let has_names = async || {
        let setup = Running::find().await.and_then(|client| client.status.machine);
        setup.is_some_and(|setup| setup.resolver.is_some() || setup.trusted)
    };
    let is_ready = async || !matches!(kind, Kind::Device | Kind::Workload) || has_names().await;
    if service.start()? { service.confirm(is_ready).await } else { Ok(()) }
}

/// Keeps the files if the cluster may know of them.
pub(super) fn settle<T>(files: &mut Files, outcome: Result<T, Failure>) -> anyhow::Result<T> {
    if outcome.as_ref().err().is_none_or(|failure| failure.may_be_enrolled) {
        files.keep();
    }
    outcome.map_err(|failure| failure.error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_names_and_parts_of_tokens_are_not() {
        let (balancer, half) = (format!("{}-1234567890.elb.example", "a1".repeat(16)), "aB-".repeat(15));
        for name in ["Access.Example.com", "https://sv1.example:8443", &balancer] {
            assert!(is_cluster_name(name), "{name}");
        }
        for text in [format!("sv1.{half}.{half}"), format!("a.example:443/svj1.{half}"), "agent@a.example".to_owned()] {
            assert!(!is_cluster_name(&text), "{text}");
        }
    }
}
