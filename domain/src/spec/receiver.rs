//! Log receivers: where the audit stream goes, in which format, and what of it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use jiff::Timestamp;
use prost::bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, skip_field};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use super::{Named, is_default};

/// A log receiver: a destination for the audit log, such as a SIEM.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Receiver {
    /// Unique name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// `host:port`.
    #[prost(string, tag = "2")]
    pub address: String,
    /// PEM certificate of the receiver's certificate authority (CA). If set, TLS is used.
    #[serde(default)]
    #[prost(string, tag = "3")]
    pub tls_ca: String,
    /// Name in the receiver's certificate, if it is not the host in `address`.
    #[serde(default)]
    #[prost(string, tag = "4")]
    pub tls_name: String,
    /// How records are sent; `syslog` if omitted.
    #[serde(default, with = "Named::<Protocol>", skip_serializing_if = "is_default")]
    #[schema(value_type = Protocol)]
    #[prost(enumeration = "Protocol", tag = "5")]
    pub protocol: i32,
    /// Record format. If omitted: `json`, without seals.
    #[serde(default, with = "Named::<Format>", skip_serializing_if = "is_default")]
    #[schema(value_type = Format)]
    #[prost(enumeration = "Format", tag = "6")]
    pub format: i32,
    /// Use TLS, and trust the broker's system CAs unless `tls_ca` is set. If omitted: true, except for a loopback address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(bool, optional, tag = "7")]
    pub tls: Option<bool>,
    /// PEM certificate chain that brokers present to the receiver.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "8")]
    pub tls_certificate: String,
    /// PEM private key of `tls_certificate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "9")]
    pub tls_key: Option<SecretText>,
    /// For `syslog`: how messages are separated; `octet_counting` if omitted.
    #[serde(default, with = "Named::<Framing>", skip_serializing_if = "is_default")]
    #[schema(value_type = Framing)]
    #[prost(enumeration = "Framing", tag = "10")]
    pub framing: i32,
    /// For protocols over HTTP: the token or API key that brokers present. For `https`, if `path` contains `{token}`,
    /// the token is inserted there instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "11")]
    pub token: Option<SecretText>,
    /// For `https`, `datadog`, `elasticsearch` and `otlp`: path and query of the URL; the protocol's default if
    /// omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "12")]
    pub path: String,
    /// For `hec`: where Splunk stores the records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "13")]
    pub hec: Option<Hec>,
    /// For `kafka`: the topic.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "14")]
    pub topic: String,
    /// For `kafka`, `https`, `elasticsearch` and `otlp`: the user that brokers authenticate as.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "15")]
    pub user: String,
    /// For `kafka`, `https`, `elasticsearch` and `otlp`: the user's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "16")]
    pub password: Option<SecretText>,
    /// For `kafka`: the SASL mechanism; `scram_sha_512` if omitted.
    #[serde(default, with = "Named::<Sasl>", skip_serializing_if = "is_default")]
    #[schema(value_type = Sasl)]
    #[prost(enumeration = "Sasl", tag = "17")]
    pub sasl: i32,
    /// For the format `lss`: templates other than the built-in ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "18")]
    pub lss: Option<Lss>,
    /// Which records to send; all if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[prost(message, optional, tag = "19")]
    pub filter: Option<Filter>,
    /// Fields to leave out, such as `party.source`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "20")]
    pub drop: Vec<String>,
    /// Fields to replace by a keyed hash, which is the same in every record of the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "21")]
    pub hash: Vec<String>,
    /// Skip records before this day in UTC, such as `2030-03-31`, or this time in RFC 3339.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "22")]
    pub start: String,
    /// For `https`, `hec`, `datadog`, `elasticsearch` and `otlp`: additional HTTP headers. In a value, `{token}` and
    /// `{password}` stand for those secrets.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(btree_map = "string, string", tag = "23")]
    pub headers: BTreeMap<String, String>,
}

impl Receiver {
    /// Stands for `token` in `path` and `headers`.
    pub const TOKEN: &'static str = "{token}";
    /// Stands for `password` in `headers`.
    pub const PASSWORD: &'static str = "{password}";

    /// The secret fields, by name.
    pub fn secrets(&mut self) -> [(&'static str, &mut Option<SecretText>); 3] {
        [("tls_key", &mut self.tls_key), ("token", &mut self.token), ("password", &mut self.password)]
    }

    /// Returns true if secrets entered for one of the two could end up elsewhere with the other.
    pub fn leads_elsewhere(&self, other: &Self) -> bool {
        let target =
            |of: &Self| (of.address.clone(), of.tls_ca.clone(), of.tls_name.clone(), of.uses_tls(), of.protocol);
        target(self) != target(other) || self.secret_headers().ne(other.secret_headers())
    }

    /// The headers that contain a secret's placeholder.
    pub fn secret_headers(&self) -> impl Iterator<Item = (&String, &String)> {
        self.headers.iter().filter(|(_, value)| value.contains(Self::TOKEN) || value.contains(Self::PASSWORD))
    }

    /// `start` in milliseconds since 1970: zero if it is omitted, none if it is invalid.
    pub fn start_ms(&self) -> Option<u64> {
        if self.start.is_empty() {
            return Some(0);
        }
        let start = self.start.parse::<Timestamp>().or_else(|_| format!("{}T00:00Z", self.start).parse());
        u64::try_from(start.ok()?.as_millisecond()).ok()
    }

    /// Returns true if brokers connect to the receiver over TLS.
    pub fn uses_tls(&self) -> bool {
        !self.tls_ca.is_empty() || self.tls.unwrap_or_else(|| !self.is_loopback())
    }

    /// Returns true if every host in `address` is the broker's own machine.
    pub fn is_loopback(&self) -> bool {
        self.address.split(',').all(|address| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim().trim_matches(['[', ']']);
            host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|host| host.is_loopback())
        })
    }
}

/// How records are sent to a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Protocol {
    /// RFC 5424 over TCP.
    Syslog = 0,
    /// Splunk's HTTP Event Collector.
    Hec = 1,
    /// POST requests with one record per line.
    Https = 2,
    /// Apache Kafka.
    Kafka = 3,
    /// Datadog's intake for logs.
    Datadog = 4,
    /// Elasticsearch's bulk API.
    Elasticsearch = 5,
    /// OpenTelemetry logs, as JSON over HTTP.
    Otlp = 6,
    /// S3-compatible storage: `path` names the bucket and folder, `user` and `password` are the access key.
    S3 = 7,
}

/// The format of records sent to a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Format {
    /// `json` without seals.
    #[serde(skip)]
    Unspecified = 0,
    /// Records as they are stored.
    Json = 1,
    /// Open Cybersecurity Schema Framework.
    Ocsf = 2,
    /// The log format of Zscaler Private Access (LSS).
    Lss = 3,
    /// Access requests, as Slack messages.
    Slack = 4,
    /// Access requests, as Microsoft Teams messages.
    Teams = 5,
    /// Access requests, as records of a ServiceNow table.
    #[serde(rename = "servicenow")]
    ServiceNow = 6,
}

impl Format {
    /// Returns true for messages to people, each of which is a request of its own.
    pub fn is_for_people(self) -> bool {
        matches!(self, Self::Slack | Self::Teams | Self::ServiceNow)
    }
}

/// How syslog messages are separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Framing {
    /// Each message is preceded by its length (RFC 6587, section 3.4.1).
    OctetCounting = 0,
    /// Each message ends with a newline.
    Newline = 1,
}

/// The SASL mechanism for Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, prost::Enumeration)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Sasl {
    /// SCRAM-SHA-512.
    ScramSha512 = 0,
    /// SCRAM-SHA-256.
    ScramSha256 = 1,
    /// PLAIN.
    Plain = 2,
}

/// Where Splunk stores the records.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Hec {
    /// Index; the token's default if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "1")]
    pub index: String,
    /// Source; `selvedge` if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub source: String,
    /// Source type; `_json` if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "3")]
    pub sourcetype: String,
    /// Wait for indexer acknowledgements. They must be enabled for the token; Splunk Cloud does not offer them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(bool, tag = "4")]
    pub acknowledge: bool,
    /// Overrides by record kind; the first matching entry applies.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(message, repeated, tag = "5")]
    pub kinds: Vec<HecKind>,
}

/// Where Splunk stores the records of some kinds. Omitted fields are taken from the receiver.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct HecKind {
    /// A kind such as `session.denied`, or several: `session.*`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Index.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub index: String,
    /// Source.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "3")]
    pub source: String,
    /// Source type.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "4")]
    pub sourcetype: String,
}

/// Templates in the language of Zscaler's log streaming.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Lss {
    /// For sessions and denials; the built-in JSON template if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "1")]
    pub user_activity: String,
    /// For changes by administrators and directories; the built-in JSON template if omitted.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, tag = "2")]
    pub audit: String,
}

/// Selects records. A record must match every list that is not empty.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    /// Kinds such as `session.denied`, or several: `session.*`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "1")]
    pub kinds: Vec<String>,
    /// Names of applications.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "2")]
    pub segments: Vec<String>,
    /// `allowed`, `denied`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[prost(string, repeated, tag = "3")]
    pub verdicts: Vec<String>,
}

/// A secret field: text as entered, or `{"sealed": true}` for what is stored already.
///
/// **Invariant:** encoding it for the log omits the text, so a secret in plain text cannot get there.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretText(Option<String>);

impl SecretText {
    /// A secret that is stored already.
    pub const SEALED: Self = Self(None);

    /// A secret as entered.
    pub fn new(text: String) -> Self {
        Self(Some(text))
    }

    /// The text, if it was entered.
    pub fn text(&self) -> Option<&str> {
        self.0.as_deref()
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected text or `{sealed: true}`")]
#[schema(as = SecretText)]
enum Written {
    Text(String),
    Sealed { sealed: bool },
}

impl Serialize for SecretText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.clone().map_or(Written::Sealed { sealed: true }, Written::Text).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SecretText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Written::deserialize(deserializer).map(|written| match written {
            // Programs that read a secret from a file pass its byte order mark on.
            Written::Text(text) => Self(Some(text.trim_start_matches('\u{feff}').to_owned())),
            Written::Sealed { .. } => Self::SEALED,
        })
    }
}

impl utoipa::PartialSchema for SecretText {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::schema::Schema> {
        Written::schema()
    }
}

impl ToSchema for SecretText {}

impl prost::Message for SecretText {
    fn encode_raw(&self, _: &mut impl BufMut) {}

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        skip_field(wire_type, tag, buf, context)
    }

    fn encoded_len(&self) -> usize {
        0
    }

    fn clear(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_secret_is_neither_encoded_nor_printed() {
        let token = Some(SecretText::new("hunter2".to_owned()));
        let receiver = Receiver { name: "siem".to_owned(), token, ..Receiver::default() };
        let encoded = receiver.encode_to_vec();
        assert!(!String::from_utf8_lossy(&encoded).contains("hunter2"));
        assert_eq!(Receiver::decode(&encoded[..]).unwrap().token, Some(SecretText::SEALED));
        assert!(!format!("{receiver:?}").contains("hunter2"));
    }

    #[test]
    fn tls_is_used_unless_the_address_is_loopback_or_it_is_switched_off() {
        let receiver = |address: &str, tls| Receiver { address: address.to_owned(), tls, ..Receiver::default() };
        for address in ["siem.test:443", "10.0.0.1:514", "localhost.test:514", "127.0.0.1:9092,kafka.test:9092"] {
            assert!(receiver(address, None).uses_tls(), "{address}");
            let plain = Receiver::decode(&receiver(address, Some(false)).encode_to_vec()[..]).unwrap();
            assert!(!plain.uses_tls() && plain.leads_elsewhere(&receiver(address, None)), "{address}");
            assert!(!receiver(address, Some(true)).leads_elsewhere(&receiver(address, None)), "{address}");
        }
        for address in ["localhost:514", "127.0.0.2:514", "[::1]:514", "127.0.0.1:9092, [::1]:9092"] {
            assert!(!receiver(address, None).uses_tls() && receiver(address, Some(true)).uses_tls(), "{address}");
        }
    }

    #[test]
    fn a_start_is_the_beginning_of_a_day_or_a_time_with_an_offset() {
        let start_ms = |start: &str| Receiver { start: start.to_owned(), ..Receiver::default() }.start_ms();
        assert_eq!(["", "1970-01-02", "1970-01-01T01:00:01+01:00"].map(start_ms), [0, 86_400_000, 1_000].map(Some));
        assert_eq!(["now", "2030-03-31T08:00", "2030-02-30", "1969-01-01"].map(start_ms), [None; 4]);
    }

    #[test]
    fn a_stored_secret_cannot_be_moved_into_a_header() {
        let with =
            |value: &str| Receiver { headers: [("a".to_owned(), value.to_owned())].into(), ..Receiver::default() };
        assert!(!with("one").leads_elsewhere(&with("two")));
        assert!(with("{token}").leads_elsewhere(&with("two")));
    }

    #[test]
    fn a_stored_secret_is_shown_as_sealed() {
        let read = |text: &str| serde_json::from_str::<SecretText>(text).unwrap();
        assert_eq!(serde_json::to_string(&read("{\"sealed\":true}")).unwrap(), "{\"sealed\":true}");
        assert_eq!(read("\"x\"").text(), Some("x"));
        assert_eq!(read("\"\u{feff}x\"").text(), Some("x"));
    }
}
