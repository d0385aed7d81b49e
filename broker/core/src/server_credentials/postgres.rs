//! Client certificates for PostgreSQL, which prints their subject as `CN=ROLE,OU=SERVER,O=USER`.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use selvedge_domain::rows::ServerKey;

use super::{Claims, Error};
use crate::issuer::Csr;

const DAY_S: u64 = 86_400;
/// An expiry would lock everybody out. A key ends when servers no longer trust it.
const AUTHORITY_LIFE_S: u64 = 50 * 365 * DAY_S;

pub(super) fn authority(name: &str, pair: &KeyPair, now_ms: u64) -> Result<String, Error> {
    let now_s = now_ms / 1_000;
    let mut params = dated((now_s.saturating_sub(DAY_S), now_s + AUTHORITY_LIFE_S));
    params.distinguished_name.push(DnType::CommonName, format!("Selvedge {name}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params.self_signed(pair)?.pem())
}

pub(super) fn certificate(
    key: &ServerKey,
    private_key: &[u8],
    claims: &Claims,
    role: &str,
    serial: u64,
    holder: &Csr,
) -> Result<String, Error> {
    let issuer = Issuer::from_ca_cert_pem(&key.certificate, KeyPair::try_from(private_key)?)?;
    let mut params = dated(claims.validity_s());
    params.serial_number = Some(serial.into());
    params.distinguished_name.push(DnType::OrganizationName, &claims.subject);
    params.distinguished_name.push(DnType::OrganizationalUnitName, &claims.server);
    params.distinguished_name.push(DnType::CommonName, role);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(holder.public_key(), &issuer)?.pem())
}

fn dated((start_s, end_s): (u64, u64)) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(start_s);
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(end_s);
    params
}
