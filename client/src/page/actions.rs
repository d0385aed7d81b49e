//! What the page's links and forms do.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::Ordering;

use anyhow::Context as _;
use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use selvedge_link::login::Server;
use selvedge_types::target::host_and_port;

use super::Page;
use super::server::{Fields, Response, response};
use super::views::{self, Check, Home};
use crate::account::{Overview, sign_in_problem};
use crate::command::diagnosis::{self, Subject};
use crate::up::{Running, ThroughSocket, is_offline};
use crate::{Plea, refusals};

const HOUR_MS: u64 = 3_600_000;

impl Page {
    pub(super) async fn show(&self, path: &str, query: &Fields) -> Response {
        let fixed = |content_type, text: &'static str| Ok(response(StatusCode::OK, content_type, text));
        let shown = match path {
            "" => self.home().await,
            "check" => self.check(field(query, "target")).await,
            "selvedge-diag.tar.gz" => self.archive().await,
            "digest" => Ok(response(StatusCode::OK, "text/plain", self.digest(&self.overview().await.0))),
            "common.css" => Ok(response(StatusCode::OK, "text/css; charset=utf-8", self.style().await)),
            "page.css" => fixed("text/css; charset=utf-8", include_str!("page.css")),
            "page.js" => fixed("text/javascript; charset=utf-8", include_str!("page.js")),
            _ => Ok(views::message(self.branding().await, StatusCode::NOT_FOUND, "Page not found", "")),
        };
        self.or_failure(shown).await
    }

    pub(super) async fn act(&self, path: &str, form: &Fields) -> Response {
        let done = match path {
            "sign-in" => self.sign_in(form).await,
            "sign-out" => self.sign_out().await,
            "request" => self.request(form).await,
            "quit" => {
                let farewell = views::farewell(self.branding().await);
                self.stop.cancel();
                Ok(farewell)
            }
            _ => Ok(views::message(self.branding().await, StatusCode::NOT_FOUND, "Page not found", "")),
        };
        self.or_failure(done).await
    }

    async fn or_failure(&self, outcome: anyhow::Result<Response>) -> Response {
        match outcome {
            Ok(response) => response,
            Err(error) => views::failure(self.branding().await, &error),
        }
    }

    /// Changes whenever the first page should be loaded again.
    fn digest(&self, overview: &Overview) -> String {
        let mut hasher = DefaultHasher::new();
        let status = overview.status.as_ref().map(|status| {
            let machine = status.machine.as_ref().map(|setup| {
                (&setup.resolver, &setup.problem, &setup.exit_problem, setup.trusted, &setup.bypassed, &setup.overlaps)
            });
            (is_offline(status), status.login.as_ref().map(|login| (&login.user, login.expires_ms)), machine)
        });
        let refused: BTreeSet<_> = overview.refusals.iter().map(|refusal| &refusal.target).collect();
        let rights = (overview.needs_login(), overview.may_act, overview.may_sign_in);
        (status, rights, refused, &overview.failure, &*self.proxy.lock()).hash(&mut hasher);
        overview.status.as_ref().map(|status| &status.update).hash(&mut hasher);
        let branding = overview.branding();
        (branding.name, branding.help, branding.logo_id).hash(&mut hasher);
        format!("{:x}", hasher.finish())
    }

    async fn home(&self) -> anyhow::Result<Response> {
        let (overview, is_machine) = self.overview().await;
        let is_attached = overview.status.as_ref().is_some_and(|status| !is_offline(status));
        let applications = match is_attached && overview.may_act && !overview.needs_login() {
            true if is_machine => Some(ThroughSocket(&self.settings.profile).applications().await),
            true => Some(self.account.client()?.applications().await),
            false => None,
        };
        let (digest, proxy) = (self.digest(&overview), self.proxy.lock().clone());
        views::render(StatusCode::OK, &Home::new(overview, is_machine, &proxy, applications, digest))
    }

    async fn subject(&self) -> anyhow::Result<Subject> {
        Ok(match self.overview().await {
            (_, true) => Subject::Machine(Box::new(
                Running::of(&self.settings.profile).await.context("not signed in on this machine")?,
            )),
            (_, false) => Subject::Own(self.account.client()?),
        })
    }

    async fn check(&self, asked: &str) -> anyhow::Result<Response> {
        let (host, port) = host_and_port(asked)?;
        let (subject, target) = (self.subject().await?, refusals::target(&host, port));
        let (why, steps) = tokio::join!(subject.why(&host, port, None), subject.ping(&target));
        let why = why.unwrap_or_else(|error| error.to_string());
        views::render(StatusCode::OK, &Check::new(self.branding().await, target, port.is_some(), &why, steps?))
    }

    async fn archive(&self) -> anyhow::Result<Response> {
        let subject = self.subject().await;
        let mut files = diagnosis::files(subject.as_ref().map_err(ToString::to_string), &[]).await;
        let Overview { refusals, failure, .. } = self.overview().await.0;
        let problems = [failure, self.proxy.lock().problem.clone()];
        let shown =
            serde_json::json!({ "problems": problems.iter().flatten().collect::<Vec<_>>(), "refusals": refusals });
        files.push(("page.json", format!("{shown:#}\n")));
        let mut bytes = Vec::new();
        diagnosis::write(&mut bytes, &files)?;
        Ok(response(StatusCode::OK, "application/gzip", bytes))
    }

    async fn sign_in(&self, form: &Fields) -> anyhow::Result<Response> {
        let step_up = field(form, "step_up");
        let url = match self.overview().await {
            (_, true) => ThroughSocket(&self.settings.profile).begin_sign_in(step_up).await?,
            (overview, false) => {
                let server = if overview.has_cluster {
                    // An enrolled device knows its own.
                    self.settings.cluster.clone().filter(|_| overview.status.is_none())
                } else {
                    let pin = Some(field(form, "pin")).filter(|pin| !pin.is_empty()).map(str::parse).transpose()?;
                    let server = Server::parse(cluster_address(field(form, "cluster")), pin);
                    Some(server.map_err(|error| anyhow::Error::msg(sign_in_problem(&error)))?)
                };
                self.account.begin_sign_in(server, refusals::step_up(step_up), || ()).await?
            }
        };
        redirect(&url)
    }

    async fn sign_out(&self) -> anyhow::Result<Response> {
        self.is_told.store(true, Ordering::Relaxed);
        let signed_out = match self.overview().await {
            (_, true) => ThroughSocket(&self.settings.profile).sign_out().await,
            (_, false) => self.account.sign_out().await,
        };
        self.is_told.store(true, Ordering::Relaxed);
        match signed_out {
            Ok(()) => redirect("./"),
            Err(error) if self.overview().await.0.needs_login() => Ok(views::message(
                self.branding().await,
                StatusCode::OK,
                "Signed out on this device",
                &error.to_string(),
            )),
            Err(error) => Err(error.into()),
        }
    }

    async fn request(&self, form: &Fields) -> anyhow::Result<Response> {
        let (host, port) = host_and_port(field(form, "target"))?;
        anyhow::ensure!(port.is_some(), "a request needs a port: write HOST:PORT");
        anyhow::ensure!(!field(form, "reason").is_empty(), "a reason is required: go back and enter one");
        let hours: u16 = field(form, "hours").parse().ok().context("the duration must be a whole number of hours")?;
        let plea = Plea { reason: field(form, "reason").to_owned(), life_ms: u64::from(hours) * HOUR_MS };
        let answer = self.subject().await?.why(&host, port, Some(plea)).await?;
        Ok(views::message(self.branding().await, StatusCode::OK, "Access request", &answer))
    }
}

fn field<'a>(fields: &'a Fields, name: &str) -> &'a str {
    fields.get(name).map_or("", String::as_str)
}

/// Drops the scheme and path of a pasted link. Sign-in always uses HTTPS.
fn cluster_address(typed: &str) -> &str {
    let rest = typed.trim().trim_start_matches("http://").trim_start_matches("https://");
    rest.split(['/', '?', '#']).next().unwrap_or(rest)
}

fn redirect(url: &str) -> anyhow::Result<Response> {
    let mut moved = response(StatusCode::SEE_OTHER, "text/plain", "");
    moved.headers_mut().insert(header::LOCATION, HeaderValue::from_str(url)?);
    Ok(moved)
}
