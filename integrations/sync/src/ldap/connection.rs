//! An authenticated TLS connection to an LDAP server, and paged searches (RFC 2696) on it.
//!
//! Referrals are never followed: that would send the password to a server that nobody configured.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ldap3::asn1::parse_tag;
use ldap3::controls::{ControlType, PagedResults, RawControl};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapResult, Scope, SearchResult};

use super::entry::Entry;
use super::error::{PASSWORD_POLICY, is_wrong_password};
use super::schema::Query;
use super::{Error, Settings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// OpenLDAP's default limit, and half of Active Directory's.
const PAGE_SIZE: i32 = 500;
const NO_SUCH_OBJECT: u32 = 32;
/// Ends a search whose server never runs out of pages.
const PAGES_MAX: usize = 2_000;

pub(super) struct Connection {
    ldap: Ldap,
    timeout: Duration,
    /// The root DSE, which describes the server. Empty if the server hides it.
    pub root: Entry,
}

impl Connection {
    pub async fn open(url: &str, settings: &Settings) -> Result<Self, Error> {
        // This refuses an empty password, which servers would accept as an anonymous bind.
        let password = crate::config::read_secret(&settings.password_file)?;
        if !settings.wrong_password.may_try(&password, Instant::now()) {
            return Err(Error::WrongPassword(settings.bind_dn.clone()));
        }
        let tls = Arc::new(crate::trust::client_config(settings.ca.as_deref())?);
        // `ldaps` ignores StartTLS, and `ldap` fails if the server refuses it.
        let options = LdapConnSettings::new().set_config(tls).set_starttls(true).set_conn_timeout(CONNECT_TIMEOUT);
        let (driver, mut ldap) = LdapConnAsync::with_settings(options, url)
            .await
            .map_err(|cause| Error::Connect { url: url.to_owned(), cause: Box::new(cause) })?;
        // The driver ends when `ldap` is dropped. If it fails, so does every request.
        selvedge_proto::spawn(driver.drive());
        let explain = RawControl { ctype: PASSWORD_POLICY.to_owned(), crit: false, val: None };
        let result = ldap
            .with_timeout(settings.timeout())
            .with_controls(explain)
            .simple_bind(&settings.bind_dn, &password)
            .await?;
        if result.rc != 0 {
            if is_wrong_password(&result) {
                settings.wrong_password.note(&password, Instant::now());
            }
            return Err(Error::Bind { dn: settings.bind_dn.clone(), result: Box::new(result) });
        }
        let mut connection = Self { ldap, timeout: settings.timeout(), root: Entry::default() };
        let attributes = ["supportedCapabilities", "currentTime", "isSynchronized", "namingContexts"].map(String::from);
        if let Some(root) = connection.entry("", &attributes).await? {
            connection.root = root;
        }
        if connection.root.text("isSynchronized") == Some("FALSE") {
            return Err(Error::Replicating(url.to_owned()));
        }
        Ok(connection)
    }

    /// Passes each entry to `visit`. Succeeds only if the server has returned all of them.
    pub async fn search(
        &mut self,
        query: &Query,
        mut visit: impl FnMut(Entry) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut cookie = Vec::new();
        let mut outcome = Ok(());
        for number in 0..PAGES_MAX {
            let ldap = self.ldap.with_timeout(self.timeout).with_controls(PagedResults { size: PAGE_SIZE, cookie });
            let mut page =
                ldap.streaming_search(&query.base, Scope::Subtree, &query.filter, query.attributes.clone()).await?;
            // Reading on after a failure finds more disabled accounts, and leaves the connection ready for a retry.
            while let Some(item) = page.next().await? {
                if item.is_ref() {
                    if !query.ignore_referrals {
                        outcome = Err(Error::Referral(query.base.clone()));
                    }
                } else if let Err(error) = Entry::parse(item.0).ok_or(Error::Malformed("entry")).and_then(&mut visit) {
                    outcome = Err(error);
                }
            }
            let result = page.finish().await;
            if result.rc != 0 {
                return Err(Error::Search { base: query.base.clone(), result: Box::new(result) });
            }
            cookie = next_cookie(&result, number == 0).ok_or(Error::Malformed("paging control"))?;
            if cookie.is_empty() {
                return outcome;
            }
        }
        Err(Error::Malformed("search result, with too many pages"))
    }

    /// Reads one entry, if it exists.
    pub async fn entry(&mut self, dn: &str, attributes: &[String]) -> Result<Option<Entry>, Error> {
        let ldap = self.ldap.with_timeout(self.timeout);
        let SearchResult(mut items, result) =
            ldap.search(dn, Scope::Base, "(objectClass=*)", attributes.to_vec()).await?;
        if !matches!(result.rc, 0 | NO_SUCH_OBJECT) {
            return Err(Error::Search { base: dn.to_owned(), result: Box::new(result) });
        }
        items.pop().map(|item| Entry::parse(item.0).ok_or(Error::Malformed("entry"))).transpose()
    }

    pub async fn close(mut self) {
        // Unbinding only spares the server's log a lost connection.
        let _ = self.ldap.with_timeout(CONNECT_TIMEOUT).unbind().await;
    }
}

/// Returns an empty cookie after the last page. A server without paging returns everything at once, with no control.
pub(super) fn next_cookie(result: &LdapResult, is_first_page: bool) -> Option<Vec<u8>> {
    let Some(control) = result.ctrls.iter().find(|control| matches!(control.0, Some(ControlType::PagedResults))) else {
        return is_first_page.then(Vec::new);
    };
    let (_, value) = parse_tag(control.1.val.as_deref()?).ok()?;
    value.expect_constructed()?.into_iter().nth(1)?.expect_primitive()
}
