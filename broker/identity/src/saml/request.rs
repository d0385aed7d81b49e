//! Authentication requests, in a URL or in a form.
//!
//! **Invariant:** a request is written in exclusive canonical form, so that its text is what a signature covers.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::DeflateEncoder;
use reqwest::Url;
use selvedge_types::printable::{attribute_value, element_text};

use super::{ASSERTION, POST, PROTOCOL, SigningKey};
use crate::oidc::Error;

const SIGNATURE: &str = "http://www.w3.org/2000/09/xmldsig#";
const EXCLUSIVE: &str = "http://www.w3.org/2001/10/xml-exc-c14n#";
const SHA256: &str = "http://www.w3.org/2001/04/xmlenc#sha256";

/// A login that is about to begin.
#[derive(Default)]
pub(crate) struct Start<'a> {
    /// ID of the request.
    pub id: &'a str,
    /// Where the provider sends the browser afterwards.
    pub recipient: &'a str,
    /// What the provider sends back with its response, or empty.
    pub relay_state: &'a str,
    /// Ask for the password even if the provider remembers the user.
    pub anew: bool,
    /// Classes of authentication context to ask for.
    pub levels: &'a [String],
    /// Private key (PEM) that signs the request.
    pub key: Option<&'a str>,
}

/// How a browser takes a request to the provider.
#[derive(Debug)]
pub(crate) enum Binding {
    /// It is redirected to this URL.
    Redirect(String),
    /// It posts the request (base64) to this URL.
    Post { url: String, request: String },
}

impl Start<'_> {
    /// **Source** SAML 2.0 Bindings, section 3.4.
    pub(super) fn in_url(&self, audience: &str, url: &Url) -> Result<Binding, Error> {
        let mut deflated = DeflateEncoder::new(Vec::new(), Compression::default());
        let deflated = deflated.write_all(self.xml(audience, url).concat().as_bytes()).and_then(|()| deflated.finish());
        let deflated = deflated.map_err(|error| Error::Settings(error.to_string()))?;
        // What is signed is the query exactly as it is sent.
        let mut query = parameter("SAMLRequest", &STANDARD.encode(deflated));
        if !self.relay_state.is_empty() {
            query = format!("{query}&{}", parameter("RelayState", self.relay_state));
        }
        if let Some(key) = self.key {
            let key = SigningKey::parse(key)?;
            query = format!("{query}&{}", parameter("SigAlg", key.algorithm()));
            let signature = STANDARD.encode(key.sign(query.as_bytes())?);
            query = format!("{query}&{}", parameter("Signature", &signature));
        }
        let separator = if url.query().is_some() { '&' } else { '?' };
        Ok(Binding::Redirect(format!("{url}{separator}{query}")))
    }

    /// **Source** SAML 2.0 Bindings, section 3.5, and SAML 2.0 Core, section 5.4.
    pub(super) fn in_form(&self, audience: &str, url: &Url) -> Result<Binding, Error> {
        let [head, tail] = self.xml(audience, url);
        let signature =
            self.key.map(|key| self.signature(&SigningKey::parse(key)?, &format!("{head}{tail}"))).transpose()?;
        let request = STANDARD.encode(format!("{head}{}{tail}", signature.unwrap_or_default()));
        Ok(Binding::Post { url: url.to_string(), request })
    }

    /// The request, before and after the place of its signature.
    fn xml(&self, audience: &str, destination: &Url) -> [String; 2] {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ");
        let [destination, recipient] = [destination.as_str(), self.recipient].map(attribute_value);
        let anew = if self.anew { " ForceAuthn=\"true\"" } else { "" };
        let head = format!(
            "<samlp:AuthnRequest xmlns:samlp=\"{PROTOCOL}\" AssertionConsumerServiceURL=\"{recipient}\" \
             Destination=\"{destination}\"{anew} ID=\"{}\" IssueInstant=\"{now}\" ProtocolBinding=\"{POST}\" Version=\"2.0\">{}",
            self.id,
            element("Issuer", audience)
        );
        let mut tail = "<samlp:NameIDPolicy AllowCreate=\"true\"></samlp:NameIDPolicy>".to_owned();
        if !self.levels.is_empty() {
            let classes: String = self.levels.iter().map(|level| element("AuthnContextClassRef", level)).collect();
            tail +=
                &format!("<samlp:RequestedAuthnContext Comparison=\"exact\">{classes}</samlp:RequestedAuthnContext>");
        }
        [head, tail + "</samlp:AuthnRequest>"]
    }

    fn signature(&self, key: &SigningKey, request: &str) -> Result<String, Error> {
        let method = |name: &str, algorithm: &str| format!("<ds:{name} Algorithm=\"{algorithm}\"></ds:{name}>");
        let transforms =
            method("Transform", &format!("{SIGNATURE}enveloped-signature")) + &method("Transform", EXCLUSIVE);
        let info = format!(
            "<ds:SignedInfo xmlns:ds=\"{SIGNATURE}\">{}{}<ds:Reference URI=\"#{}\"><ds:Transforms>{transforms}</ds:Transforms>\
             {}<ds:DigestValue>{}</ds:DigestValue></ds:Reference></ds:SignedInfo>",
            method("CanonicalizationMethod", EXCLUSIVE),
            method("SignatureMethod", key.algorithm()),
            self.id,
            method("DigestMethod", SHA256),
            STANDARD.encode(selvedge_broker_context::bearer::sha256(request)),
        );
        let value = STANDARD.encode(key.sign(info.as_bytes())?);
        Ok(format!(
            "<ds:Signature xmlns:ds=\"{SIGNATURE}\">{info}<ds:SignatureValue>{value}</ds:SignatureValue></ds:Signature>"
        ))
    }
}

/// An element of the assertion namespace that contains a text.
fn element(name: &str, text: &str) -> String {
    let text = element_text(text);
    format!("<saml:{name} xmlns:saml=\"{ASSERTION}\">{text}</saml:{name}>")
}

fn parameter(name: &str, value: &str) -> String {
    form_urlencoded::Serializer::new(String::new()).append_pair(name, value).finish()
}
