//! The status of the certificate that browsers get.

use selvedge_api::cluster::CertificateView;
use selvedge_api::health::{Finding, FindingKind, Subject};

use super::certificate_ends;
use crate::JobsContext;
use crate::certificate::acme::{is_deferred, is_wanted};

/// Time left on the certificate that needs attention.
const LEFT_MS_MIN: u64 = 7 * 24 * 3_600_000;

/// The source and expiry of the certificate, and why its order fails.
pub fn view(context: &JobsContext) -> CertificateView {
    let own_ms = context.certificates.get().map(|certificates| certificates.end_ms());
    let (source, ends_ms) = match context.public.end_ms() {
        Some(end_ms) if !context.has_valid_files() => ("acme", Some(end_ms)),
        _ if context.has_files() => ("files", own_ms),
        _ => ("issuer", own_ms),
    };
    let settings =
        context.site.acme.as_ref().filter(|settings| !context.has_valid_files() && is_wanted(context, Some(settings)));
    let error = context.public.row().map(|row| row.error).filter(|error| settings.is_some() && !error.is_empty());
    CertificateView { name: context.public.name.clone(), source: source.to_owned(), ends_ms, error }
}

pub(crate) fn findings(context: &JobsContext, broker: &str, now_ms: u64) -> Option<Finding> {
    let CertificateView { name, source, ends_ms, error } = view(context);
    if crate::certificate::front::is_awaited(context) {
        let message = format!("no certificate for `{name}` yet: no connection has come through the web server");
        let next = "install the configuration that `selvedge setup --behind` prints, and open the console";
        return Some(Finding::new(FindingKind::AcmeFailed, Subject::Named(&name), message, next));
    }
    if let Some(error) = error {
        let message = format!("cannot obtain a certificate for `{name}`: {error}");
        let next = match context.site.acme.as_ref().is_some_and(|settings| is_deferred(context, settings)) {
            true => {
                "wait: brokers retry at that time; or change `acme.directory`, or set `web.certificate` and `web.key`"
            }
            false => {
                "fix the cause, then restart a broker to retry immediately; or set `web.certificate` and `web.key`"
            }
        };
        return Some(Finding::new(FindingKind::AcmeFailed, Subject::Named(&name), message, next));
    }
    let next = match source.as_str() {
        // Some authorities issue certificates for a few days only.
        "acme" if context.site.acme.is_some() => return None,
        "acme" => "make sure that a running broker has `acme.agree_to_terms = true`",
        _ => "replace the files `web.certificate` and `web.key`; the broker loads them within seconds",
    };
    let end_ms = ends_ms.filter(|end_ms| *end_ms < now_ms + LEFT_MS_MIN)?;
    Some(certificate_ends(&format!("web listener of broker `{broker}`"), end_ms, now_ms, next))
}
