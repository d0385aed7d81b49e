//! Gives the sign-in pages access to mail, the certificate and the downloads.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::HeaderMap;
use futures::future::BoxFuture;
use selvedge_broker_identity::{AccountWarning, ClientSetup, RecoveryMail, Services};
use selvedge_broker_jobs::JobsContext;
use selvedge_broker_jobs::notify::{self, Address, Link, Message};

use crate::download;

pub(crate) struct SignInServices(pub Arc<JobsContext>);

impl Services for SignInServices {
    fn public_name(&self) -> &str {
        &self.0.public.name
    }

    fn is_trusted(&self) -> bool {
        self.0.is_trusted()
    }

    fn client_setup<'a>(&'a self, headers: &'a HeaderMap) -> BoxFuture<'a, ClientSetup> {
        Box::pin(download::client_setup(&self.0, headers))
    }

    fn has_mail(&self) -> bool {
        notify::has_mail(&self.0.cluster.state())
    }

    fn mail_recovery(&self, RecoveryMail { address, title, lines, url }: RecoveryMail) {
        let Ok(address) = address.parse::<Address>() else { return };
        let message =
            Message { title, lines, link: Some(Link { label: "Choose a new password", url }), ..Message::default() };
        if let Err(error) = notify::mail(&self.0, vec![(address, message)]) {
            tracing::warn!(%error, "cannot queue mail about a forgotten password");
        }
    }

    fn mail(&self, AccountWarning { user, invited_as, title, lines, account_url }: AccountWarning) {
        if !notify::has_mail(&self.0.cluster.state()) {
            return;
        }
        let link = Some(Link { label: "Your account", url: account_url });
        let message = Message { title, lines, link, ..Message::default() };
        let addresses = [invited_as.parse::<Address>().ok(), notify::address_of(&user)];
        let addresses: BTreeSet<Address> = addresses.into_iter().flatten().collect();
        let mails = addresses.into_iter().map(|address| (address, message.clone())).collect();
        if let Err(error) = notify::mail(&self.0, mails) {
            tracing::warn!(%error, "cannot queue mail about a changed account");
        }
    }
}
