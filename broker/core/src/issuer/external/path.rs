//! Builds and validates the path from an intermediate to an external root (RFC 5280, section 6).
//!
//! webpki cannot do this: it rejects URI and directory name constraints, ignores the root's expiry and path length,
//! and does not say which certificate is at fault.

use selvedge_proto::identity::Role;
use selvedge_proto::tls;
use x509_parser::prelude::{ASN1Time, ParsedExtension, X509Certificate, X509Version};

use super::{Refusal, Requirements, names, subject_key_id};

/// Maximum number of certificates in a path, including the intermediate and the root.
const PATH_MAX: usize = 6;
/// Bounds the search among cross-signed CAs.
const SIGNATURES_MAX: usize = 128;
/// How far the signer's clock may be ahead.
const SKEW_MS_MAX: u64 = 5 * 60_000;

/// Never empty; starts with the intermediate.
type Path<'a> = Vec<&'a X509Certificate<'a>>;

/// Returns the valid path for the key of `own` that expires last.
pub(super) fn find<'a>(
    pool: &'a [X509Certificate<'a>],
    own: &X509Certificate<'_>,
    role: Role,
    required: &Requirements<'_>,
) -> Result<Path<'a>, Refusal> {
    let has_subject = |certificate: &X509Certificate<'_>| names::are_equal(certificate.subject(), own.subject());
    let mut refusal =
        if pool.iter().any(has_subject) { Refusal::WrongKey(role.as_str()) } else { Refusal::Missing(role.as_str()) };
    let mut partial: Vec<Path<'a>> = Vec::new();
    for certificate in pool.iter().filter(|certificate| certificate.public_key().raw == own.public_key().raw) {
        if names::are_equal(certificate.issuer(), own.issuer()) {
            refusal = Refusal::OwnRoot(subject(certificate));
        } else if has_subject(certificate) {
            partial.push(vec![certificate]);
        } else {
            refusal = Refusal::Subject(subject(own), subject(certificate));
        }
    }
    if partial.is_empty() {
        return Err(refusal);
    }
    let mut complete = complete(pool, partial)?;
    complete.sort_by_key(|path| (not_after_ms(path), path[0].validity().not_before.timestamp()));
    let mut best = None;
    for path in complete {
        match (0..path.len()).try_for_each(|index| validate(path[index], &path[..index], role, required)) {
            Ok(()) => best = Some(path),
            Err(fault) => refusal = fault,
        }
    }
    best.ok_or(refusal)
}

pub(super) fn not_after_ms(path: &[&X509Certificate<'_>]) -> u64 {
    path.iter().map(|certificate| unix_ms(certificate.validity().not_after)).fold(u64::MAX, u64::min)
}

/// Extends paths along valid signatures, and returns those that reach a root.
fn complete<'a>(pool: &'a [X509Certificate<'a>], mut partial: Vec<Path<'a>>) -> Result<Vec<Path<'a>>, Refusal> {
    let mut complete = Vec::new();
    let mut refusal = Refusal::TooMany;
    let mut signatures = 0;
    while let Some(path) = partial.pop() {
        let last = path[path.len() - 1];
        if path.len() > 1 && is_root(last) {
            complete.push(path);
            continue;
        }
        if path.len() == PATH_MAX {
            refusal = Refusal::TooMany;
            continue;
        }
        refusal = Refusal::Incomplete(subject(last), last.issuer().to_string());
        for issuer in pool.iter().filter(|issuer| names::are_equal(issuer.subject(), last.issuer())) {
            if path.iter().any(|used| used.as_raw() == issuer.as_raw()) {
                continue;
            }
            signatures += 1;
            if signatures > SIGNATURES_MAX {
                return Err(Refusal::TooMany);
            }
            if has_signed(issuer, last) {
                partial.push(path.iter().copied().chain([issuer]).collect());
            } else {
                refusal = Refusal::Signature(subject(last), subject(issuer));
            }
        }
    }
    if complete.is_empty() { Err(refusal) } else { Ok(complete) }
}

/// Checks one CA of a path against the CAs `below` it, and against the leaves of `role`.
fn validate(
    certificate: &X509Certificate<'_>,
    below: &[&X509Certificate<'_>],
    role: Role,
    required: &Requirements<'_>,
) -> Result<(), Refusal> {
    let name = subject(certificate);
    let is_root_without_extensions = certificate.version() == X509Version::V1 && is_root(certificate);
    if !certificate.is_ca() && !is_root_without_extensions {
        return Err(Refusal::NotCa(name));
    }
    let validity = certificate.validity();
    if unix_ms(validity.not_after) <= required.now_ms {
        return Err(Refusal::Expired(name, validity.not_after.to_string()));
    }
    if unix_ms(validity.not_before) > required.now_ms + SKEW_MS_MAX {
        return Err(Refusal::NotYetValid(name, validity.not_before.to_string()));
    }
    let subordinates: Vec<_> = below.iter().copied().filter(|below| !is_self_issued(below)).collect();
    let depth = subordinates.len();
    for extension in certificate.extensions() {
        let is_supported = match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => match basic.path_len_constraint {
                Some(allowed) if depth > allowed as usize => return Err(Refusal::PathLength(name, allowed, depth)),
                _ => true,
            },
            ParsedExtension::KeyUsage(usage) if !usage.key_cert_sign() => {
                return Err(Refusal::Usage(name, "keyCertSign"));
            }
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.any && !usage.client_auth => {
                return Err(Refusal::Usage(name, "clientAuth"));
            }
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.any && !usage.server_auth && role != Role::Clients => {
                return Err(Refusal::Usage(name, "serverAuth"));
            }
            // Leaves assert no certificate policy.
            ParsedExtension::PolicyConstraints(policy) => {
                policy.require_explicit_policy.is_none_or(|skipped| skipped as usize > depth + 1)
            }
            ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. } => !extension.critical,
            _ => true,
        };
        if !is_supported {
            return Err(Refusal::Extension(name, extension.oid.to_id_string()));
        }
    }
    names::check_trust_domain(certificate, required.trust_domain)?;
    if role == Role::Brokers {
        required.hosts.iter().try_for_each(|host| names::check_host(certificate, host))?;
    }
    subordinates.iter().try_for_each(|subordinate| names::check_subordinate(certificate, subordinate))
}

/// A root's own signature is not verified: it proves nothing, and old roots use SHA-1.
fn is_root(certificate: &X509Certificate<'_>) -> bool {
    let signer = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(signer) => signer.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    });
    is_self_issued(certificate) && signer.zip(subject_key_id(certificate)).is_none_or(|(signer, own)| signer == own)
}

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    names::are_equal(certificate.subject(), certificate.issuer())
}

/// Uses the algorithms of TLS, because x509-parser accepts SHA-1 and lacks P-521.
fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let key: &[u8] = &issuer.public_key().subject_public_key.data;
    let signed: &[u8] = certificate.tbs_certificate.as_ref();
    let algorithms = tls::provider().signature_verification_algorithms.all;
    algorithms
        .iter()
        .any(|algorithm| algorithm.verify_signature(key, signed, &certificate.signature_value.data).is_ok())
}

fn subject(certificate: &X509Certificate<'_>) -> String {
    certificate.subject().to_string()
}

fn unix_ms(time: ASN1Time) -> u64 {
    time.timestamp().max(0).unsigned_abs() * 1000
}
