//! What a SAML identity provider says about itself.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bergshamra_keys::{Key, loader};

use crate::oidc::Error;

const METADATA: &str = "urn:oasis:names:tc:SAML:2.0:metadata";
const SIGNATURE: &str = "http://www.w3.org/2000/09/xmldsig#";
/// How browsers bring requests to the provider.
const REDIRECT: &str = "urn:oasis:names:tc:SAML:2.0:bindings:HTTP-Redirect";

/// A SAML identity provider.
pub(super) struct Provider {
    /// Where browsers are sent to sign in.
    pub sign_in_url: String,
    /// It takes requests only in forms, not in URLs.
    pub is_by_post: bool,
    /// Keys that may sign its responses: several while it replaces one.
    pub keys: Vec<Key>,
}

/// Reads the metadata of one provider. The file may describe others, too.
pub(super) fn parse(text: &str, issuer: &str) -> Result<Provider, Error> {
    let wrong = |why: String| Error::Settings(format!("`saml_metadata` {why}"));
    let doc = super::xml(text).map_err(|error| wrong(format!("is not valid metadata: {error}")))?;
    let entities = doc.get_elements_by_tag_name_ns(METADATA, "EntityDescriptor");
    let names = || entities.iter().filter_map(|id| doc.get_attribute(*id, "entityID"));
    let entity = entities.iter().find(|id| doc.get_attribute(**id, "entityID") == Some(issuer));
    let Some(entity) = entity else {
        let found = names().take(5).map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
        return Err(wrong(match found.is_empty() {
            true => "describes no identity provider".to_owned(),
            false => format!("describes {found}, not `{issuer}`: correct `issuer`"),
        }));
    };
    let role = doc.first_child_element_by_name_ns(*entity, METADATA, "IDPSSODescriptor");
    let role = role.ok_or_else(|| wrong(format!("has no SSO descriptor for `{issuer}`")))?;
    let services = doc.child_elements_by_name_ns(role, METADATA, "SingleSignOnService");
    let location = |binding| {
        let service = services.iter().find(|id| doc.get_attribute(**id, "Binding") == Some(binding));
        service.and_then(|id| doc.get_attribute(*id, "Location"))
    };
    let is_by_post = location(REDIRECT).is_none();
    let url = location(REDIRECT).or_else(|| location(super::POST));
    let url = url
        .ok_or_else(|| wrong("has no `SingleSignOnService` with the binding HTTP-Redirect or HTTP-POST".to_owned()))?;
    let mut keys = Vec::new();
    for descriptor in doc.child_elements_by_name_ns(role, METADATA, "KeyDescriptor") {
        if !matches!(doc.get_attribute(descriptor, "use"), None | Some("signing")) {
            continue;
        }
        for id in doc.descendants(descriptor) {
            if !doc.element(id).is_some_and(|element| element.matches_name_ns(SIGNATURE, "X509Certificate")) {
                continue;
            }
            let text: String = doc.text_content_deep(id).split_whitespace().collect();
            let der = STANDARD.decode(text).map_err(|_| wrong("has a malformed certificate".to_owned()))?;
            keys.push(
                loader::load_x509_cert_der(&der)
                    .map_err(|error| wrong(format!("has an unusable certificate: {error}")))?,
            );
        }
    }
    if keys.is_empty() {
        return Err(wrong("has no signing certificate".to_owned()));
    }
    Ok(Provider { sign_in_url: url.to_owned(), is_by_post, keys })
}
