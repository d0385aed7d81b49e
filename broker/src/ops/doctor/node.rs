//! Checks this broker's identity: its data directory, its certificates, and the issuer's keys on this disk.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use selvedge_cluster::at_rest::AtRest;
use selvedge_domain::rows::{BrokerRole, WebCertificate};
use selvedge_domain::words::span;
use selvedge_proto::cause::describe;
use selvedge_proto::identity::{self, Kind, SpiffeId};
use selvedge_proto::tls::{self, Identity};
use selvedge_storage::inspect;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::Report;
use crate::config::{Config, Valid};
use crate::issuer::{self, Issuer};
use crate::node::{Home, identity_path};
use crate::secrets::SealingKey;

/// Data directory and membership.
const DIRECTORY: &str = "SE0302";
/// A data directory that may lack the latest writes.
const COPY: &str = "SE0121";
/// The broker's certificate.
const CERTIFICATE: &str = "SE0401";
/// The web listener's certificate.
const WEB: &str = "SE0402";
/// The issuer's keys.
const ISSUER: &str = "SE0409";

/// What the other checks need to know about the broker.
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) boot: u64,
    pub(super) home: Home,
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) running: Option<u32>,
    pub(super) is_issuer: bool,
    /// Why the broker's own sealing key cannot be used, if it has one.
    pub(super) sealing_key: Result<(), String>,
}

pub(super) fn examine(config: &Valid<Config>, report: &mut Report) -> Option<Node> {
    let dir = &config.data_dir;
    let found = match inspect::identity(dir) {
        Ok(found) => found,
        Err(_) if !dir.exists() => {
            let next = "create a cluster with `selvedge cluster init`, or join one with `selvedge cluster join`";
            report.error(DIRECTORY, "data directory", format!("`{}` does not exist", dir.display()), next);
            return None;
        }
        Err(error) => {
            let next = "see the runbook before you change anything in the directory";
            report.error(error.code().unwrap_or(DIRECTORY), "data directory", describe(&error), next);
            return None;
        }
    };
    if let Ok(mode) = std::fs::metadata(dir).map(|metadata| metadata.permissions().mode() & 0o777)
        && mode & 0o077 != 0
    {
        let message = format!("`{}` is accessible to users other than its owner (mode {mode:o})", dir.display());
        report.warn(DIRECTORY, "data directory", message, format!("chmod 700 {}", dir.display()));
    }
    let home = match Home::load(config) {
        Ok(home) => home,
        Err(error @ crate::node::Error::Damaged(..)) => {
            report.error(selvedge_proto::state_file::CODE, "data directory", describe(&error), "see the runbook");
            return None;
        }
        Err(error) => {
            let next = "run `selvedge cluster init` or `selvedge cluster join`; an interrupted join continues where \
                        it stopped";
            report.error(DIRECTORY, "data directory", describe(&error), next);
            return None;
        }
    };
    let cluster_id = u128::from_be_bytes(home.anchors.cluster_id());
    if found.cluster_id != Some(cluster_id) {
        let stored = found.cluster_id.map_or("none".to_owned(), |id| format!("{id:032x}"));
        let message = format!(
            "the directory belongs to cluster `{stored}`, but its CA certificates belong to `{cluster_id:032x}`"
        );
        report.error("SE0117", "data directory", message, "restore the whole data directory from a single backup");
        return None;
    }
    let running = inspect::holder(dir);
    let state = running.map_or("not in use".to_owned(), |pid| format!("in use by process {pid}"));
    let message = format!("node {} of cluster {cluster_id:032x}, boot {}; {state}", found.node_id, found.boot);
    if found.copied {
        let next = "let this broker catch up before you move another broker; if it does not start, see the runbook";
        report.warn(COPY, "data directory", format!("{message}; the directory is a copy"), next);
    } else {
        report.fine(DIRECTORY, "data directory", message);
    }

    let now_ms = (tls::system_time())();
    let identity = certificate(config, &home, found.node_id, now_ms, report).map(Arc::new);
    let keys = issuer(config, report);
    if home.roles.contains(&BrokerRole::Web) {
        web(config, keys, now_ms, report);
    }
    let is_issuer = keys == Keys::Usable;
    let sealing_key = SealingKey::load(&config.node_dir(), &config.issuer_seal());
    let sealing_key =
        sealing_key.map(drop).map_err(|error| format!("cannot use this broker's sealing key: {}", describe(&error)));
    Some(Node { id: found.node_id, boot: found.boot, home, identity, running, is_issuer, sealing_key })
}

fn certificate(config: &Valid<Config>, home: &Home, node: u64, now_ms: u64, report: &mut Report) -> Option<Identity> {
    let path = identity_path(config);
    let again = "join this broker again with a new join token";
    let identity = match Identity::load(&path) {
        Ok(identity) => identity,
        Err(error @ tls::Error::Exposed { .. }) => {
            let next = format!(
                "chmod 600 {}; if other users have access to this machine, replace this broker",
                path.display()
            );
            report.error(CERTIFICATE, "certificate", describe(&error), next);
            return None;
        }
        Err(error) => {
            report.error(CERTIFICATE, "certificate", describe(&error), again);
            return None;
        }
    };
    let validity = identity.validity_ms();
    let (begin_ms, end_ms) = match validity {
        Ok(validity) => validity,
        Err(error) => {
            report.error(CERTIFICATE, "certificate", describe(&error), again);
            return None;
        }
    };
    // The chain is verified at a time within its validity, to tell expiry apart from everything else.
    let within_ms = now_ms.clamp(begin_ms, end_ms.saturating_sub(1));
    let peer = match identity::peer(identity.chain(), &home.anchors, tls::BROKERS, within_ms) {
        Ok(peer) => peer,
        Err(identity::Error::Retired) => {
            let next = "start the broker: it exchanges the certificate once it reaches the others";
            report.warn(CERTIFICATE, "certificate", "issued by a CA that has since been replaced", next);
            return Some(identity);
        }
        Err(error) => {
            let message = format!("`{}` does not chain to this cluster's CA: {}", path.display(), describe(&error));
            report.error(CERTIFICATE, "certificate", message, again);
            return Some(identity);
        }
    };
    let own = SpiffeId::new(home.anchors.trust_domain(), Kind::Broker, &node.to_string());
    if own.as_ref().ok() != Some(&peer.id) {
        let message = format!("`{}` is for `{}`, but this is node {node}", path.display(), peer.id);
        report.error(CERTIFICATE, "certificate", message, again);
        return Some(identity);
    }
    let names = names(&identity);
    if !names.iter().any(|name| covers(name, &config.host)) {
        // Machines verify a broker by its SPIFFE ID, so the old name is harmless.
        let message = format!(
            "issued for `{}`; it keeps working, and gets the name `{}` at its next renewal",
            names.join("`, `"),
            config.host
        );
        report.note(CERTIFICATE, "certificate", message);
    }
    let lifetime_ms = end_ms.saturating_sub(begin_ms);
    if now_ms >= end_ms {
        let message = format!("expired {} ago", span(now_ms - end_ms));
        let next = "start the broker: it renews the certificate if it is an issuer or the expiry was less than 30 \
            days ago; otherwise, join it again";
        report.error(CERTIFICATE, "certificate", message, next);
    } else if now_ms < begin_ms {
        let message = format!("not valid for another {}", span(begin_ms - now_ms));
        report.error(
            CERTIFICATE,
            "certificate",
            message,
            "correct this machine's clock, or else cluster time (SE0155)",
        );
    } else if end_ms - now_ms < lifetime_ms / 3 {
        let message = format!("{} of {} left; renewal is overdue", span(end_ms - now_ms), span(lifetime_ms));
        report.warn(
            CERTIFICATE,
            "certificate",
            message,
            "check that this broker can reach a broker with the `issuer` role; see this broker's log for the \
             renewal error",
        );
    } else {
        report.fine(CERTIFICATE, "certificate", format!("`{}`, {} left", peer.id, span(end_ms - now_ms)));
    }
    Some(identity)
}

/// The issuer's keys on this disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    None,
    Usable,
    Unusable,
}

fn issuer(config: &Valid<Config>, report: &mut Report) -> Keys {
    match Issuer::open(&config.issuer_dir(), &config.issuer_seal()) {
        Ok(issuer) if !issuer.holds(issuer.anchors().signing_serial()) => {
            let next = "start this broker and another issuer, which passes the keys on";
            report.warn(ISSUER, "issuer", issuer::Error::NoKeys.to_string(), next);
            Keys::Usable
        }
        Ok(_) => {
            report.fine(ISSUER, "issuer", "this broker holds the CA keys and can decrypt them");
            Keys::Usable
        }
        Err(issuer::Error::Missing(_)) => {
            report.note(ISSUER, "issuer", "this broker is not an issuer");
            Keys::None
        }
        Err(error) => {
            let next = "restore the broker's seal (`seal.file`, `seal.env`); until then, it cannot sign certificates";
            report.error(ISSUER, "issuer", describe(&error), next);
            Keys::Unusable
        }
    }
}

fn web(config: &Valid<Config>, keys: Keys, now_ms: u64, report: &mut Report) {
    let Some(files) = config.web_files() else {
        if keys == Keys::None {
            let next = "set `web.certificate` and `web.key`";
            report.error(WEB, "web certificate", "none configured, and this broker is not an issuer", next);
        }
        return;
    };
    let next = "replace both files; the broker loads them within seconds, or at once on `selvedge config reload`";
    let identity = match Identity::load_files(&files.certificate, &files.key) {
        Ok(identity) => identity,
        Err(error) => return report.error(WEB, "web certificate", describe(&error), next),
    };
    let (begin_ms, end_ms) = match identity.validity_ms() {
        Ok(validity) => validity,
        Err(error) => return report.error(WEB, "web certificate", describe(&error), next),
    };
    let advertised = config.web.advertised();
    let host = advertised.rsplit_once(':').map_or(&*advertised, |(host, _)| host).trim_matches(['[', ']']);
    let names = names(&identity);
    if now_ms >= end_ms || now_ms < begin_ms {
        report.error(WEB, "web certificate", "expired or not yet valid", next);
    } else if !names.iter().any(|name| covers(name, host)) {
        let message = format!("valid for `{}`, but the web listener is advertised as `{host}`", names.join("`, `"));
        report.warn(WEB, "web certificate", message, next);
    } else if end_ms - now_ms < (end_ms - begin_ms) / 5 {
        report.warn(WEB, "web certificate", format!("expires in {}", span(end_ms - now_ms)), next);
    } else {
        report.fine(WEB, "web certificate", format!("for `{host}`, {} left", span(end_ms - now_ms)));
    }
}

/// Reports what an issuer serves without certificate files. The certificate from ACME is in the state, whichever broker
/// has ordered it.
pub(super) fn web_without_files(config: &Valid<Config>, node: &Node, stored: Option<&AtRest>, report: &mut Report) {
    const CHECK: &str = "web certificate";
    const OWN: &str = "using a certificate from the cluster's CA, which clients verify with the cluster fingerprint";
    if !node.is_issuer || !node.home.roles.contains(&BrokerRole::Web) || config.web_files().is_some() {
        return;
    }
    let hosts = config.web_hosts();
    match stored.and_then(|stored| stored.state.rows::<WebCertificate>().find(|row| hosts.first() == Some(&row.name))) {
        Some(row) if config.acme.is_some() && !row.error.is_empty() => {
            let message = format!("the last ACME order for `{}` failed: {}", row.name, row.error);
            report.warn(WEB, CHECK, message, "correct the cause; `systemctl restart selvedge-broker` retries at once");
        }
        Some(row) if !row.authority.is_empty() => {
            let age = span((tls::system_time())().saturating_sub(row.issued_ms));
            report.fine(WEB, CHECK, format!("for `{}`, issued {age} ago over ACME by {}", row.name, row.authority));
        }
        _ if config.acme.is_some() => report.note(WEB, CHECK, format!("none from ACME yet: {OWN}")),
        _ => report.fine(WEB, CHECK, format!("none configured: {OWN}")),
    }
}

/// Names and addresses in a leaf certificate.
fn names(identity: &Identity) -> Vec<String> {
    let Some(leaf) = identity.chain().first() else { return Vec::new() };
    let Ok((_, leaf)) = X509Certificate::from_der(leaf) else { return Vec::new() };
    let Ok(Some(names)) = leaf.subject_alternative_name() else { return Vec::new() };
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes).ok().map(|ip| std::net::Ipv4Addr::from(ip).to_string()),
            _ => <[u8; 16]>::try_from(*bytes).ok().map(|ip| std::net::Ipv6Addr::from(ip).to_string()),
        },
        _ => None,
    };
    names.value.general_names.iter().filter_map(name).collect()
}

/// **Source** RFC 6125, 6.4.3: a wildcard stands for one label, the leftmost.
fn covers(pattern: &str, host: &str) -> bool {
    let (pattern, host) = (pattern.to_ascii_lowercase(), host.to_ascii_lowercase());
    match pattern.strip_prefix("*.") {
        Some(rest) => host.split_once('.').is_some_and(|(_, domain)| domain == rest),
        None => pattern == host,
    }
}

#[cfg(test)]
mod tests {
    use super::covers;

    #[test]
    fn a_wildcard_covers_one_label() {
        assert!(covers("a.example", "A.example") && covers("*.example", "a.example"));
        assert!(!covers("*.example", "b.a.example") && !covers("*.example", "example") && !covers("a.example", "b"));
    }
}
