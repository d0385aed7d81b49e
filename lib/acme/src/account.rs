//! The account at an authority. It is kept for as long as possible, because an external binding may work only once.

use instant_acme::{AccountBuilder, AuthorizationStatus, Error, Identifier, Key, NewAccount, NewOrder, Problem};
use rustls_pki_types::PrivatePkcs8KeyDer;
use selvedge_proto::tls::Identity;
use serde::Deserialize;

use crate::client::Client;
use crate::{Deferral, Failure, Order, Proof, Settings, renewal};

/// An account at an authority.
pub struct Account {
    inner: instant_acme::Account,
    /// Credentials that the caller must store in place of the earlier ones. They are a secret.
    pub new_credentials: Option<String>,
}

impl Account {
    /// Continues with the stored account. Registers a new one if there is none, or if the authority no longer accepts its key.
    pub async fn open(settings: &Settings, stored: Option<&str>) -> Result<Self, Failure> {
        let Some(stored) = stored else { return Self::create(settings).await };
        let (id, key) = parse(stored).ok_or("the stored ACME account is unreadable")?;
        let pair = (Key::from_pkcs8_der(key.clone_key())?, key.clone_key().into());
        let found = builder(settings)?.from_key(pair, settings.directory.clone()).await;
        let inner = match found {
            Ok((inner, _)) => inner,
            Err(Error::Api(problem)) if is_gone(&problem) => return Self::create(settings).await,
            // An authority may refuse the lookup because it has no external binding.
            Err(Error::Api(_)) => builder(settings)?.from_parts(id, key, settings.directory.clone()).await?,
            Err(error) => return Err(error.into()),
        };
        Ok(Self { inner, new_credentials: None })
    }

    /// Like [`Account::open`], for credentials that a thief may have read or replaced. Changes the account's key, or else
    /// registers a new account. Also returns true if the stored account is still ours, and so closed to the thief.
    ///
    /// **Source** RFC 8555, sections 7.3.5 and 7.3.6.
    pub async fn open_with_new_key(settings: &Settings, stored: Option<&str>) -> Result<(Self, bool), Failure> {
        let mut account = Self::open(settings, stored.filter(|stored| parse(stored).is_some())).await?;
        if account.new_credentials.is_some() {
            return Ok((account, false));
        }
        let changed = account.inner.update_key().await;
        match changed {
            Ok(credentials) => {
                account.new_credentials = Some(serde_json::to_string(&credentials)?);
                Ok((account, true))
            }
            Err(error) if is_unsupported(&error) => {
                let new = Self::create(settings).await?;
                // The library does not report whether the authority agreed, so the caller must assume that it did not.
                let _ = account.inner.deactivate().await;
                Ok((new, false))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The account's URL, as CAA records name it.
    pub fn url(&self) -> &str {
        self.inner.id()
    }

    /// Begins an order. Authorities may exempt it from rate limits if it names the certificate that it replaces.
    pub async fn order(&self, hostname: &str, proof: Proof, replaces: Option<&Identity>) -> Result<Order, Failure> {
        let mut order = self.new_order(hostname, replaces).await?;
        let mut authorizations = order.authorizations();
        let mut authorization =
            authorizations.next().await.ok_or("the CA returned an ACME order without an authorisation")??;
        let mut challenge = None;
        if authorization.status == AuthorizationStatus::Pending {
            let offered = authorization.challenge(proof.kind()).ok_or(proof.not_offered())?;
            challenge = Some(offered.key_authorization().digest().as_ref().to_vec());
        }
        Ok(Order { order, proof, challenge })
    }

    async fn create(settings: &Settings) -> Result<Self, Failure> {
        let contact = settings.contact.as_ref().map(|to| format!("mailto:{}", to.trim_start_matches("mailto:")));
        let contact = Vec::from_iter(contact.as_deref());
        let terms_of_service_agreed = settings.agree_to_terms;
        let new = NewAccount { contact: &contact, terms_of_service_agreed, only_return_existing: false };
        let external = settings.external_account()?;
        let (inner, credentials) =
            builder(settings)?.create(&new, settings.directory.clone(), external.as_ref()).await?;
        Ok(Self { inner, new_credentials: Some(serde_json::to_string(&credentials)?) })
    }

    async fn new_order(&self, hostname: &str, replaces: Option<&Identity>) -> Result<instant_acme::Order, Failure> {
        let names = [Identifier::Dns(hostname.to_owned())];
        if let Some(id) = replaces.and_then(renewal::identifier) {
            match self.inner.new_order(&NewOrder::new(&names).replaces(id)).await.map_err(Failure::from) {
                // The authority has no ARI, or the certificate is unknown, replaced already, or another account's.
                Err(error) if Deferral::of(&error).is_none() => {}
                outcome => return outcome,
            }
        }
        Ok(self.inner.new_order(&NewOrder::new(&names)).await?)
    }
}

/// The URL and key in stored credentials. Their directory URL is ignored: only the settings choose the authority.
fn parse(stored: &str) -> Option<(String, PrivatePkcs8KeyDer<'static>)> {
    #[derive(Deserialize)]
    struct Stored {
        id: String,
    }
    let Stored { id } = serde_json::from_str(stored).ok()?;
    let key = serde_json::from_str::<instant_acme::AccountCredentials>(stored).ok()?.private_key().clone_key();
    Key::from_pkcs8_der(key.clone_key()).is_ok().then_some((id, key))
}

fn builder(settings: &Settings) -> Result<AccountBuilder, Failure> {
    Ok(instant_acme::Account::builder_with_http(Box::new(Client::new(settings)?)))
}

fn is_gone(problem: &Problem) -> bool {
    let is_deactivated = problem.detail.as_ref().is_some_and(|detail| detail.contains("deactivated"));
    is_kind(problem, "accountDoesNotExist") || (is_kind(problem, "unauthorized") && is_deactivated)
}

/// Returns true if asking again for a key change would not help.
fn is_unsupported(error: &Error) -> bool {
    match error {
        Error::Str(text) => text.contains("not supported"),
        Error::Api(problem) => {
            problem.status == Some(501)
                || !["badNonce", "rateLimited", "serverInternal"].iter().any(|kind| is_kind(problem, kind))
        }
        _ => false,
    }
}

fn is_kind(problem: &Problem, kind: &str) -> bool {
    problem.r#type.as_deref().and_then(|urn| urn.strip_prefix("urn:ietf:params:acme:error:")) == Some(kind)
}
