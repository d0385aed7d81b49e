//! Responses as providers send them, and as attackers change them.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bergshamra_dsig::DsigContext;
use bergshamra_dsig::sign::{EnvelopedSignatureOptions, sign_enveloped_document};
use bergshamra_keys::{KeysManager, loader};
use rcgen::{CertificateParams, KeyPair};
use reqwest::Url;

use super::*;

const ISSUER: &str = "https://idp.test/metadata";
const RECIPIENT: &str = "https://login.test/login/saml";
const NOW_S: i64 = 1_800_000_000;

/// An identity provider's key, and its metadata.
struct Idp {
    key_pem: String,
    metadata: String,
}

impl Idp {
    fn new() -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = CertificateParams::new(vec!["idp.test".to_owned()]).unwrap().self_signed(&key).unwrap();
        let certificate = STANDARD.encode(certificate.der());
        let metadata = format!(
            "<?xml version=\"1.0\"?>\r\n<md:EntityDescriptor xmlns:md=\"urn:oasis:names:tc:SAML:2.0:metadata\" entityID=\"{ISSUER}\">\
             <md:IDPSSODescriptor protocolSupportEnumeration=\"{PROTOCOL}\"><md:KeyDescriptor use=\"signing\">\
             <ds:KeyInfo xmlns:ds=\"http://www.w3.org/2000/09/xmldsig#\"><ds:X509Data><ds:X509Certificate>\r\n{certificate}\r\n\
             </ds:X509Certificate></ds:X509Data></ds:KeyInfo></md:KeyDescriptor>\
             <md:SingleSignOnService Binding=\"urn:oasis:names:tc:SAML:2.0:bindings:HTTP-Redirect\" Location=\"https://idp.test/sso?a=1\"/>\
             </md:IDPSSODescriptor></md:EntityDescriptor>"
        );
        Self { key_pem: key.serialize_pem(), metadata }
    }

    /// Signs the outermost element.
    fn sign(&self, text: &str, id: &str) -> String {
        let mut keys = KeysManager::new();
        keys.add_key(loader::load_ec_p256_private_pem(self.key_pem.as_bytes()).unwrap());
        let mut doc = uppsala::parse(text).unwrap();
        let method = "http://www.w3.org/2001/04/xmldsig-more#ecdsa-sha256";
        let (digest, canonical) =
            ("http://www.w3.org/2001/04/xmlenc#sha256", "http://www.w3.org/2001/10/xml-exc-c14n#");
        let options = EnvelopedSignatureOptions::new(Some(id), method, digest, canonical, None);
        sign_enveloped_document(&DsigContext::new(keys), &mut doc, options).unwrap();
        let signed = doc.to_xml();
        signed.split_once("?>").map_or(signed.clone(), |(_, rest)| rest.trim().to_owned())
    }
}

static IDP: LazyLock<Idp> = LazyLock::new(Idp::new);

fn time(after_s: i64) -> String {
    jiff::Timestamp::from_second(NOW_S + after_s).unwrap().to_string()
}

/// An assertion about a user, not signed.
fn assertion(subject: &str) -> String {
    format!(
        "<saml:Assertion xmlns:saml=\"{ASSERTION}\" ID=\"a1\" Version=\"2.0\" IssueInstant=\"{now}\"><saml:Issuer>{ISSUER}</saml:Issuer>\
         <saml:Subject><saml:NameID>{subject}</saml:NameID>\
         <saml:SubjectConfirmation Method=\"urn:oasis:names:tc:SAML:2.0:cm:bearer\"><saml:SubjectConfirmationData \
         NotOnOrAfter=\"{end}\" Recipient=\"{RECIPIENT}\" InResponseTo=\"_r1\"/></saml:SubjectConfirmation></saml:Subject>\
         <saml:Conditions NotBefore=\"{now}\" NotOnOrAfter=\"{end}\"><saml:AudienceRestriction>\
         <saml:Audience>selvedge</saml:Audience></saml:AudienceRestriction></saml:Conditions>\
         <saml:AuthnStatement AuthnInstant=\"{now}\"/><saml:AttributeStatement><saml:Attribute Name=\"mail\">\
         <saml:AttributeValue>ann@test.example</saml:AttributeValue></saml:Attribute></saml:AttributeStatement></saml:Assertion>",
        now = time(0),
        end = time(300)
    )
}

fn response(content: &str) -> String {
    format!(
        "<samlp:Response xmlns:samlp=\"{PROTOCOL}\" ID=\"r1\" Version=\"2.0\" IssueInstant=\"{}\" Destination=\"{RECIPIENT}\" \
         InResponseTo=\"_r1\"><saml:Issuer xmlns:saml=\"{ASSERTION}\">{ISSUER}</saml:Issuer><samlp:Status><samlp:StatusCode \
         Value=\"urn:oasis:names:tc:SAML:2.0:status:Success\"/></samlp:Status>{content}</samlp:Response>",
        time(0)
    )
}

fn expected() -> Expected<'static> {
    Expected {
        issuer: ISSUER,
        audience: "selvedge",
        recipient: RECIPIENT,
        request: "_r1",
        now_ms: NOW_S as u64 * 1_000,
    }
}

fn read_as(text: &str, expected: &Expected<'_>) -> Result<Asserted, Error> {
    let provider = metadata::parse(&IDP.metadata, ISSUER).unwrap();
    response::read(&STANDARD.encode(text), &provider.keys, expected)
}

fn read(text: &str) -> Result<Asserted, Error> {
    read_as(text, &expected())
}

/// Fails unless a response is refused for this reason.
fn refused(what: &str, text: &str, why: &str) {
    match read(text) {
        Ok(read) => panic!("{what}: accepted as {read:?}"),
        Err(error) => assert!(error.to_string().contains(why), "{what}: {error}"),
    }
}

fn signed_assertion() -> String {
    IDP.sign(&assertion("ann-1"), "a1")
}

fn signed_response() -> String {
    IDP.sign(&response(&assertion("ann-1")), "r1")
}

/// Splits the first signature from the rest.
fn without_signature(text: &str) -> (String, String) {
    let (from, to) =
        (text.find("<ds:Signature ").unwrap(), text.find("</ds:Signature>").unwrap() + "</ds:Signature>".len());
    (format!("{}{}", &text[..from], &text[to..]), text[from..to].to_owned())
}

#[test]
fn a_signed_response_or_assertion_is_read() {
    for text in [
        response(&signed_assertion()),
        signed_response(),
        IDP.sign(&response(&signed_assertion()), "r1"),
        format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\r\n{}\r\n", response(&signed_assertion())),
    ] {
        let read = read(&text).unwrap();
        assert_eq!((read.name_id.as_deref(), read.id.as_str()), (Some("ann-1"), "a1"));
        assert_eq!(read.attributes["mail"], ["ann@test.example"]);
        assert_eq!(read.login_ms, NOW_S as u64 * 1_000);
    }
}

/// The signed content is still there, but something else is where it is read.
#[test]
fn signatures_cannot_be_wrapped() {
    let evil = |text: &str| text.replace("ann-1", "eve-1").replace("\"a1\"", "\"a2\"").replace("\"r1\"", "\"r2\"");
    let inside = |outer: &str, end: &str, inner: &str| outer.replacen(end, &format!("{inner}{end}"), 1);
    let (whole, assertion) = (signed_response(), signed_assertion());
    let (bare, signature) = without_signature(&whole);
    let (bare_assertion, assertion_signature) = without_signature(&assertion);
    let status = "<samlp:Status>";
    let with_signature =
        |signature: &str| evil(&bare_assertion).replacen("<saml:Subject>", &format!("{signature}<saml:Subject>"), 1);
    let end = "</ds:Signature>";
    for (number, text) in [
        (1, evil(&bare).replacen(status, &format!("{}{status}", inside(&signature, end, &bare)), 1)),
        (2, evil(&bare).replacen(status, &format!("{bare}{signature}{status}"), 1)),
        (3, response(&format!("{}{assertion}", evil(&bare_assertion)))),
        (4, response(&inside(&evil(&bare_assertion), "</saml:Assertion>", &assertion))),
        (5, response(&format!("{}{bare_assertion}", with_signature(&assertion_signature)))),
        (6, response(&with_signature(&inside(&assertion_signature, end, &bare_assertion)))),
        (7, response(&format!("<samlp:Extensions>{}</samlp:Extensions>{assertion}", evil(&bare_assertion)))),
        (
            8,
            response(&with_signature(&inside(
                &assertion_signature,
                end,
                &format!("<ds:Object>{bare_assertion}</ds:Object>"),
            ))),
        ),
    ] {
        assert!(text.contains("eve-1") && text.contains("ann-1") && text.contains("ds:SignatureValue"), "{text}");
        refused(&format!("XSW{number}"), &text, "it ");
    }
}

#[test]
fn only_the_configured_keys_count_and_only_for_what_they_sign() {
    refused("no signature", &response(&assertion("ann-1")), "it is not signed");
    let stranger = Idp::new();
    refused("another key", &response(&stranger.sign(&assertion("ann-1"), "a1")), "does not match the certificates");
    let changed = response(&signed_assertion()).replace("ann-1", "eve-1");
    refused("changed content", &changed, "its signature");
    let two = format!("{}{}", signed_assertion(), assertion("eve-1").replace("\"a1\"", "\"a2\""));
    refused("two assertions", &response(&two), "one assertion");
    let signed = signed_assertion();
    let (from, to) = (signed.find("<ds:SignedInfo>").unwrap(), signed.find("</ds:SignedInfo>").unwrap() + 16);
    refused(
        "two SignedInfo",
        &response(&signed.replacen(&signed[from..to], &signed[from..to].repeat(2), 1)),
        "SignedInfo",
    );
    let (_, signature) = without_signature(&signed);
    let two = signed.replacen("<saml:Subject>", &format!("{signature}<saml:Subject>"), 1);
    refused("two signatures", &response(&two), "too many signatures");
}

#[test]
fn text_is_read_as_a_whole_or_not_at_all() {
    for subject in ["ann<!-- -->-1", "<![CDATA[ann]]>-1"] {
        refused(subject, &response(&IDP.sign(&assertion(subject), "a1")), "comments, CDATA");
    }
    refused("an element", &response(&IDP.sign(&assertion("ann<b/>-1"), "a1")), "child elements");
    let commented = response(&signed_assertion()).replacen("<ds:DigestValue>", "<ds:DigestValue><!--x-->", 1);
    refused("a comment in the digest", &commented, "comments");
    let read = read(&response(&IDP.sign(&assertion("a&amp;&#98;"), "a1"))).unwrap();
    assert_eq!(read.name_id.as_deref(), Some("a&b"));
}

#[test]
fn document_types_and_unusual_transforms_are_refused() {
    let valid = response(&signed_assertion());
    for doctype in [
        "<!DOCTYPE r>",
        "<!DOCTYPE r SYSTEM \"http://127.0.0.1/x\">",
        "<!DOCTYPE r [<!ENTITY a \"ann\"><!ENTITY b \"&a;&a;&a;&a;\">]>",
    ] {
        refused(doctype, &format!("{doctype}{valid}"), "DOCTYPE");
    }
    for transform in ["http://www.w3.org/TR/1999/REC-xslt-19991116", "http://www.w3.org/TR/1999/REC-xpath-19991116"] {
        let text = valid.replacen("http://www.w3.org/2001/10/xml-exc-c14n#", transform, 1);
        refused(transform, &text, "which is not accepted");
        let foreign = format!("<x:Transform xmlns:x=\"y\" Algorithm=\"{transform}\"/></ds:Transforms>");
        refused(transform, &valid.replacen("</ds:Transforms>", &foreign, 1), "unknown elements");
    }
}

#[test]
fn oversized_responses_are_refused_before_they_are_parsed() {
    let long = response(&assertion(&"a".repeat(10 << 20)));
    refused("10 MB", &long, "longer than");
    let attributes: String = (0..20_000).map(|number| format!(" a{number}=\"\"")).collect();
    refused("many attributes", &response(&format!("<x{attributes}/>")), "too many attributes");
    let deep = format!("{}{}", "<x>".repeat(1_000), "</x>".repeat(1_000));
    refused("deep nesting", &response(&deep), "nesting");
}

/// That an assertion counts once is up to the cluster.
#[test]
fn a_response_counts_only_for_its_own_login() {
    let text = response(&signed_assertion());
    let minute = 60_000;
    for (why, wrong) in [
        ("not for", Expected { audience: "another", ..expected() }),
        ("another sign-in", Expected { recipient: "https://other.test/login/saml", ..expected() }),
        ("another sign-in", Expected { request: "_r2", ..expected() }),
        ("it is from", Expected { issuer: "https://other.test", ..expected() }),
        ("expired", Expected { now_ms: expected().now_ms + 9 * minute, ..expected() }),
        ("min behind the identity provider's clock", Expected { now_ms: expected().now_ms - 4 * minute, ..expected() }),
    ] {
        let error = read_as(&text, &wrong).unwrap_err().to_string();
        assert!(error.contains(why), "{why}: {error}");
    }
    assert!(
        read_as(&text, &Expected { now_ms: expected().now_ms + 7 * minute, ..expected() }).is_ok(),
        "clocks may differ"
    );
    for (why, from, to) in [
        ("one `Issuer`", format!("<saml:Issuer>{ISSUER}</saml:Issuer>"), String::new()),
        ("one `AuthnStatement`", format!("<saml:AuthnStatement AuthnInstant=\"{}\"/>", time(0)), String::new()),
        ("not for", "<saml:Audience>selvedge</saml:Audience>".to_owned(), String::new()),
        ("another sign-in", " InResponseTo=\"_r1\"/>".to_owned(), "/>".to_owned()),
        ("identify the sign-in", "cm:bearer".to_owned(), "cm:sender-vouches".to_owned()),
    ] {
        let changed = assertion("ann-1").replace(&from, &to);
        assert_ne!(changed, assertion("ann-1"));
        refused(why, &response(&IDP.sign(&changed, "a1")), why);
    }
    refused("no status", &text.replace("<samlp:StatusCode", "<samlp:Other"), "no status");
    let failed = text.replace("status:Success", "status:AuthnFailed");
    refused("a refusal", &failed, "the identity provider refused: AuthnFailed");
}

#[tokio::test]
async fn requests_are_signed_with_the_key_of_the_directory() {
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey, VerificationAlgorithm,
    };

    let settings = spec::Directory {
        issuer: ISSUER.to_owned(),
        client_id: "selvedge".to_owned(),
        saml_metadata: IDP.metadata.clone(),
        ..Default::default()
    };
    let keys: [(_, &str, &'static dyn VerificationAlgorithm); 2] = [
        (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), "#ecdsa-sha256", &ECDSA_P256_SHA256_FIXED),
        (KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap(), "#rsa-sha256", &RSA_PKCS1_2048_8192_SHA256),
    ];
    for (key, name, algorithm) in keys {
        let pem = key.serialize_pem();
        let start = Start { id: "_r1", recipient: RECIPIENT, anew: true, key: Some(&pem), ..Default::default() };
        let Ok(Binding::Redirect(url)) = Providers::new(false).start(&settings, &start).await else { panic!("no URL") };
        let (signed, _) = url.split_once("&Signature=").unwrap();
        let signed = signed.strip_prefix("https://idp.test/sso?a=1&").unwrap();
        let url = Url::parse(&url).unwrap();
        let value = |name| url.query_pairs().find(|(found, _)| found == name).unwrap().1.into_owned();
        assert!(value("SigAlg").ends_with(name));
        let public = UnparsedPublicKey::new(algorithm, key.public_key_raw());
        public.verify(signed.as_bytes(), &STANDARD.decode(value("Signature")).unwrap()).unwrap();
        let mut request = String::new();
        let deflated = STANDARD.decode(value("SAMLRequest")).unwrap();
        std::io::Read::read_to_string(&mut flate2::read::DeflateDecoder::new(&deflated[..]), &mut request).unwrap();
        let doc = xml(&request).unwrap();
        assert_eq!(doc.get_attribute(doc.document_element().unwrap(), "ForceAuthn"), Some("true"));

        let metadata = own_metadata("selvedge & co", RECIPIENT, Some(&pem)).unwrap();
        let doc = xml(&metadata).unwrap();
        assert_eq!(doc.get_attribute(doc.document_element().unwrap(), "entityID"), Some("selvedge & co"));
        let (_, rest) = metadata.split_once("<X509Certificate>").unwrap();
        let certificate = STANDARD.decode(rest.split_once('<').unwrap().0).unwrap();
        let (_, certificate) = x509_parser::parse_x509_certificate(&certificate).unwrap();
        assert_eq!(&*certificate.public_key().subject_public_key.data, key.public_key_raw());
    }
    let metadata = own_metadata("selvedge", RECIPIENT, None).unwrap();
    assert!(metadata.contains("AuthnRequestsSigned=\"false\"") && metadata.contains(RECIPIENT), "{metadata}");
}

#[test]
fn metadata_may_declare_the_encoding_that_its_file_had() {
    let body = IDP.metadata.split_once("?>").map_or(&*IDP.metadata, |(_, body)| body);
    for start in ["\u{feff}", "<?xml version=\"1.0\" encoding=\"utf-16\"?>", "\u{feff}<?xml version=\"1.0\"?>\r\n"] {
        assert_eq!(metadata::parse(&format!("{start}{body}"), ISSUER).err().map(|error| error.to_string()), None);
    }
}

#[test]
fn metadata_that_cannot_work_is_refused_with_the_cause() {
    let wrong = |text: &str, issuer: &str, why: &str| {
        let error = metadata::parse(text, issuer).err().unwrap().to_string();
        assert!(error.contains(why), "{why}: {error}");
    };
    wrong(&IDP.metadata, "https://idp.test", "describes `https://idp.test/metadata`, not `https://idp.test`");
    wrong("<html></html>", ISSUER, "describes no identity provider");
    wrong("hello", ISSUER, "is not valid metadata");
    wrong(&IDP.metadata.replace("HTTP-Redirect", "SOAP"), ISSUER, "HTTP-Redirect");
    wrong(&IDP.metadata.replace("use=\"signing\"", "use=\"encryption\""), ISSUER, "no signing certificate");
}

/// **Source** Microsoft's "Single sign-on SAML protocol", on the element `Audience`; no response of Entra ID itself.
#[test]
fn the_audience_may_have_the_prefix_of_entra_id() {
    let with = |audience: &str| {
        response(&IDP.sign(&assertion("id-ann").replace(">selvedge<", &format!(">{audience}<")), "a1"))
    };
    read(&with("spn:selvedge")).unwrap();
    refused("another application", &with("spn:other"), "is not for");
}

#[tokio::test]
async fn a_provider_without_the_redirect_binding_gets_a_signed_form_with_the_levels() {
    let saml_metadata = IDP.metadata.replace("HTTP-Redirect", "HTTP-POST");
    let settings = spec::Directory {
        issuer: ISSUER.to_owned(),
        client_id: "a <b> & c".to_owned(),
        saml_metadata,
        ..Default::default()
    };
    let levels = ["urn:gold".to_owned()];
    let start = Start {
        id: "_r1",
        recipient: RECIPIENT,
        anew: true,
        relay_state: "",
        levels: &levels,
        key: Some(&IDP.key_pem),
    };
    let Ok(Binding::Post { url, request }) = Providers::new(false).start(&settings, &start).await else {
        panic!("no form")
    };
    let request = String::from_utf8(STANDARD.decode(request).unwrap()).unwrap();
    assert!(
        url == "https://idp.test/sso?a=1" && request.contains(">urn:gold</saml:AuthnContextClassRef>"),
        "{request}"
    );
    let mut keys = KeysManager::new();
    keys.add_keys(metadata::parse(&IDP.metadata, ISSUER).unwrap().keys);
    let context = DsigContext::new(keys);
    let is_valid = |text: &str| bergshamra_dsig::verify::verify(&context, text).unwrap().is_valid();
    assert!(is_valid(&request) && !is_valid(&request.replace("urn:gold", "urn:lead")));
}
