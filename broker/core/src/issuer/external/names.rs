//! Name comparison and name constraints (RFC 5280, sections 7.1 and 4.2.1.10).

use std::collections::BTreeSet;
use std::net::IpAddr;

use x509_parser::prelude::{AttributeTypeAndValue, GeneralName, GeneralSubtree, X509Certificate, X509Name};

use super::Refusal;

/// Ignores string types, ASCII case and repeated spaces: some signers encode a subject again.
pub(super) fn are_equal(one: &X509Name<'_>, other: &X509Name<'_>) -> bool {
    canonical(one) == canonical(other)
}

pub(super) fn check_trust_domain(authority: &X509Certificate<'_>, trust_domain: &str) -> Result<(), Refusal> {
    let uri = format!("spiffe://{trust_domain}");
    check(authority, &GeneralName::URI(&uri), &format!("the trust domain (`URI:{trust_domain}`)"))
}

pub(super) fn check_host(authority: &X509Certificate<'_>, host: &str) -> Result<(), Refusal> {
    let octets = match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => address.octets().to_vec(),
        Ok(IpAddr::V6(address)) => address.octets().to_vec(),
        Err(_) => return check(authority, &GeneralName::DNSName(host), &format!("a broker's host (`DNS:{host}`)")),
    };
    check(authority, &GeneralName::IPAddress(&octets), &format!("a broker's address (`IP:{host}`)"))
}

pub(super) fn check_subordinate(authority: &X509Certificate<'_>, below: &X509Certificate<'_>) -> Result<(), Refusal> {
    let subject = below.subject();
    check(authority, &GeneralName::DirectoryName(subject.clone()), &format!("the subject `{subject}`"))?;
    let Some(names) = below.subject_alternative_name().map_err(|_| Refusal::Malformed)? else { return Ok(()) };
    names.value.general_names.iter().try_for_each(|name| check(authority, name, &format!("`{name}` in `{subject}`")))
}

fn check(authority: &X509Certificate<'_>, name: &GeneralName<'_>, description: &str) -> Result<(), Refusal> {
    let Some(constraints) = authority.name_constraints().map_err(|_| Refusal::Malformed)? else { return Ok(()) };
    let compare = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<bool> {
        subtrees.iter().flatten().filter_map(|subtree| is_within(name, &subtree.base)).collect()
    };
    let permitted = compare(&constraints.value.permitted_subtrees);
    let excluded = compare(&constraints.value.excluded_subtrees);
    if (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true) {
        return Ok(());
    }
    Err(Refusal::NameConstraint(authority.subject().to_string(), description.to_owned()))
}

/// Returns `None` if the constraint is for another type of name.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    Some(match (name, base) {
        (GeneralName::DNSName(host), GeneralName::DNSName(base)) => {
            base.is_empty() || matches_host(host, base) || matches_host(host, &format!(".{base}"))
        }
        (GeneralName::URI(uri), GeneralName::URI(base)) => {
            let host = uri.split_once("://").and_then(|(_, rest)| rest.split(['/', ':']).next());
            host.is_some_and(|host| matches_host(host, base))
        }
        (GeneralName::IPAddress(address), GeneralName::IPAddress(base)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            address.len() == network.len()
                && address
                    .iter()
                    .zip(network)
                    .zip(mask)
                    .all(|((address, network), mask)| (address ^ network) & mask == 0)
        }
        (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => {
            canonical(name).starts_with(&canonical(base))
        }
        _ => return None,
    })
}

/// A leading dot matches subdomains only; anything else matches one host.
fn matches_host(host: &str, base: &str) -> bool {
    if base.starts_with('.') {
        host.to_ascii_lowercase().ends_with(&base.to_ascii_lowercase())
    } else {
        host.eq_ignore_ascii_case(base)
    }
}

fn canonical(name: &X509Name<'_>) -> Vec<BTreeSet<(String, Vec<u8>)>> {
    let attribute = |attribute: &AttributeTypeAndValue<'_>| {
        let words: Vec<&[u8]> =
            attribute.as_slice().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
        (attribute.attr_type().to_id_string(), words.join(&b' ').to_ascii_lowercase())
    };
    name.iter().map(|part| part.iter().map(attribute).collect()).collect()
}
