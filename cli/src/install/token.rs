//! Reads join tokens, and presents them to brokers.

use anyhow::{Context as _, ensure};
use clap::ValueEnum as _;
use reqwest::Url;
use selvedge_api::enrolment::KeyMade;
use selvedge_domain::join::{self, ADDRESSES_MAX, ALONE, IN_TOKEN};
use selvedge_domain::rows::EnrolKind;
use selvedge_link::enrol::{self, Secret};
use selvedge_proto::https;

use crate::command::people::keys::Kind;
use crate::command::warn;

#[derive(Debug)]
pub struct JoinToken {
    pub(super) kind: Kind,
    pub(super) secret: Secret,
    /// Web listeners, in the order in which they are tried.
    addresses: Vec<String>,
}

/// An enrolment that did not succeed.
pub(super) struct Failure {
    pub(super) error: anyhow::Error,
    /// An answer may have been lost: only the same key can ask for it again.
    pub(super) may_be_enrolled: bool,
}

impl JoinToken {
    /// `endpoints` are URLs, as in a context.
    pub fn new(kind: Kind, endpoints: &[String], secret: &str) -> anyhow::Result<Self> {
        let addresses = endpoints.iter().take(ADDRESSES_MAX).map(|url| address(url)).collect::<Result<_, _>>()?;
        Ok(Self { kind, secret: Secret::parse(secret)?, addresses })
    }

    /// The token for a new secret, made in a context with these `endpoints`.
    pub fn of(kind: Kind, endpoints: &[String], made: &KeyMade) -> anyhow::Result<Self> {
        Self::new(kind, &current(endpoints, &made.endpoints), &made.secret)
    }

    /// Errors do not repeat the text, which is a secret.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let parts = text
            .trim()
            .trim_matches(['"', '\''])
            .split_once('@')
            .and_then(|(kind, rest)| Some((kind, rest.split_once('/')?)));
        let (kind, (addresses, secret)) = parts.context(
            "not a join token, which looks like `connector@HOST:443/svj1.…`; `selvedge key create` prints one",
        )?;
        let kind = Kind::from_str(kind, false).ok().context(
            "the join token begins with an unknown kind of machine: give only the token, `KIND@HOST:443/svj1.…`",
        )?;
        let endpoints: Vec<_> = addresses.split(',').map(|address| format!("https://{address}")).collect();
        ensure!(endpoints.len() <= ADDRESSES_MAX, "a join token has at most {ADDRESSES_MAX} addresses");
        Self::new(kind, &endpoints, &secret.replacen(IN_TOKEN, ALONE, 1))
            .context("the join token is damaged: copy all of it")
    }

    pub fn reveal(&self) -> String {
        join::token(self.enrol_kind(), &self.addresses, self.secret.text())
    }

    /// The line to run on the new machine; with the URL of an install script, it installs the program first.
    pub fn command(&self, install_url: Option<&str>) -> String {
        join::command(&self.reveal(), join::options(self.enrol_kind()), install_url)
    }

    /// How to use the token in a container. It is not repeated, because scripts search the output for it.
    pub fn container_hint(&self) -> Option<String> {
        let options = join::options(self.enrol_kind());
        (self.kind != Kind::Device).then(|| {
            format!("or, in a container: set SELVEDGE_JOIN_TOKEN to that token, and run `join --foreground{options}`")
        })
    }

    fn enrol_kind(&self) -> EnrolKind {
        EnrolKind::named(self.kind.name()).expect("both have the same kinds")
    }

    /// Presents the token at one address after the other, until one accepts it or the cluster refuses it.
    pub(super) async fn present<T>(&self, mut at: impl AsyncFnMut(&str) -> anyhow::Result<T>) -> Result<T, Failure> {
        let (mut last, mut may_be_enrolled) = (None, false);
        for address in &self.addresses {
            if let Some(error) = last.take() {
                warn(format_args!("{error}; trying `{address}`"));
            }
            let error = match at(address).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            match error.downcast_ref() {
                Some(enrol::Error::Refused { status: 400..=428, .. }) => {
                    return Err(Failure { error, may_be_enrolled });
                }
                Some(enrol::Error::Web(
                    https::Error::Unreachable { .. }
                    | https::Error::WrongCluster { .. }
                    | https::Error::Handshake { .. },
                )) => {}
                _ => may_be_enrolled = true,
            }
            last = Some(error);
        }
        Err(Failure {
            error: last.unwrap_or_else(|| anyhow::anyhow!("the join token has no address")),
            may_be_enrolled,
        })
    }
}

/// A context's endpoints, with the cluster's own ahead of DNS names that it does not advertise. Such a name may be a
/// former one, or that of a load balancer, and then the only one that a new machine can reach.
fn current(saved: &[String], advertised: &[String]) -> Vec<String> {
    let name = |url: &str| Url::parse(url).ok().and_then(|url| url.domain().map(str::to_owned));
    let names: Vec<String> = advertised.iter().filter_map(|url| name(url)).collect();
    let (mut endpoints, aliases): (Vec<String>, Vec<String>) =
        saved.iter().cloned().partition(|url| names.is_empty() || name(url).is_none_or(|name| names.contains(&name)));
    if endpoints.iter().any(|url| name(url).is_some_and(|name| names.contains(&name))) {
        endpoints.retain(|url| !is_local(url));
    }
    if !aliases.is_empty() {
        for url in advertised {
            if endpoints.iter().all(|other| address(other).ok() != address(url).ok()) {
                endpoints.push(url.clone());
            }
        }
        endpoints.truncate(ADDRESSES_MAX.saturating_sub(aliases.len()).max(1));
        endpoints.extend(aliases);
    }
    endpoints
}

/// Returns true for an endpoint like the one that `setup --behind` saves for use on the server itself.
pub(super) fn is_local(endpoint: &str) -> bool {
    endpoint.starts_with("https://127.0.0.1:")
}

fn address(endpoint: &str) -> anyhow::Result<String> {
    let url = Url::parse(endpoint).ok();
    let address = url.and_then(|url| Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?)));
    address.context("an address is not HOST:PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> String {
        format!("sv1.{0}.{0}", "A".repeat(43))
    }

    #[test]
    fn a_token_is_read_as_it_was_written() {
        let endpoints = ["https://a.example".to_owned(), "https://[fd00::1]:8443".to_owned()];
        let token = JoinToken::new(Kind::Agent, &endpoints, &secret()).unwrap();
        let text = format!("agent@a.example:443,[fd00::1]:8443/{}", secret().replace("sv1", "svj1"));
        assert_eq!(token.command(None), format!("echo '{text}' | sudo selvedge join -"));
        assert_eq!(JoinToken::parse(&format!(" {text}\r\n")).unwrap().reveal(), text);
    }

    #[test]
    fn a_token_carries_the_current_name_of_a_renamed_server() {
        let advertised = ["https://new.example:443".to_owned(), "https://new.example".to_owned()];
        let old = ["https://old.example".to_owned()];
        assert_eq!(current(&old, &advertised), ["https://new.example:443", "https://old.example"]);
        let many: Vec<String> = (0..ADDRESSES_MAX).map(|number| format!("https://b{number}.example")).collect();
        assert_eq!(current(&old, &many)[ADDRESSES_MAX - 1], old[0], "it may be a load balancer's name");
        assert_eq!(current(&old, &[]), old, "an earlier build advertises nothing");
        let behind = ["https://new.example".to_owned(), "https://127.0.0.1:8444".to_owned()];
        assert_eq!(current(&behind, &advertised), ["https://new.example"]);
        for kept in ["https://new.example:8443", "https://192.0.2.1"] {
            assert_eq!(current(&[kept.to_owned()], &advertised), [kept]);
        }
    }

    #[test]
    fn a_damaged_token_is_refused_without_being_repeated() {
        let secret = secret();
        for (text, why) in [
            (secret.clone(), "not a join token"),
            (format!("router@a.example:443/{secret}"), "unknown kind"),
            (format!("agent@/{secret}"), "not HOST:PORT"),
            (format!("agent@{}a/{secret}", "a,".repeat(ADDRESSES_MAX)), "at most"),
            (format!("agent@a.example:443/{}", &secret[..80]), "copy all of it"),
        ] {
            let said = format!("{:#}", JoinToken::parse(&text).unwrap_err());
            assert!(said.contains(why) && !said.contains("AAAA"), "{said}");
        }
    }
}
