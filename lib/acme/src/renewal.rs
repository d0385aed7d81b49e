//! When to renew a certificate: in the window that its authority suggests, or else after two thirds of its life.
//!
//! **Source** RFC 9773 (ACME Renewal Information, ARI).

use std::time::{Duration, Instant};

use instant_acme::CertificateIdentifier;
use jiff::Timestamp;
use selvedge_proto::identity::sha256;
use selvedge_proto::tls::Identity;
use serde::Deserialize;
use x509_parser::extensions::ParsedExtension;

use crate::client::Client;
use crate::{Deferral, Failure, Settings};

/// How often to ask unless the authority says otherwise, and the bounds on what it says.
const INTERVAL: Duration = Duration::from_hours(6);
const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_hours(24);
/// The wait after a failed request. Also after a renewal, in case the authority wants every certificate replaced at once.
const PAUSE: Duration = Duration::from_hours(1);

/// What the authority has said about the current certificate for one name.
#[derive(Clone, Debug, Default)]
pub struct Renewal {
    certificate: Option<CertificateIdentifier<'static>>,
    suggested_ms: Option<u64>,
    next_request: Option<Instant>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Information {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: String,
    end: String,
}

impl Renewal {
    /// Asks the authority, if it is time to. After an error, the last suggestion still applies.
    pub async fn refresh(&mut self, settings: &Settings, identity: &Identity) -> Result<(), Failure> {
        let Some(id) = identifier(identity).filter(|id| self.should_ask(id, Instant::now())) else { return Ok(()) };
        let outcome = self.ask(settings, &id.to_string()).await;
        let wait = match &outcome {
            Ok(wait) => wait.unwrap_or(INTERVAL).clamp(INTERVAL_MIN, INTERVAL_MAX),
            Err(error) => Deferral::of(error).map_or(PAUSE, |deferral| deferral.wait.max(INTERVAL_MIN)),
        };
        self.next_request = Some(Instant::now() + wait);
        outcome.map(drop)
    }

    /// Returns true if the certificate should be renewed. No suggestion delays that into the last sixth of its life.
    pub fn is_due(&self, identity: &Identity, now_ms: u64) -> bool {
        let suggested_ms = self.suggested_ms.filter(|_| self.certificate == identifier(identity));
        match suggested_ms.zip(identity.validity_ms().ok()) {
            Some((at_ms, (begin_ms, end_ms))) => at_ms.min(end_ms - end_ms.saturating_sub(begin_ms) / 6) <= now_ms,
            None => crate::is_due(identity, now_ms),
        }
    }

    fn should_ask(&mut self, id: &CertificateIdentifier<'static>, now: Instant) -> bool {
        if self.certificate.replace(id.clone()).is_some_and(|before| before != *id) {
            self.suggested_ms = None;
            self.next_request = Some(now + PAUSE);
        }
        self.next_request.is_none_or(|next| next <= now)
    }

    /// Returns the response's `Retry-After`.
    async fn ask(&mut self, settings: &Settings, id: &str) -> Result<Option<Duration>, Failure> {
        let client = Client::new(settings)?;
        let (directory, _) = client.get::<Directory>(&settings.directory).await?;
        let Some(url) = directory.renewal_info else { return Ok(None) };
        let (information, wait) = client.get::<Information>(&format!("{}/{id}", url.trim_end_matches('/'))).await?;
        let at_ms = information.suggested_window.pick_ms(id).ok_or("the CA suggested an invalid renewal window")?;
        self.suggested_ms = Some(at_ms);
        Ok(wait)
    }
}

impl Window {
    /// Derives the moment from the certificate, so that every process picks the same one.
    fn pick_ms(&self, id: &str) -> Option<u64> {
        let ms = |text: &str| u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok();
        let start_ms = ms(&self.start)?;
        let length_ms = ms(&self.end)?.checked_sub(start_ms)?;
        let hash = u64::from_be_bytes(*sha256(id.as_bytes()).first_chunk()?);
        Some(start_ms + hash.checked_rem(length_ms)?)
    }
}

/// How ARI names a certificate; none if it has no authority key identifier.
pub(crate) fn identifier(identity: &Identity) -> Option<CertificateIdentifier<'static>> {
    let (_, leaf) = x509_parser::parse_x509_certificate(identity.chain().first()?).ok()?;
    let key = leaf.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    })?;
    Some(CertificateIdentifier::new(key.0.into(), leaf.raw_serial().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Valid for the first ninety days of 1970.
    fn certificate() -> Identity {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::new(["a.example".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = rcgen::date_time_ymd(1970, 4, 1);
        params.serial_number = Some(0x8765_4321_u64.into());
        params.use_authority_key_identifier_extension = true;
        Identity::from_pem(&(params.self_signed(&key).unwrap().pem() + &key.serialize_pem())).unwrap()
    }

    #[test]
    fn a_serial_keeps_its_leading_zero_as_in_the_rfc() {
        assert_eq!(identifier(&certificate()).unwrap().serial, "AIdlQyE");
    }

    #[test]
    fn a_suggestion_moves_the_renewal_of_its_own_certificate_but_not_up_to_expiry() {
        let [own, other] = [certificate(), certificate()];
        for (suggested_day, due_day) in [(None, 60), (Some(3), 3), (Some(70), 70), (Some(400), 75)] {
            let suggested_ms = suggested_day.map(|day: u64| day * DAY_MS);
            let renewal = Renewal { certificate: identifier(&own), suggested_ms, next_request: None };
            let first_day =
                |identity: &Identity| (0..90_u64).find(|day| renewal.is_due(identity, day * DAY_MS + 5_000));
            assert_eq!([first_day(&own), first_day(&other)], [Some(due_day), Some(60)]);
        }
    }

    #[test]
    fn the_authority_cannot_have_a_replacement_replaced_at_once() {
        let [first, second] = [certificate(), certificate()].map(|it| identifier(&it).unwrap());
        let mut renewal = Renewal::default();
        let now = Instant::now();
        assert!(renewal.should_ask(&first, now));
        assert!(!renewal.should_ask(&second, now));
        assert!(renewal.should_ask(&second, now + PAUSE));
    }

    #[test]
    fn only_a_window_that_ends_after_its_start_counts() {
        let pick = |end: &str| Window { start: "1970-01-02T00:00:00Z".to_owned(), end: end.to_owned() }.pick_ms("a.b");
        assert!((DAY_MS..2 * DAY_MS).contains(&pick("1970-01-03T01:00:00.000+01:00").unwrap()));
        assert_eq!(["1970-01-02T00:00:00Z", "1970-01-01T00:00:00Z", "soon"].map(pick), [None; 3]);
    }
}
