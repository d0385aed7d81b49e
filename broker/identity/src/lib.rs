//! Sign-in: with OpenID Connect, SAML, GitHub or a local account, and the pages that users see on the way.
//!
//! Provisioning users belongs to `selvedge_broker_scim`; serving the routes belongs to `selvedge_broker_web`.

pub mod login;
pub mod oidc;
pub mod saml;
#[doc(hidden)]
pub mod testing;

use std::ops::Deref;
use std::sync::Arc;

use axum::http::HeaderMap;
use futures::future::BoxFuture;
use selvedge_broker_context::BrokerContext;
use selvedge_domain::rows::User;
use selvedge_domain::spec;
use tokio::sync::Semaphore;

pub use login::applications::ClientSetup;

/// Logins through identity providers or with local accounts, by outcome (`done`, `refused` here, `failed` at the provider, `ended` because the
/// provider no longer confirms them).
pub const LOGINS_TOTAL: &str = "selvedge_logins_total";

type Route = selvedge_broker_context::route::Route<IdentityContext>;

/// The state of sign-in. Dereferences to the handles that all parts share.
pub struct IdentityContext {
    broker: Arc<BrokerContext>,
    /// Identity providers with OpenID Connect.
    pub providers: Arc<oidc::Providers>,
    /// Identity providers with SAML.
    pub saml: Arc<saml::Providers>,
    services: Box<dyn Services>,
    /// Password hashes that are computed at a time.
    hashers: Arc<Semaphore>,
    logouts: login::recheck::Logouts,
}

/// What the sign-in pages need from the other parts of the broker.
pub trait Services: Send + Sync {
    /// The host name in the cluster's public URL.
    fn public_name(&self) -> &str;

    /// Returns true if browsers can be expected to trust the certificate of the public name.
    fn is_trusted(&self) -> bool;

    /// How a visitor gets the client on the device that they are using.
    fn client_setup<'a>(&'a self, headers: &'a HeaderMap) -> BoxFuture<'a, ClientSetup>;

    /// Queues the warning, if the cluster has a mail server.
    fn mail(&self, warning: AccountWarning);

    /// Returns true if the cluster has a mail server.
    fn has_mail(&self) -> bool;

    /// Queues the mail, if its address is valid.
    fn mail_recovery(&self, mail: RecoveryMail);
}

/// Tells a user about a change to their account.
pub struct AccountWarning {
    /// The recipient.
    pub user: User,
    /// The address of the first invitation. It gets the mail too, so that a directory cannot divert the warning.
    pub invited_as: String,
    /// The subject.
    pub title: String,
    /// The text.
    pub lines: Vec<String>,
    /// The URL of the user's account page.
    pub account_url: String,
}

/// A link with which a user replaces a forgotten password.
pub struct RecoveryMail {
    /// The only recipient.
    pub address: String,
    /// The subject.
    pub title: String,
    /// The text.
    pub lines: Vec<String>,
    /// The link.
    pub url: String,
}

impl IdentityContext {
    /// Creates the state of sign-in.
    pub fn new(
        broker: Arc<BrokerContext>,
        providers: Arc<oidc::Providers>,
        saml: Arc<saml::Providers>,
        services: Box<dyn Services>,
    ) -> Arc<Self> {
        metrics::describe_counter!(LOGINS_TOTAL, "sign-ins, by outcome");
        for outcome in ["done", "refused", "failed", "ended"] {
            metrics::counter!(LOGINS_TOTAL, "outcome" => outcome).increment(0);
        }
        Arc::new(Self {
            broker,
            providers,
            saml,
            services,
            hashers: Arc::new(Semaphore::new(login::HASHERS_MAX)),
            logouts: Default::default(),
        })
    }

    /// The address to which identity providers send the browser back.
    pub fn redirect_uri(&self, settings: &spec::Directory) -> String {
        let path = if settings.is_saml() { "saml" } else { "callback" };
        format!("{}/login/{path}", self.public_url)
    }
}

impl Deref for IdentityContext {
    type Target = Arc<BrokerContext>;

    fn deref(&self) -> &Self::Target {
        &self.broker
    }
}
