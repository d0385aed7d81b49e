//! `selvedge join NAME`: a user signs in, which enrols the laptop, and the client starts as a service.

use selvedge_client::SignInOptions;
use selvedge_client::command::host_name;
use selvedge_link::login::{Finished, Prompt, Server, StepUp, Way};
use selvedge_link::{enrol, state};
use selvedge_proto::https;
use selvedge_proto::identity::Pin;
use serde_json::Value;

use super::files::Files;
use super::join;
use super::service::Service;
use crate::command::people::keys::Kind;
use crate::command::warn;
use crate::output;

pub(super) async fn sign_in(cluster: &str, pin: Option<Pin>, name: Option<String>) -> anyhow::Result<()> {
    let mut server = Server::parse(cluster, pin)?;
    let mut files = Files::lock()?;
    let service = Service::of(Kind::Device);
    service.check(&[])?;
    files.expect(&service.state());
    if let Ok(state) = state::State::load(&service.state()) {
        // After an emergency rotation that this device has missed, its own cluster no longer matches its pin.
        if let Ok(Some(history)) = https::authorities(server.web()).await {
            // Another cluster's history changes nothing, and that cluster is refused below.
            let _ = state.anchors.update(&history);
        }
        server = Server::pinned(server.web().to_owned(), state.anchors.pin());
        let answer = server.ask::<Value>("/enrol/v1/site", &Value::Null).await;
        match answer {
            Err(enrol::Error::Web(https::Error::WrongCluster { .. })) => return Err(service.of_another_cluster()),
            // A clock is wrong, so this device's own certificate cannot be judged either.
            Err(error @ enrol::Error::Web(https::Error::Handshake { .. })) => return Err(error.into()),
            _ => {}
        }
    }
    let name = name.map_or_else(host_name, Ok)?;
    let options = SignInOptions {
        state_dir: service.state(),
        server: Some(server),
        name,
        way: Way::Browser,
        step_up: StepUp::default(),
    };
    let mut outcome = log_in(options.clone()).await;
    // A device that was revoked enrols anew, for which the client must not run.
    let is_in_use =
        |error: &anyhow::Error| matches!(error.downcast_ref(), Some(enrol::Error::State(state::Error::InUse(_))));
    if outcome.as_ref().is_err_and(is_in_use) && service.stop()? {
        outcome = log_in(options).await;
        service.start()?;
    }
    let login = outcome?;
    files.keep();
    // Whoever has used sudo signs in again without it, on the page.
    if let Ok(user) = std::env::var("SUDO_UID") {
        selvedge_client::up::entrust(&service.state(), &user)?;
    }
    output::line(output::clean(&format!(
        "signed in as {} until {}",
        login.user_name,
        output::moment(login.expires_ms)
    )))?;
    join::start(Kind::Device).await
}

async fn log_in(options: SignInOptions) -> anyhow::Result<Finished> {
    tokio::select! {
        done = selvedge_client::login(options, show) => Ok(done?.login),
        // So that the files are removed.
        _ = tokio::signal::ctrl_c() => anyhow::bail!("sign-in cancelled"),
    }
}

/// Opens no browser: it would run as root.
fn show(prompt: Prompt<'_>) {
    let (Prompt::Open { url, .. } | Prompt::Enter { url, .. }) = prompt else {
        return crate::throttle::announce_retry();
    };
    warn(format_args!("Open this link in a browser on this machine, and sign in:\n\n  {url}\n"));
    warn("Without a browser here, ask an administrator for the line that `selvedge code create` prints.");
}
