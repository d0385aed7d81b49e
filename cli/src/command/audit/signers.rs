//! Whose signatures `selvedge audit verify` accepts: those under the pin, and under the cluster's earlier CAs.

use std::cell::OnceCell;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_proto::identity::{Authorities, Pin};
use selvedge_proto::{https, seal, text_file};

use crate::args::Global;
use crate::command::warn;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const HISTORY_NOTE: &str = "note: to verify signatures from before a CA rotation, pass `--authorities FILE` (from \
    `selvedge ca export --history`)";

pub struct Signers {
    pub pin: Pin,
    /// Asked for the history if a signature is not under the pin.
    endpoints: Vec<String>,
    /// Vouched for by the pin.
    history: OnceCell<Option<Authorities>>,
    /// Set if the pin itself is known to be compromised.
    warning: Option<String>,
}

impl Signers {
    pub fn new(pin: Option<Pin>, file: Option<&Path>, global: &Global) -> anyhow::Result<Self> {
        let (pin, current, endpoints) = match (pin, global.context()) {
            (pin, Ok(context)) => (pin.unwrap_or(context.pin), context.pin, context.endpoints),
            (Some(pin), Err(_)) => (pin, pin, Vec::new()),
            (None, Err(error)) => return Err(error.context("specify the cluster's `--pin`")),
        };
        let history = match file {
            Some(file) => Some(read(file, pin)?),
            None if pin != current => fetch(&endpoints, current),
            None => None,
        };
        let warning = history.as_ref().and_then(|history| warning_about(history, pin));
        let history = match history.filter(|history| history.answers_to(pin)) {
            Some(history) => OnceCell::from(Some(history)),
            None => OnceCell::new(),
        };
        Ok(Self { pin, endpoints, history, warning })
    }

    /// Runs `verify` with the pin that fits the signature. Also returns a warning if that CA is compromised.
    pub fn verify<T>(
        &self,
        verify: impl Fn(Pin) -> Result<T, seal::Error>,
    ) -> Result<(T, Option<String>), seal::Error> {
        let under = |pin| Some(verify(pin)).filter(|result| !matches!(result, Err(seal::Error::OtherCluster)));
        if let Some(result) = under(self.pin) {
            return Ok((result?, self.warning.clone()));
        }
        let history = self.history.get_or_init(|| {
            let history = fetch(&self.endpoints, self.pin);
            if history.is_none() {
                warn(HISTORY_NOTE);
            }
            history
        });
        let history = history.as_ref().ok_or(seal::Error::OtherCluster)?;
        let found = history.all.iter().rev().find_map(|one| Some((one.pin(), under(one.pin())?)));
        let (pin, result) = found.ok_or(seal::Error::OtherCluster)?;
        Ok((result?, warning_about(history, pin).or_else(|| self.warning.clone())))
    }
}

fn read(file: &Path, pin: Pin) -> anyhow::Result<Authorities> {
    let unreadable = || format!("cannot read `{}` as the output of `selvedge ca export --history`", file.display());
    let text = text_file::read(file).with_context(unreadable)?;
    let history = Authorities::from_json(&text).with_context(unreadable)?;
    anyhow::ensure!(
        history.answers_to(pin) || warning_about(&history, pin).is_some(),
        "`{}` does not match the fingerprint {pin}: export it again, and use the cluster's current fingerprint",
        file.display()
    );
    Ok(history)
}

fn warning_about(history: &Authorities, pin: Pin) -> Option<String> {
    let serial = history.all.iter().find(|one| one.pin() == pin)?.serial;
    let since = selvedge_api::review::time(history.compromised_since_ms(serial)?);
    Some(format!(
        "the signature is valid, but its certificate authority (CA) has been compromised since {since}; rely only on a \
         copy that was stored before then"
    ))
}

fn fetch(endpoints: &[String], pin: Pin) -> Option<Authorities> {
    let fetch = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        endpoints.iter().find_map(|endpoint| runtime.block_on(history_at(endpoint, pin)))
    };
    // The caller is synchronous, but runs on a thread that already has a runtime.
    std::thread::scope(|scope| scope.spawn(fetch).join()).ok().flatten()
}

async fn history_at(endpoint: &str, pin: Pin) -> Option<Authorities> {
    let url = reqwest::Url::parse(endpoint).ok()?;
    let web = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
    let history = tokio::time::timeout(FETCH_TIMEOUT, https::authorities(&web)).await.ok()?.ok()?;
    history.filter(|history| history.answers_to(pin))
}
