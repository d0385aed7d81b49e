//! Asks a broker for a credential that a server accepts.

use std::sync::Arc;

use selvedge_link::stream::Answer;
use selvedge_proto::control::{self, from_end};
use selvedge_types::name::Host;
use serde::{Deserialize, Serialize};

use crate::source::{Own, another_answer, ask};
use crate::{Client, Error};

/// Which credential is wanted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CredentialRequest {
    /// `ssh`, `kubernetes` or `postgres`.
    pub kind: String,
    /// The server.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Empty for Kubernetes.
    pub account: String,
    /// A certificate request for the user's key, in DER; empty for Kubernetes.
    pub csr: Vec<u8>,
}

/// A broker's answer.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Issuance {
    /// A certificate or token.
    Issued {
        /// As the user's program reads it.
        text: String,
        /// How long it is valid.
        life_ms: u64,
    },
    /// With the reason, for the user.
    Refused(String),
    /// The host is not an application with this kind of credential that the user may reach.
    NotApplicable,
}

impl Client {
    /// Requests a credential. Brokers are not asked about public names.
    pub async fn credential(&self, request: &CredentialRequest) -> Result<Issuance, Error> {
        match Host::parse(&request.host) {
            Ok(host) if self.is_private(&host).await? => {
                self.ask(
                    |own: Arc<Own>| async move { own.credential(request).await },
                    |guest| guest.credential(request),
                )
                .await
            }
            _ => Ok(Issuance::NotApplicable),
        }
    }
}

impl Own {
    pub(crate) async fn credential(&self, request: &CredentialRequest) -> Result<Issuance, Error> {
        let CredentialRequest { kind, host, port, account, csr } = request.clone();
        let wanted = control::CredentialRequest { request: 0, kind, host, port: port.into(), account, csr };
        let question =
            |request| from_end::Message::CredentialRequest(control::CredentialRequest { request, ..wanted.clone() });
        let mut outcome = Err(Error::Detached("no broker is connected".to_owned()));
        for link in &self.links.usable() {
            outcome = match ask(link, question).await {
                Ok(Answer::Credential(answer)) if answer.try_another_broker => Ok(Issuance::Refused(answer.refusal)),
                Ok(Answer::Credential(answer)) if !answer.refusal.is_empty() => {
                    return Ok(Issuance::Refused(answer.refusal));
                }
                Ok(Answer::Credential(answer)) if answer.credential.is_empty() => return Ok(Issuance::NotApplicable),
                Ok(Answer::Credential(answer)) => {
                    return Ok(Issuance::Issued { text: answer.credential, life_ms: answer.life_ms });
                }
                Ok(_) => Err(another_answer()),
                Err(error) => Err(error),
            };
        }
        outcome
    }
}
