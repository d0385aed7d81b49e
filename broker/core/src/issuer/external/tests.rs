use rcgen::{ExtendedKeyUsagePurpose, Issuer, date_time_ymd};
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::X509CertificationRequest;

use super::*;

/// 2030-01-01.
const NOW_MS: u64 = 1_893_456_000_000;
// Positions in `Pki::params`.
const BROKERS: usize = 0;
const CLIENTS: usize = 2;
const ISSUING: usize = 3;
const ROOT: usize = 4;

/// Three intermediates, an external issuing CA and its root.
struct Pki {
    own: [CertificateDer<'static>; 3],
    params: [CertificateParams; 5],
    keys: [KeyPair; 5],
}

impl Pki {
    fn new() -> Self {
        let params = ["brokers", "connectors", "clients", "Issuing", "Root"].map(authority);
        let keys = [(); 5].map(|()| KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let own_root =
            Issuer::new(authority("own root"), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let own = [0_usize, 1, 2].map(|index| params[index].signed_by(&keys[index], &own_root).unwrap().der().clone());
        Self { own, params, keys }
    }

    fn sign(&self) -> Vec<CertificateDer<'static>> {
        let sign = |index: usize| {
            let signer = if index < ISSUING { ISSUING } else { ROOT };
            let issuer = Issuer::from_params(&self.params[signer], &self.keys[signer]);
            self.params[index].signed_by(&self.keys[index], &issuer).unwrap().der().clone()
        };
        (BROKERS..=ROOT).map(sign).collect()
    }

    fn check(&self, certificates: &[CertificateDer<'_>]) -> Result<Import, Refusal> {
        let hosts = ["b1.corp.example".to_owned(), "10.1.2.3".to_owned()];
        let trust_domain = "zt.corp.example";
        check(certificates, &Requirements { intermediates: &self.own, trust_domain, hosts: &hosts, now_ms: NOW_MS })
    }

    #[track_caller]
    fn refuses(&self, certificates: &[CertificateDer<'_>], cause: &str) {
        let refusal = self.check(certificates).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    [[tag, u8::try_from(content.len()).unwrap()].as_slice(), content].concat()
}

#[track_caller]
fn refused(index: usize, cause: &str, change: impl FnOnce(&mut CertificateParams)) {
    let mut pki = Pki::new();
    change(&mut pki.params[index]);
    pki.refuses(&pki.sign(), cause);
}

#[test]
fn the_longest_lived_chain_is_found_among_duplicates_older_versions_and_strangers() {
    let mut pki = Pki::new();
    let mut pile = Pki::new().sign();
    for year in [2029, 2031] {
        pki.params[ISSUING].not_after = date_time_ymd(year, 1, 1);
        pile.push(pki.sign().remove(ISSUING));
    }
    pki.params[ISSUING].not_after = date_time_ymd(2032, 1, 1);
    let signed = pki.sign();
    pile.extend(signed.iter().rev().chain(&signed).cloned());
    let import = pki.check(&pile).unwrap();
    assert_eq!(import.chains[CLIENTS], signed[CLIENTS..].to_vec());
    assert_eq!(import.not_after_ms, NOW_MS + 730 * 86_400_000);
    assert_eq!(import.signed_by, "CN=Issuing");
    assert_eq!(chains(&import.encode()).unwrap(), import.chains);
}

#[test]
fn a_re_encoded_subject_and_the_tightest_limits_are_accepted() {
    let mut pki = Pki::new();
    let name = DnValue::PrintableString("brokers".try_into().unwrap());
    pki.params[BROKERS].distinguished_name.push(DnType::CommonName, name);
    pki.params[CLIENTS].extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for (index, length) in [(BROKERS, 0), (ISSUING, 1), (ROOT, 2)] {
        pki.params[index].is_ca = IsCa::Ca(BasicConstraints::Constrained(length));
    }
    pki.check(&pki.sign()).unwrap();
}

#[test]
fn a_certificate_that_does_not_fit_is_refused_with_the_cause() {
    let length = |length| IsCa::Ca(BasicConstraints::Constrained(length));
    refused(CLIENTS, "`CN=clients` lacks the CA flag", |params| params.is_ca = IsCa::NoCa);
    refused(ISSUING, "`CN=Issuing` lacks the CA flag", |params| params.is_ca = IsCa::ExplicitNoCa);
    refused(ISSUING, "path length of 0, but this chain needs 1", |params| params.is_ca = length(0));
    refused(ROOT, "path length of 1, but this chain needs 2", |params| params.is_ca = length(1));
    refused(ROOT, "`CN=Root` expired", |params| params.not_after = date_time_ymd(2029, 1, 1));
    refused(BROKERS, "not valid until", |params| params.not_before = date_time_ymd(2030, 1, 2));
    refused(BROKERS, "keyCertSign", |params| params.key_usages = vec![KeyUsagePurpose::CrlSign]);
    refused(ISSUING, "clientAuth", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    refused(BROKERS, "serverAuth", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]);
    refused(BROKERS, "changed the subject", |params| params.distinguished_name.push(DnType::OrganizationName, "Corp"));
    let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    unknown.set_criticality(true);
    refused(ISSUING, "1.2.3.4", |params| params.custom_extensions.push(unknown));
    let explicit_policy = CustomExtension::from_oid_content(&[2, 5, 29, 36], der(0x30, &der(0x80, &[0])));
    refused(ISSUING, "2.5.29.36", |params| params.custom_extensions.push(explicit_policy));
}

#[test]
fn missing_and_foreign_certificates_are_named() {
    let pki = Pki::new();
    let foreign = Pki::new().sign();
    for (index, if_missing, if_foreign) in [
        (CLIENTS, "no certificate for the key of the `clients`", "`clients` intermediate has the wrong key"),
        (ISSUING, "add the certificate of `CN=Issuing`", "signature on `CN=brokers`"),
        (ROOT, "add the certificate of `CN=Root`", "signature on `CN=Issuing`"),
    ] {
        let mut signed = pki.sign();
        signed.remove(index);
        pki.refuses(&signed, if_missing);
        signed.push(foreign[index].clone());
        pki.refuses(&signed, if_foreign);
    }
    pki.refuses(&pki.own, "the cluster's own root");
    pki.refuses(&(0..20).flat_map(|_| pki.sign()).collect::<Vec<_>>(), "too many");
}

#[test]
fn name_constraints_apply_to_the_trust_domain_hosts_and_subjects() {
    const PERMITTED: u8 = 0xa0;
    const EXCLUDED: u8 = 0xa1;
    let dns = |name: &str| der(0x82, name.as_bytes());
    let uri = |name: &str| der(0x86, name.as_bytes());
    let mut pki = Pki::new();
    let directory = der(0xa4, parse(&pki.own[CLIENTS]).unwrap().subject().as_raw());
    for (list, base, cause) in [
        (PERMITTED, uri("zt.corp.example"), None),
        (PERMITTED, uri(".CORP.example"), None),
        (PERMITTED, uri("corp.example"), Some("URI:zt.corp.example")),
        (PERMITTED, uri(".zt.corp.example"), Some("URI:zt.corp.example")),
        (EXCLUDED, uri(".example"), Some("URI:zt.corp.example")),
        (PERMITTED, dns("corp.example"), None),
        (PERMITTED, dns(".corp.example"), None),
        (PERMITTED, dns("orp.example"), Some("DNS:b1.corp.example")),
        (EXCLUDED, dns("other.example"), None),
        (EXCLUDED, dns(""), Some("DNS:b1.corp.example")),
        (PERMITTED, der(0x87, &[10, 0, 0, 0, 255, 0, 0, 0]), None),
        (PERMITTED, der(0x87, &[10, 0, 0, 0, 255, 255, 0, 0]), Some("IP:10.1.2.3")),
        (EXCLUDED, der(0x87, &[0; 32]), None),
        (PERMITTED, der(0x81, b"mail.example"), None),
        (PERMITTED, directory.clone(), Some("the subject `CN=brokers`")),
        (EXCLUDED, directory, Some("the subject `CN=clients`")),
    ] {
        let constraints = der(0x30, &der(list, &der(0x30, &base)));
        pki.params[ROOT].custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 30], constraints)];
        match cause {
            Some(cause) => pki.refuses(&pki.sign(), cause),
            None => assert!(permits_host(&pki.check(&pki.sign()).unwrap().chains[BROKERS], "10.1.2.3")),
        }
    }
}

#[test]
fn a_request_repeats_the_subject_key_and_key_id() {
    let pki = Pki::new();
    let pem = request(&pki.own[BROKERS], &pki.keys[BROKERS]).unwrap();
    let encoded = CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).unwrap();
    let (_, csr) = X509CertificationRequest::from_der(&encoded).unwrap();
    csr.verify_signature().unwrap();
    let own = parse(&pki.own[BROKERS]).unwrap();
    assert_eq!(csr.certification_request_info.subject.as_raw(), own.subject().as_raw());
    assert_eq!(csr.certification_request_info.subject_pki.raw, own.public_key().raw);
    let ids = csr.requested_extensions().unwrap().filter_map(|extension| match extension {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    });
    assert_eq!(ids.collect::<Vec<_>>(), [key_id(&pki.own[BROKERS]).unwrap()]);
}
