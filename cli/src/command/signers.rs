//! Whose signatures `selvedge audit verify` accepts: those under the pin, and under the cluster's earlier CAs.

use std::cell::OnceCell;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_proto::identity::{Authorities, Pin};
use selvedge_proto::{https, seal, text_file};

use super::warn;
use crate::args::Global;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Signers {
    pub pin: Pin,
    /// Asked for the history only if a signature is not under the pin.
    endpoints: Vec<String>,
    history: OnceCell<Option<Authorities>>,
}

impl Signers {
    pub fn new(pin: Option<Pin>, history: Option<&Path>, global: &Global) -> anyhow::Result<Self> {
        let (pin, endpoints) = match (pin, global.context()) {
            (pin, Ok(context)) => (pin.unwrap_or(context.pin), context.endpoints),
            (Some(pin), Err(_)) => (pin, Vec::new()),
            (None, Err(error)) => return Err(error.context("specify the cluster's `--pin`")),
        };
        let Some(file) = history else { return Ok(Self { pin, endpoints, history: OnceCell::new() }) };
        let unreadable = || format!("cannot read `{}` as the output of `selvedge ca export --history`", file.display());
        let text = text_file::read(file).with_context(unreadable)?;
        let history = Authorities::from_json(&text).with_context(unreadable)?;
        anyhow::ensure!(
            history.answers_to(pin),
            "`{}` does not match the fingerprint {pin}: export it again, and use the cluster's current fingerprint",
            file.display()
        );
        Ok(Self { pin, endpoints, history: OnceCell::from(Some(history)) })
    }

    /// Runs `verify` with the pin that fits the signature. Also returns a warning if that CA is compromised.
    pub fn verify<T>(
        &self,
        verify: impl Fn(Pin) -> Result<T, seal::Error>,
    ) -> Result<(T, Option<String>), seal::Error> {
        let under = |pin| Some(verify(pin)).filter(|result| !matches!(result, Err(seal::Error::OtherCluster)));
        if let Some(result) = under(self.pin) {
            return Ok((result?, None));
        }
        let history = self.history.get_or_init(|| self.fetch()).as_ref().ok_or(seal::Error::OtherCluster)?;
        let found = history.all.iter().rev().find_map(|one| Some((one.serial, under(one.pin())?)));
        let (serial, result) = found.ok_or(seal::Error::OtherCluster)?;
        let warning = history.compromised_since_ms(serial).map(|since_ms| {
            format!(
                "the signature is valid, but its certificate authority (CA) has been compromised since {}; rely only \
                 on a copy that was stored before then",
                selvedge_api::review::time(since_ms)
            )
        });
        Ok((result?, warning))
    }

    fn fetch(&self) -> Option<Authorities> {
        let (pin, endpoints) = (self.pin, &self.endpoints);
        let fetch = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
            endpoints.iter().find_map(|endpoint| runtime.block_on(history_at(endpoint, pin)))
        };
        // The caller is synchronous, but runs on a thread that already has a runtime.
        let history = std::thread::scope(|scope| scope.spawn(fetch).join()).ok().flatten();
        if history.is_none() {
            warn(
                "note: to verify signatures from before a CA rotation, pass `--authorities FILE` (from `selvedge ca export --history`)",
            );
        }
        history
    }
}

async fn history_at(endpoint: &str, pin: Pin) -> Option<Authorities> {
    let url = reqwest::Url::parse(endpoint).ok()?;
    let web = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
    let history = tokio::time::timeout(FETCH_TIMEOUT, https::authorities(&web)).await.ok()?.ok()?;
    history.filter(|history| history.answers_to(pin))
}
