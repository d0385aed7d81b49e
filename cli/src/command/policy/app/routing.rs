//! The options of `app create` and `app set` for health checks, balancing and offline access.

use anyhow::{Context as _, ensure};
use selvedge_domain::spec::{Check, CheckProtocol, HealthChecks, Segment};

/// The IDs of the options.
pub(super) const OPTIONS: [&str; 7] =
    ["check", "check_path", "check_status", "check_port", "balance", "weight", "offline_for"];

#[derive(Debug, clap::Args)]
pub(super) struct Routing {
    /// Health check; `tcp` only opens a connection
    #[arg(long, value_name = "PROTOCOL")]
    check: Option<Protocol>,
    /// Path that an HTTP check requests (default: /)
    #[arg(long, value_name = "PATH")]
    check_path: Option<String>,
    /// Status that an HTTP check expects; 0 accepts 200 to 399
    #[arg(long, value_name = "STATUS")]
    check_status: Option<u16>,
    /// Port to check, if the application has several
    #[arg(long, value_name = "PORT")]
    check_port: Option<u16>,
    /// Spread users over all addresses of the host name; `--balance=false` turns that off
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    balance: Option<bool>,
    /// Share of users for each connector group, such as `dc=90,cloud=10`; '' removes the weights
    #[arg(long, value_name = "GROUP=WEIGHT", value_delimiter = ',')]
    weight: Vec<String>,
    /// Keep it reachable without a quorum for this long, such as `8h`, or `off`; revocations can take as long
    #[arg(long, value_name = "DURATION")]
    offline_for: Option<String>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Protocol {
    Tcp,
    Http,
    Https,
    Tls,
}

impl Routing {
    /// Changes only what the options name.
    pub fn apply_to(&self, app: &mut Segment) -> anyhow::Result<()> {
        if let Some(protocol) = self.check {
            let old = *app.check.take().unwrap_or_default();
            let check = match protocol {
                Protocol::Tcp => None,
                Protocol::Http => Some(Check { protocol: CheckProtocol::Http.into(), ..old }),
                Protocol::Https => Some(Check { protocol: CheckProtocol::Https.into(), ..old }),
                Protocol::Tls => {
                    Some(Check { protocol: CheckProtocol::Tls.into(), port: old.port, ..Check::default() })
                }
            };
            app.check = check.map(Box::new);
            if app.health_checks() == HealthChecks::Never {
                app.set_health_checks(HealthChecks::default());
            }
        }
        if self.check_path.is_some() || self.check_status.is_some() || self.check_port.is_some() {
            let check = app.check.as_mut().context("these options need a check, such as `--check http`")?;
            check.path = self.check_path.as_ref().unwrap_or(&check.path).clone();
            check.status = self.check_status.map_or(check.status, u32::from);
            check.port = self.check_port.map_or(check.port, u32::from);
        }
        app.balance = self.balance.unwrap_or(app.balance);
        if let Some(period) = &self.offline_for {
            app.offline_for = if period == "off" { String::new() } else { period.clone() };
        }
        if !self.weight.is_empty() {
            app.weights.clear();
        }
        for text in self.weight.iter().filter(|text| !text.is_empty()) {
            let pair = text.split_once('=').and_then(|(group, weight)| Some((group, weight.trim().parse().ok()?)));
            let (group, weight) = pair.with_context(|| format!("`{text}` is not GROUP=WEIGHT, such as `cloud=10`"))?;
            ensure!(app.weights.insert(group.trim().to_owned(), weight).is_none(), "`--weight` names `{group}` twice");
        }
        Ok(())
    }
}
