//! Gets a fresh token from where the platform offers it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use reqwest::Url;
use selvedge_proto::cause;
use selvedge_proto::join::TOKEN_BYTES_MAX;
use selvedge_proto::{http_client, text_file};
use serde::Deserialize;
use tokio::process::Command;
use tokio::time::timeout;

use super::Settings;
use crate::enrol::Error;
use crate::os::POD_TOKEN;

/// The variable that has the token, as GitLab's `id_tokens` sets it.
const VARIABLE: &str = "SELVEDGE_ID_TOKEN";
/// Time limit for a command or a request.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the source that the settings name, or else the first that this environment has.
pub(super) async fn get(settings: &Settings) -> Result<String, Error> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let github = variable("ACTIONS_ID_TOKEN_REQUEST_URL").zip(variable("ACTIONS_ID_TOKEN_REQUEST_TOKEN"));
    let (source, text) = if let Some(path) = &settings.token_file {
        (format!("file `{}`", path.display()), from_file(path)?)
    } else if let Some((program, arguments)) = settings.token_command.split_first() {
        (format!("the output of `{program}`"), from_command(program, arguments).await?)
    } else if let Some(text) = variable(VARIABLE) {
        (format!("`{VARIABLE}`"), text)
    } else if let Some((url, bearer)) = github {
        ("the response from GitHub Actions".to_owned(), from_github(&url, &bearer, &audience(settings)?).await?)
    } else if Path::new(POD_TOKEN).exists() {
        (format!("file `{POD_TOKEN}`"), from_file(Path::new(POD_TOKEN))?)
    } else {
        let advice = match (variable("GITHUB_ACTIONS"), variable("GITLAB_CI")) {
            (Some(_), _) => "give the job `permissions: {id-token: write}`".to_owned(),
            (_, Some(_)) => format!("add `{VARIABLE}` to the job's `id_tokens`"),
            _ => format!("name a token file, set `{VARIABLE}`, or mount a service account token at `{POD_TOKEN}`"),
        };
        return Err(Error::Join(format!("no token found: {advice}")));
    };
    let token = text.trim();
    if token.is_empty() {
        return Err(Error::Join(format!("{source} is empty")));
    }
    if token.len() > TOKEN_BYTES_MAX || token.split('.').count() != 3 || token.contains(char::is_whitespace) {
        return Err(Error::Join(format!("{source} is not a JSON Web Token of at most {TOKEN_BYTES_MAX} bytes")));
    }
    Ok(token.to_owned())
}

fn from_file(path: &Path) -> Result<String, Error> {
    // The error would put it into the job's log.
    if path.to_string_lossy().trim_start().starts_with("eyJ") && !path.exists() {
        return Err(Error::Join(format!("expected a file path, but got a token: put the token into `{VARIABLE}`")));
    }
    text_file::read(path).map_err(|error| {
        Error::Join(format!("cannot read the token from `{}`: {}", path.display(), cause::describe(&error)))
    })
}

async fn from_command(program: &str, arguments: &[String]) -> Result<String, Error> {
    let failed = |why: &dyn std::fmt::Display| Error::TokenService(format!("`{program}`: {why}"));
    let mut command = Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(TIMEOUT, output).await.map_err(|_| failed(&"timed out"))?;
    let output = output.map_err(|error| Error::Join(format!("cannot run `{program}`: {}", cause::describe(&error))))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(failed(&format!("{}: {:.300}", output.status, said.trim().lines().last().unwrap_or_default())));
    }
    text_file::decode(&output.stdout).map_err(|error| failed(&error))
}

fn audience(settings: &Settings) -> Result<String, Error> {
    let server = settings.server()?;
    let host = server.web().rsplit_once(':').map_or(server.web(), |(host, _)| host);
    Ok(settings.audience.as_deref().unwrap_or(host).to_owned())
}

/// **Source** `oidc-utils.ts` in GitHub's `@actions/core`.
async fn from_github(url: &str, bearer: &str, audience: &str) -> Result<String, Error> {
    #[derive(Deserialize)]
    struct Issued {
        value: String,
    }
    let failed = |why: &dyn std::fmt::Display| Error::TokenService(format!("GitHub Actions: {why}"));
    let mut url = Url::parse(url).map_err(|_| Error::Join("`ACTIONS_ID_TOKEN_REQUEST_URL` is not a URL".to_owned()))?;
    url.query_pairs_mut().append_pair("audience", audience);
    let client = http_client::through_proxies(crate::login::trusted()?).timeout(TIMEOUT).build();
    let sent = async { client?.get(url).bearer_auth(bearer).header("accept", "application/json").send().await };
    let response = sent.await.map_err(|error| failed(&http_client::cause(&error)))?;
    match response.status() {
        status if status.is_success() => {}
        status if status.is_server_error() || status == 429 => return Err(failed(&status)),
        status => return Err(Error::Join(format!("GitHub Actions refused to issue a token: {status}"))),
    }
    let body = http_client::body(response, 2 * TOKEN_BYTES_MAX).await.map_err(|error| failed(&error))?;
    serde_json::from_slice(&body).map(|Issued { value }| value).map_err(|_| failed(&"the response contains no token"))
}
