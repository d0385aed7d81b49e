//! This cluster's own metadata, for identity providers that import it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DnType, KeyPair};
use selvedge_types::printable::attribute_value;

use super::{POST, PROTOCOL, SigningKey};
use crate::oidc::Error;

/// Metadata of a service provider. `recipient` is where providers send the browser back; `key` signs requests.
pub(crate) fn own_metadata(entity: &str, recipient: &str, key: Option<&str>) -> Result<String, Error> {
    let certificate = key.map(certificate).transpose()?.map(|der| {
        format!(
            "<KeyDescriptor use=\"signing\"><KeyInfo xmlns=\"http://www.w3.org/2000/09/xmldsig#\"><X509Data>\
             <X509Certificate>{}</X509Certificate></X509Data></KeyInfo></KeyDescriptor>",
            STANDARD.encode(der)
        )
    });
    let (entity, recipient, signs) = (attribute_value(entity), attribute_value(recipient), certificate.is_some());
    Ok(format!(
        "<?xml version=\"1.0\"?>\n<EntityDescriptor xmlns=\"urn:oasis:names:tc:SAML:2.0:metadata\" \
         entityID=\"{entity}\"><SPSSODescriptor AuthnRequestsSigned=\"{signs}\" \
         protocolSupportEnumeration=\"{PROTOCOL}\">{}<AssertionConsumerService Binding=\"{POST}\" \
         Location=\"{recipient}\" index=\"0\" isDefault=\"true\"/></SPSSODescriptor></EntityDescriptor>\n",
        certificate.unwrap_or_default()
    ))
}

/// A certificate for a signing key: providers compare only the key in it.
fn certificate(key: &str) -> Result<Vec<u8>, Error> {
    let wrong = |_| SigningKey::wrong();
    let key = KeyPair::from_pem(key).map_err(wrong)?;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "Selvedge");
    Ok(params.self_signed(&key).map_err(wrong)?.der().to_vec())
}
