//! Responses of SAML identity providers: verified, then read.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bergshamra_dsig::{DsigContext, VerifyResult, verify};
use bergshamra_keys::{Key, KeysManager};
use selvedge_types::span;
use uppsala::{Document, NodeId, NodeKind};

use super::{ASSERTION, PROTOCOL};
use crate::oidc::Error;

const SIGNATURE: &str = "http://www.w3.org/2000/09/xmldsig#";
const SUCCESS: &str = "urn:oasis:names:tc:SAML:2.0:status:Success";
/// The browser's user is the one whom the assertion is about.
const BEARER: &str = "urn:oasis:names:tc:SAML:2.0:cm:bearer";
/// A name that is different at each login.
const TRANSIENT: &str = "urn:oasis:names:tc:SAML:2.0:nameid-format:transient";
/// What may be done to signed content before it is hashed.
const TRANSFORMS: [&str; 3] = [
    "http://www.w3.org/2000/09/xmldsig#enveloped-signature",
    "http://www.w3.org/2001/10/xml-exc-c14n#",
    "http://www.w3.org/TR/2001/REC-xml-c14n-20010315",
];
/// Longest response in bytes, as it is sent.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// Most attributes of one element, roughly. The parser compares each with all others.
const ATTRIBUTES_MAX: usize = 200;
/// Namespace of the only foreign elements that a signature's description may have.
const EXCLUSIVE: &str = "http://www.w3.org/2001/10/xml-exc-c14n#";
/// How far the provider's clock may differ.
const SKEW_MS: u64 = 180_000;

/// What a response must match.
pub(crate) struct Expected<'a> {
    /// Entity ID of the provider.
    pub issuer: &'a str,
    /// Entity ID of this cluster.
    pub audience: &'a str,
    /// Where responses are sent.
    pub recipient: &'a str,
    /// ID of the request that it answers.
    pub request: &'a str,
    pub now_ms: u64,
}

/// What the provider says about a user.
#[derive(Debug)]
pub(crate) struct Asserted {
    /// ID of the assertion, which counts once.
    pub id: String,
    /// The `NameID`; none if it changes with each login.
    pub name_id: Option<String>,
    /// Values by the attribute's name.
    pub attributes: BTreeMap<String, Vec<String>>,
    /// When the user proved who they are.
    pub login_ms: u64,
    /// The class of the authentication context.
    pub level: Option<String>,
}

fn invalid<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Response(why.into()))
}

/// Verifies and reads a response (base64).
pub(super) fn read(response: &str, keys: &[Key], expected: &Expected<'_>) -> Result<Asserted, Error> {
    if response.len() > RESPONSE_BYTES_MAX {
        return invalid(format!("it is longer than {RESPONSE_BYTES_MAX} bytes"));
    }
    let response: String = response.split_ascii_whitespace().collect();
    let Some(text) = STANDARD.decode(response).ok().and_then(|bytes| String::from_utf8(bytes).ok()) else {
        return invalid("it is not base64");
    };
    if text.split('<').any(|tag| tag.matches('=').count() > ATTRIBUTES_MAX) {
        return invalid("an element has too many attributes");
    }
    let doc = super::xml(&text).or_else(invalid)?;
    let read = Reading { doc: &doc, text: &text };
    read.check(keys, expected)
}

struct Reading<'a> {
    doc: &'a Document<'a>,
    text: &'a str,
}

impl Reading<'_> {
    fn check(&self, keys: &[Key], expected: &Expected<'_>) -> Result<Asserted, Error> {
        let doc = self.doc;
        let Some(root) = doc.document_element().filter(|root| self.is(*root, PROTOCOL, "Response")) else {
            return invalid("it is not a SAML response");
        };
        // Signatures leave out comments, which could split a text in two.
        let is_plain = |id: &NodeId| matches!(doc.node_kind(*id), Some(NodeKind::Element(_) | NodeKind::Text(_)));
        if !doc.descendants(root).iter().all(is_plain) {
            return invalid("it contains comments, CDATA sections or processing instructions");
        }
        self.check_status(root)?;
        if !doc.get_elements_by_tag_name_ns(ASSERTION, "EncryptedAssertion").is_empty() {
            return Err(Error::Settings(
                "the provider encrypts its assertions: turn off assertion encryption".to_owned(),
            ));
        }
        let [assertion] = doc.get_elements_by_tag_name_ns(ASSERTION, "Assertion")[..] else {
            return invalid("it must have one assertion");
        };
        if doc.parent(assertion) != Some(root) {
            return invalid("its assertion is in the wrong place");
        }
        self.check_signatures(root, assertion, keys)?;

        for (attribute, value) in [("Destination", expected.recipient), ("InResponseTo", expected.request)] {
            if doc.get_attribute(root, attribute).is_some_and(|found| found != value) {
                return invalid(format!("its `{attribute}` belongs to another sign-in"));
            }
        }
        let issuers =
            [doc.first_child_element_by_name_ns(root, ASSERTION, "Issuer"), Some(self.one(assertion, "Issuer")?)];
        for issuer in issuers.into_iter().flatten() {
            let found = self.text_of(issuer)?;
            if found != expected.issuer {
                return invalid(format!("it is from `{found}`, not from `{}`", expected.issuer));
            }
        }
        self.check_conditions(assertion, expected)?;
        let subject = self.one(assertion, "Subject")?;
        self.check_subject(subject, expected)?;

        let name_id = match doc.first_child_element_by_name_ns(subject, ASSERTION, "NameID") {
            Some(id) if doc.get_attribute(id, "Format") != Some(TRANSIENT) => Some(self.text_of(id)?),
            _ => None,
        };
        let Some(id) = doc.get_attribute(assertion, "ID").filter(|id| !id.is_empty()) else {
            return invalid("its assertion has no ID");
        };
        let statement = self.one(assertion, "AuthnStatement")?;
        let class = self.one(statement, "AuthnContext").and_then(|context| self.one(context, "AuthnContextClassRef"));
        let level = class.and_then(|class| self.text_of(class)).ok();
        let login_ms = self.time(statement, "AuthnInstant")?;
        let Some(login_ms) = login_ms else { return invalid("it does not say when the user signed in") };
        Ok(Asserted { id: id.to_owned(), name_id, attributes: self.attributes(assertion)?, login_ms, level })
    }

    /// The provider's own reason, if it did not sign the user in. Such a response is often not signed.
    fn check_status(&self, root: NodeId) -> Result<(), Error> {
        let status = self.doc.first_child_element_by_name_ns(root, PROTOCOL, "Status");
        let code = status.and_then(|id| self.doc.first_child_element_by_name_ns(id, PROTOCOL, "StatusCode"));
        match code.and_then(|id| self.doc.get_attribute(id, "Value")) {
            Some(SUCCESS) => Ok(()),
            Some(code) => {
                let inner = code_within(self, status);
                let said = status.and_then(|id| self.doc.first_child_element_by_name_ns(id, PROTOCOL, "StatusMessage"));
                let said = said.map(|id| self.doc.text_content_deep(id)).unwrap_or_default();
                let code = inner.as_deref().unwrap_or(code).rsplit(':').next().unwrap_or_default().to_owned();
                Err(Error::Refused(format!("{code} {}", said.trim()).trim().to_owned()))
            }
            None => invalid("it has no status"),
        }
    }

    /// Every signature must be valid, cover the element that it is in, and be in the response or its assertion.
    fn check_signatures(&self, root: NodeId, assertion: NodeId, keys: &[Key]) -> Result<(), Error> {
        let doc = self.doc;
        let signatures = doc.get_elements_by_tag_name_ns(SIGNATURE, "Signature");
        let signed: Vec<NodeId> = signatures.iter().filter_map(|id| doc.parent(*id)).collect();
        if signed.is_empty() {
            return invalid("it is not signed");
        }
        if signed.iter().any(|id| *id != root && *id != assertion) {
            return invalid("it has a signature in the wrong place");
        }
        for (signature, signed) in signatures.iter().zip(&signed) {
            self.check_reference(*signature, *signed)?;
        }
        let informed = doc.get_elements_by_tag_name_ns(SIGNATURE, "SignedInfo").len();
        if signed.len() > 2 || (signed.len() == 2 && signed[0] == signed[1]) || informed != signed.len() {
            return invalid("it has too many signatures");
        }
        let mut trusted = KeysManager::new();
        trusted.add_keys(keys.iter().cloned());
        let results = verify::verify_all_document_with_source(&DsigContext::new(trusted), doc, Some(self.text));
        let results = results.or_else(|error| invalid(error.to_string()))?;
        for result in &results {
            match result {
                VerifyResult::Valid { signature_node, references, .. }
                    if references.len() == 1 && references[0].resolved_node == doc.parent(*signature_node) => {}
                VerifyResult::Valid { .. } => return invalid("its signature covers a different element"),
                VerifyResult::Invalid { reason } => {
                    return invalid(format!(
                        "its signature does not match the certificates in `saml_metadata`: {reason}"
                    ));
                }
            }
        }
        if results.len() != signatures.len() {
            return invalid("a signature was not checked");
        }
        Ok(())
    }

    fn check_reference(&self, signature: NodeId, signed: NodeId) -> Result<(), Error> {
        let doc = self.doc;
        let one = |parent, name| match doc.child_elements_by_name_ns(parent, SIGNATURE, name)[..] {
            [one] => Ok(one),
            _ => invalid(format!("its signature must have one `{name}`")),
        };
        // The library acts on some elements whatever their namespace, before it has checked the signature.
        let is_known = |id: NodeId| {
            let names = ["SignedInfo", "SignatureValue", "KeyInfo"];
            doc.element(id).is_none() || names.iter().any(|name| self.is(id, SIGNATURE, name))
        };
        let is_plain = |id: NodeId| {
            doc.element(id).is_none_or(|element| {
                element.name.namespace_uri.as_deref() == Some(SIGNATURE)
                    || element.matches_name_ns(EXCLUSIVE, "InclusiveNamespaces")
            })
        };
        let info = one(signature, "SignedInfo")?;
        if !doc.children_iter(signature).all(is_known) || !doc.descendants(info).into_iter().all(is_plain) {
            return invalid("its signature has unknown elements");
        }
        let reference = one(info, "Reference")?;
        let id = doc.get_attribute(signed, "ID").unwrap_or_default();
        if id.is_empty() || doc.get_attribute(reference, "URI") != Some(&format!("#{id}")) {
            return invalid("its signature covers a different element");
        }
        let transforms = doc.child_elements_by_name_ns(one(reference, "Transforms")?, SIGNATURE, "Transform");
        let methods = transforms.into_iter().chain([one(info, "CanonicalizationMethod")?]);
        for method in methods {
            let algorithm = doc.get_attribute(method, "Algorithm").unwrap_or_default();
            if !TRANSFORMS.contains(&algorithm) {
                return invalid(format!("its signature uses `{algorithm}`, which is not accepted"));
            }
        }
        Ok(())
    }

    fn check_conditions(&self, assertion: NodeId, expected: &Expected<'_>) -> Result<(), Error> {
        let conditions = self.one(assertion, "Conditions")?;
        self.check_period(conditions, expected.now_ms)?;
        let restrictions = self.doc.child_elements_by_name_ns(conditions, ASSERTION, "AudienceRestriction");
        let mut is_for_us = !restrictions.is_empty();
        for restriction in restrictions {
            let audiences = self.doc.child_elements_by_name_ns(restriction, ASSERTION, "Audience");
            let audiences: Vec<String> = audiences.into_iter().map(|id| self.text_of(id)).collect::<Result<_, _>>()?;
            is_for_us &= audiences.iter().any(|audience| is_named(audience, expected.audience));
        }
        match is_for_us {
            true => Ok(()),
            false => invalid(format!("it is not for `{}`: enter `client_id` as the audience", expected.audience)),
        }
    }

    fn check_subject(&self, subject: NodeId, expected: &Expected<'_>) -> Result<(), Error> {
        let mut why = invalid("it does not identify the sign-in request");
        for confirmation in self.doc.child_elements_by_name_ns(subject, ASSERTION, "SubjectConfirmation") {
            if self.doc.get_attribute(confirmation, "Method") != Some(BEARER) {
                continue;
            }
            let Some(data) =
                self.doc.first_child_element_by_name_ns(confirmation, ASSERTION, "SubjectConfirmationData")
            else {
                continue;
            };
            let is = |name, value| self.doc.get_attribute(data, name) == Some(value);
            why = match is("Recipient", expected.recipient) && is("InResponseTo", expected.request) {
                true if self.time(data, "NotOnOrAfter")?.is_none() => invalid("it has no expiry time"),
                true => self.check_period(data, expected.now_ms),
                false => invalid("it belongs to another sign-in"),
            };
            if why.is_ok() {
                break;
            }
        }
        why
    }

    fn check_period(&self, element: NodeId, now_ms: u64) -> Result<(), Error> {
        if let Some(from_ms) = self.time(element, "NotBefore")?.filter(|&from_ms| now_ms + SKEW_MS < from_ms) {
            let by = span(from_ms - now_ms);
            return invalid(format!(
                "it is not valid yet: cluster time is at least {by} behind the identity provider's clock"
            ));
        }
        if let Some(end_ms) = self.time(element, "NotOnOrAfter")?.filter(|&end_ms| now_ms >= end_ms + SKEW_MS) {
            let by = span(now_ms - end_ms);
            return invalid(format!(
                "it has expired, or cluster time is at least {by} ahead of the identity provider's clock"
            ));
        }
        Ok(())
    }

    fn attributes(&self, assertion: NodeId) -> Result<BTreeMap<String, Vec<String>>, Error> {
        let mut attributes = BTreeMap::<String, Vec<String>>::new();
        for statement in self.doc.child_elements_by_name_ns(assertion, ASSERTION, "AttributeStatement") {
            for attribute in self.doc.child_elements_by_name_ns(statement, ASSERTION, "Attribute") {
                let name = self.doc.get_attribute(attribute, "Name").unwrap_or_default().to_owned();
                let values = self.doc.child_elements_by_name_ns(attribute, ASSERTION, "AttributeValue");
                let is_text = |id: &NodeId| self.doc.children_iter(*id).all(|child| self.doc.element(child).is_none());
                for value in values.into_iter().filter(is_text) {
                    attributes.entry(name.clone()).or_default().push(self.text_of(value)?);
                }
            }
        }
        Ok(attributes)
    }

    /// The only child of this name.
    fn one(&self, parent: NodeId, name: &str) -> Result<NodeId, Error> {
        match self.doc.child_elements_by_name_ns(parent, ASSERTION, name)[..] {
            [one] => Ok(one),
            _ => invalid(format!("it must have one `{name}`")),
        }
    }

    /// The text of an element that contains nothing else.
    fn text_of(&self, element: NodeId) -> Result<String, Error> {
        let is_text =
            self.doc.children_iter(element).all(|child| matches!(self.doc.node_kind(child), Some(NodeKind::Text(_))));
        match is_text {
            true => Ok(self.doc.text_content_deep(element).trim().to_owned()),
            false => invalid("a text element contains child elements"),
        }
    }

    fn time(&self, element: NodeId, attribute: &str) -> Result<Option<u64>, Error> {
        let Some(text) = self.doc.get_attribute(element, attribute) else { return Ok(None) };
        let time = text.parse::<jiff::Timestamp>().ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
        match time {
            Some(time_ms) => Ok(Some(time_ms)),
            None => invalid(format!("`{attribute}` is not a valid time")),
        }
    }

    fn is(&self, id: NodeId, namespace: &str, name: &str) -> bool {
        self.doc.element(id).is_some_and(|element| element.matches_name_ns(namespace, name))
    }
}

/// Returns true if an audience is this entity ID. Entra ID puts `spn:` in front of one that is not a URI.
fn is_named(audience: &str, entity: &str) -> bool {
    audience == entity || (!entity.contains(':') && audience.strip_prefix("spn:") == Some(entity))
}

/// The more specific code within a status code.
fn code_within(read: &Reading<'_>, status: Option<NodeId>) -> Option<String> {
    let outer = read.doc.first_child_element_by_name_ns(status?, PROTOCOL, "StatusCode")?;
    let inner = read.doc.first_child_element_by_name_ns(outer, PROTOCOL, "StatusCode")?;
    read.doc.get_attribute(inner, "Value").map(str::to_owned)
}
