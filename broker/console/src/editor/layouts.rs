//! The fields of each kind of object.

use selvedge_domain::spec::Kind;

use crate::form::Input::{Choice, Choices, Decimal, Flag, Lines, Name, Names, Pairs, Secret, Text, Whole, Words};
use crate::form::Source::{self, Facts, Groups, Objects, TimeZones, Users, Workloads};
use crate::form::{Field, Layout, folded, optional, required, section};

/// The form of a kind.
pub(crate) struct ObjectForm {
    pub kind: Kind,
    /// What people call it.
    pub noun: &'static str,
    /// The page that lists such objects.
    pub section: &'static str,
    pub(super) layout: Layout,
}

pub(super) const ALL: [ObjectForm; 14] = [
    form(Kind::Segment, "application", "/console/applications", SEGMENT),
    form(Kind::SegmentGroup, "application group", "/console/groups", &[section("", &[NAME])]),
    form(Kind::WebApplication, "web application", "/console/browser-access", WEB_APPLICATION),
    form(Kind::PortalGroup, "portal group", "/console/browser-access", PORTAL_GROUP),
    form(Kind::Policy, "policy", "/console/policies", POLICY),
    form(Kind::Group, "group", "/console/groups", GROUP),
    form(Kind::Posture, "posture profile", "/console/devices", POSTURE),
    form(Kind::Site, "site", "/console/sites", SITE),
    form(Kind::Workload, "workload", "/console/sites", WORKLOAD),
    form(Kind::ConnectorGroup, "connector group", "/console/sites", CONNECTOR_GROUP),
    form(Kind::Region, "region", "/console/sites", REGION),
    form(Kind::Zone, "zone", "/console/sites", ZONE),
    form(Kind::Directory, "identity provider", "/console/directories", DIRECTORY),
    form(Kind::Receiver, "receiver", "/console/receivers", RECEIVER),
];

const fn form(kind: Kind, noun: &'static str, section: &'static str, layout: Layout) -> ObjectForm {
    ObjectForm { kind, noun, section, layout }
}

impl ObjectForm {
    pub fn of(kind: Kind) -> Option<&'static Self> {
        ALL.iter().find(|form| form.kind == kind)
    }
}

const NAME: Field = required("name", "Name", Text, "");

const SEGMENT: Layout = &[
    section(
        "",
        &[
            NAME,
            optional("hosts", "Host names", Words, "Such as wiki.internal, *.apps.internal"),
            optional("networks", "Addresses or networks", Words, "Only if people connect by address: 10.1.2.0/24"),
            optional("tcp", "TCP ports", Words, "Such as 443, 8000-8099"),
            optional("udp", "UDP ports", Words, ""),
            optional(
                "connector_groups",
                "Connector groups",
                Names(Objects(Kind::ConnectorGroup)),
                "Those that reach it",
            ),
        ],
    ),
    folded(
        "Groups and owners",
        "",
        &[
            optional("groups", "Application groups", Names(Objects(Kind::SegmentGroup)), ""),
            optional("owners", "Owners", Names(Groups), "Groups whose members answer requests for access"),
        ],
    ),
    folded(
        "Paths and timeouts",
        "",
        &[
            optional("regions", "Only through these regions", Names(Objects(Kind::Region)), ""),
            optional("preferred_regions", "Preferred regions", Names(Objects(Kind::Region)), ""),
            optional(
                "health_checks",
                "Health checks",
                Choice(&[("", "Always"), ("on_access", "While it is in use"), ("never", "Never")]),
                "",
            ),
            optional("idle_timeout_s", "Idle timeout", Whole, "In seconds; none if empty"),
            optional("absolute_timeout_s", "Longest session", Whole, "In seconds; no limit if empty"),
            optional("hold_s", "Hold time", Whole, "Seconds that a session without a path waits; 120 if empty"),
            optional("inclusive", "Broader applications also apply to these hosts", Flag, ""),
            optional("internet", "These are destinations on the internet", Flag, "For workloads behind gateways"),
        ],
    ),
];

const WEB_APPLICATION: Layout = &[
    section(
        "",
        &[
            NAME,
            required("segment", "Application", Name(Objects(Kind::Segment)), "Its policies decide who gets in"),
            required("hostname", "Public host name", Text, "Must lead to the portals: wiki.example.com"),
            required("portal_group", "Portal group", Name(Objects(Kind::PortalGroup)), ""),
            optional("title", "Title on the start page", Text, ""),
            optional("description", "Description", Text, ""),
        ],
    ),
    folded(
        "The application's server",
        "",
        &[
            optional("host", "Private host", Text, "If the application has several"),
            optional("port", "Private port", Whole, "If the application has several"),
            optional("tls", "It expects HTTPS", Flag, "Always so on port 443"),
            optional("certificate_sha256", "Certificate fingerprints", Words, "SHA-256, if they are self-signed"),
            optional("http2", "It expects HTTP/2", Flag, ""),
            optional("keep_alive", "It reads every request body, so connections can be reused", Flag, ""),
            optional("private_host_header", "Send the private host in the Host header", Flag, ""),
            optional("raw_paths", "Accept paths with //, ; or an encoded slash", Flag, ""),
            optional("trusted_origins", "Trusted origins", Words, "Other sites whose pages may send it forms"),
            optional("token_life_s", "Lifetime of tokens for programs", Whole, "In seconds; no tokens if empty"),
        ],
    ),
    folded(
        "Identity headers",
        "identity_headers.",
        &[
            required("directories", "For users of these directories", Names(Objects(Kind::Directory)), ""),
            optional("user", "Header for the user name", Text, "Such as X-WEBAUTH-USER"),
            optional("email", "Header for the e-mail address", Text, ""),
            optional("name", "Header for the full name", Text, ""),
            optional("groups", "Header for the groups", Text, ""),
            optional("strip_domain", "Domain to remove from user names", Text, ""),
        ],
    ),
];

const PORTAL_GROUP: Layout = &[section(
    "",
    &[
        NAME,
        required("hostname", "Public host name of the start page", Text, "Such as apps.example.com"),
        optional("port", "Port", Whole, "443 if empty"),
        optional("login_life_s", "Lifetime of a login", Whole, "In seconds; eight hours if empty"),
    ],
)];

const POLICY: Layout = &[
    section(
        "",
        &[
            NAME,
            required("effect", "Effect", Choice(&[("allow", "Allow"), ("deny", "Deny, whatever else allows it")]), ""),
        ],
    ),
    section(
        "Who",
        &[
            optional("rule.groups", "Groups", Names(Groups), ""),
            optional("rule.users", "Users", Names(Users), ""),
            optional("rule.workloads", "Workloads", Names(Workloads), ""),
            optional("everybody", "Everybody", Flag, "Only for a denial"),
        ],
    ),
    section(
        "What",
        &[
            optional("rule.segments", "Applications", Names(Objects(Kind::Segment)), ""),
            optional("rule.segment_groups", "Application groups", Names(Objects(Kind::SegmentGroup)), ""),
            optional("everything", "Every application", Flag, ""),
        ],
    ),
    folded("Conditions: only if all of these are met", "rule.when.", CONDITIONS),
    folded("Exception: not if all of these are met", "rule.unless.", CONDITIONS),
    folded(
        "More",
        "",
        &[
            optional(
                "rule.action",
                "Traffic",
                Choice(&[
                    ("", "Private applications; a denial also covers the internet"),
                    ("connect", "Only private applications"),
                    ("egress", "From workloads to the internet"),
                ]),
                "",
            ),
            optional("simulate", "Only simulate", Flag, "Its verdicts are recorded, but not enforced"),
        ],
    ),
];

const CONDITIONS: &[Field] = &[
    optional("posture", "Posture profiles", Names(Objects(Kind::Posture)), "The device satisfies all of them"),
    optional("login_within", "Signed in within", Text, "Such as 30m, 12h or 7d"),
    optional("login_method", "Sign-in methods", Words, "Such as mfa, hwk"),
    optional("login_level", "Sign-in levels", Words, "As the identity provider names them"),
    optional("approved_within", "Approved within", Text, "By an owner of the application, such as 8h"),
    optional("network", "Source networks", Words, "Such as 203.0.113.0/24"),
    optional("country", "Countries", Words, "Such as DE, FR"),
    optional("attributes", "User attributes", Pairs(Source::None), "Such as department = Finance"),
    optional("program", "Programs", Names(Source::None), "As the client reports them, such as ssh"),
    optional(
        "platform",
        "Operating systems",
        Choices(&[
            ("linux", "Linux"),
            ("macos", "macOS"),
            ("windows", "Windows"),
            ("ios", "iOS"),
            ("android", "Android"),
        ]),
        "",
    ),
    optional(
        "client_type",
        "Connects with",
        Choices(&[("client", "Client"), ("browser", "Browser"), ("workload", "Workload")]),
        "",
    ),
    optional("forwarded", "Forwarded", Flag, "From a container, a virtual machine or another machine"),
    required("hours.from", "From", Text, "Time of day, such as 8:00"),
    required("hours.to", "Until", Text, "Such as 18:00"),
    required("hours.zone", "Time zone", Name(TimeZones), "Such as Europe/Berlin"),
    optional(
        "hours.days",
        "Days",
        Choices(&[
            ("mon", "Mon"),
            ("tue", "Tue"),
            ("wed", "Wed"),
            ("thu", "Thu"),
            ("fri", "Fri"),
            ("sat", "Sat"),
            ("sun", "Sun"),
        ]),
        "",
    ),
];

const GROUP: Layout =
    &[section("", &[NAME, optional("users", "Members", Names(Users), "One in each box, from any directory")])];

const POSTURE: Layout = &[
    section(
        "",
        &[
            NAME,
            optional(
                "facts",
                "Required facts",
                Pairs(Facts),
                "Such as disk_encrypted = true, or os_version = >=14.2. Repeat a name to accept several values",
            ),
            optional("files", "Required files", Names(Source::None), "Absolute paths"),
            optional("help", "Advice", Text, "What users are told if their device falls short"),
            optional("source", "Source", Text, "A device management system; the device itself if empty"),
            optional("max_age_s", "Oldest accepted report", Whole, "In seconds; a day if empty"),
        ],
    ),
    folded(
        "Device certificate",
        "certificate.",
        &[
            required("authority", "Issuing authority", Lines, "Its certificate in PEM format"),
            required("path", "Path of the certificate", Text, "On the device"),
            required("key", "Path of its key", Text, "On the device"),
        ],
    ),
];

const SITE: Layout = &[section(
    "",
    &[NAME, optional("resolvers", "Name servers", Words, "Addresses of those that ask on behalf of its workloads")],
)];

const WORKLOAD: Layout = &[section(
    "",
    &[
        NAME,
        required("site", "Site", Name(Objects(Kind::Site)), ""),
        required("addresses", "Addresses or networks", Words, "As the site's gateways see them"),
    ],
)];

const CONNECTOR_GROUP: Layout = &[section("", &[NAME, required("region", "Region", Name(Objects(Kind::Region)), "")])];

const REGION: Layout = &[section(
    "",
    &[
        NAME,
        required("latitude", "Latitude", Decimal, "Degrees north, such as 50.1"),
        required("longitude", "Longitude", Decimal, "Degrees east, such as 8.7"),
    ],
)];

const ZONE: Layout = &[section(
    "",
    &[
        required("name", "Domain", Text, "Clients ask brokers about every name in it"),
        optional("pass", "Leave names that somebody cannot reach to their other name servers", Flag, ""),
        optional("search", "Look for names without a dot here", Flag, ""),
    ],
)];

const DIRECTORY: Layout = &[
    section(
        "",
        &[
            required("name", "Directory", Text, "The one to which the provider pushes users over SCIM, or a new name"),
            optional("domains", "E-mail domains", Words, "Such as example.com"),
            required("issuer", "Issuer", Text, "A URL; with SAML, the provider's entity ID"),
            required("client_id", "Client ID", Text, "With SAML, the entity ID of this cluster"),
            optional("client_secret", "Client secret", Secret, "None with SAML: a signing key needs selvedge apply"),
            optional(
                "create_users",
                "Create users when they first sign in",
                Flag,
                "If the provider does not push them",
            ),
        ],
    ),
    folded("SAML", "", &[optional("saml_metadata", "Metadata", Lines, "A URL, or the XML text")]),
    folded(
        "Claims",
        "",
        &[
            optional("claim", "Claim that identifies a user", Text, "sub or NameID if empty"),
            optional(
                "attribute",
                "SCIM attribute with the same value",
                Choice(&[("", "externalId"), ("userName", "userName")]),
                "",
            ),
            optional("claims", "Claims for policies", Pairs(Source::None), "name in policies = name at the provider"),
            optional("scopes", "Scopes", Words, "email, profile and offline_access if empty"),
            optional("step_up", "Levels to ask for", Pairs(Source::None), "sign-in method = level"),
        ],
    ),
    folded(
        "More",
        "",
        &[
            optional("login_life_s", "Lifetime of a login", Whole, "In seconds; a week if empty"),
            optional(
                "enrol",
                "A login enrols a new device",
                Choice(&[
                    ("", "With a browser on that device"),
                    ("code", "Also with a browser elsewhere"),
                    ("never", "Never"),
                ]),
                "",
            ),
            optional("codes", "A one-time code", Choice(&[("", "Enrols and signs in"), ("enrol", "Only enrols")]), ""),
            optional(
                "ca",
                "Certificate authority",
                Lines,
                "In PEM format, if brokers do not trust the provider already",
            ),
        ],
    ),
];

const RECEIVER: Layout = &[
    section(
        "",
        &[
            NAME,
            optional(
                "protocol",
                "Protocol",
                Choice(&[
                    ("", "Syslog over TCP"),
                    ("hec", "Splunk HTTP Event Collector"),
                    ("datadog", "Datadog"),
                    ("elasticsearch", "Elasticsearch"),
                    ("otlp", "OpenTelemetry"),
                    ("kafka", "Kafka"),
                    ("https", "HTTP POST"),
                ]),
                "",
            ),
            required("address", "Address", Text, "host:port"),
            optional("tls", "Use TLS", Flag, ""),
            optional("token", "Token or API key", Secret, ""),
            optional(
                "format",
                "Format",
                Choice(&[
                    ("json", "JSON"),
                    ("", "JSON without seals"),
                    ("ocsf", "OCSF"),
                    ("lss", "Zscaler LSS"),
                    ("slack", "Access requests for Slack"),
                    ("teams", "Access requests for Teams"),
                    ("servicenow", "Access requests for ServiceNow"),
                ]),
                "",
            ),
        ],
    ),
    folded(
        "Splunk",
        "hec.",
        &[
            optional("index", "Index", Text, ""),
            optional("source", "Source", Text, ""),
            optional("sourcetype", "Source type", Text, ""),
            optional("acknowledge", "The token has indexer acknowledgement", Flag, ""),
        ],
    ),
    folded(
        "Kafka, and logging in with a password",
        "",
        &[
            optional("topic", "Topic", Text, ""),
            optional("user", "User", Text, ""),
            optional("password", "Password", Secret, ""),
            optional(
                "sasl",
                "SASL mechanism",
                Choice(&[("", "SCRAM-SHA-512"), ("scram_sha256", "SCRAM-SHA-256"), ("plain", "PLAIN")]),
                "",
            ),
        ],
    ),
    folded(
        "More",
        "",
        &[
            optional("path", "Path of the URL", Text, "The usual one if empty"),
            optional("framing", "Syslog framing", Choice(&[("", "Octet counting"), ("newline", "Newlines")]), ""),
            optional(
                "tls_ca",
                "Certificate authority",
                Lines,
                "In PEM format, if brokers do not trust the receiver already",
            ),
            optional("tls_name", "Name in its certificate", Text, "If it is not the host"),
            optional("drop", "Fields to leave out", Words, "Such as party.source"),
            optional("hash", "Fields to replace by a hash", Words, ""),
        ],
    ),
];
