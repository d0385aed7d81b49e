//! The fields of each kind of object.

use selvedge_domain::spec::Kind;

use crate::form::Input::{
    Choice, Choices, Decimal, Flag, Lines, Name, Names, Numbers, Pairs, Secret, Text, Whole, Words,
};
use crate::form::Source::{self, Facts, Groups, Objects, TimeZones, Users, Workloads};
use crate::form::{Field, Layout, Section, folded, optional, required, section};

/// The form of a kind.
pub(crate) struct ObjectForm {
    pub kind: Kind,
    /// What people call it.
    pub noun: &'static str,
    /// The page that lists such objects.
    pub section: &'static str,
    pub(super) layout: Layout,
}

pub(super) const ALL: [ObjectForm; 17] = [
    form(Kind::Segment, "application", "/console/applications", SEGMENT),
    form(Kind::SegmentGroup, "application group", "/console/groups", &[section("", &[NAME])]),
    form(Kind::WebApplication, "web application", "/console/browser-access", WEB_APPLICATION),
    form(Kind::Organisation, "organisation", "/console/organisation", ORGANISATION),
    form(Kind::PortalGroup, "portal group", "/console/browser-access", PORTAL_GROUP),
    form(Kind::Policy, "policy", "/console/policies", POLICY),
    form(Kind::Group, "group", "/console/groups", GROUP),
    form(Kind::Posture, "posture profile", "/console/devices", POSTURE),
    form(Kind::Site, "site", "/console/sites", SITE),
    form(Kind::Workload, "workload", "/console/sites", WORKLOAD),
    form(Kind::ConnectorGroup, "connector group", "/console/sites", CONNECTOR_GROUP),
    form(Kind::Region, "region", "/console/sites", REGION),
    form(Kind::Zone, "DNS zone", "/console/sites", ZONE),
    form(Kind::Directory, "identity provider", "/console/directories", DIRECTORY),
    form(Kind::Delegation, "delegation", "/console/administrators", DELEGATION),
    form(Kind::Receiver, "receiver", "/console/receivers", RECEIVER),
    form(Kind::Channel, "channel", crate::channels::PATH, CHANNEL),
];

/// A channel of the type `mail` has little in common with the others.
pub(super) const MAIL_SERVER: ObjectForm = form(Kind::Channel, "mail server", crate::channels::PATH, MAIL_CHANNEL);

/// GitHub has no claims, and needs an organisation.
pub(super) const GITHUB: ObjectForm =
    form(Kind::Directory, "identity provider", "/console/directories", GITHUB_DIRECTORY);

const fn form(kind: Kind, noun: &'static str, section: &'static str, layout: Layout) -> ObjectForm {
    ObjectForm { kind, noun, section, layout }
}

impl ObjectForm {
    pub fn of(kind: Kind) -> Option<&'static Self> {
        ALL.iter().find(|form| form.kind == kind)
    }
}

const NAME: Field = required("name", "Name", Text, "");

const ORGANISATION: Layout = &[
    section(
        "",
        &[
            optional("display_name", "Organisation name", Text, "Shown on sign-in pages and in invitations"),
            optional("help", "Help contact", Text, "An e-mail address, an https URL or a line of text"),
            optional("logo", "Logo", crate::form::Input::Image, "PNG, JPEG, WebP or SVG, at most 64 KiB"),
            required("name", "Name in files", Text, ""),
        ],
    ),
    section(
        "Devices and accounts",
        &[
            optional(
                "approve_devices",
                "Require approval of new devices and phones",
                Flag,
                "Existing devices, and those enrolled with an administrator's code or profile, need none",
            ),
            optional(
                "password_recovery",
                "Let users recover a forgotten password by mail",
                Flag,
                "Needs a mail server, and the user's authenticator app. Not for administrators and team leads",
            ),
            optional(
                "login_life_s",
                "Lifetime of sign-ins with a passkey or password",
                Whole,
                "In seconds. Default: 1 week",
            ),
        ],
    ),
];

const SEGMENT: Layout = &[
    section(
        "",
        &[
            NAME,
            optional("hosts", "Host names", Words, "For example, wiki.internal, *.apps.internal"),
            optional("networks", "IP addresses or CIDR ranges", Words, "For access by IP address, such as 10.1.2.0/24"),
            optional("tcp", "TCP ports", Words, "For example, 443, 8000-8099"),
            optional("udp", "UDP ports", Words, ""),
            optional(
                "connector_groups",
                "Connector groups",
                Names(Objects(Kind::ConnectorGroup)),
                "Connector groups that can reach this application",
            ),
        ],
    ),
    folded(
        "Sign-in to the server",
        "",
        &[optional(
            "credential",
            "Credential",
            Choice(&[
                ("", "None"),
                ("ssh", "SSH certificate"),
                ("kubernetes", "Kubernetes token"),
                ("postgres", "PostgreSQL certificate"),
            ]),
            "Policies list the accounts. “selvedge app server-config” prints the server's settings",
        )],
    ),
    folded(
        "Internet",
        "",
        &[
            optional(
                "internet",
                "Service on the internet",
                Flag,
                "It sees the connectors' address. Its policy needs the traffic “Internet”",
            ),
            optional(
                "exit",
                "Exit",
                Flag,
                "Carries all other traffic of clients that choose this connector group. Needs no host names",
            ),
            optional(
                "hide_destinations",
                "Hide the exit's destinations",
                Flag,
                "Allowed sessions are recorded without host and address",
            ),
        ],
    ),
    folded(
        "Groups and owners",
        "",
        &[
            optional("groups", "Application groups", Names(Objects(Kind::SegmentGroup)), ""),
            optional("owners", "Owners", Names(Groups), "Groups whose members approve access requests"),
        ],
    ),
    folded(
        "Health",
        "",
        &[
            optional(
                "health_checks",
                "Health checks",
                Choice(&[("", "Continuous"), ("on_access", "On access"), ("never", "Never")]),
                "",
            ),
            required(
                "check.protocol",
                "Check protocol",
                Choice(&[("", "TCP connection"), ("http", "HTTP"), ("https", "HTTPS"), ("tls", "TLS handshake")]),
                "Certificates are not verified",
            ),
            optional("check.path", "Check path", Text, "Default: /"),
            optional("check.status", "Expected status", Whole, "Default: 200 to 399"),
            optional("check.port", "Check port", Whole, "Needed if the application has several ports"),
        ],
    ),
    folded(
        "Routing and timeouts",
        "",
        &[
            optional("regions", "Allowed regions", Names(Objects(Kind::Region)), ""),
            optional("preferred_regions", "Preferred regions", Names(Objects(Kind::Region)), ""),
            optional(
                "weights",
                "Connector group weights",
                Numbers,
                "For example, cloud = 10. Default: the fastest path",
            ),
            optional("balance", "Balance users over the host's addresses", Flag, "Each user stays on one instance"),
            optional("idle_timeout_s", "Idle timeout", Whole, "In seconds. Default: no timeout"),
            optional("absolute_timeout_s", "Maximum session duration", Whole, "In seconds. Default: no limit"),
            optional(
                "hold_s",
                "Reconnect grace period",
                Whole,
                "Seconds an interrupted session waits to resume. Default: 120",
            ),
            optional(
                "offline_for",
                "Offline access",
                Text,
                "Stay reachable without a quorum, such as for 8h. Revocations can take as long. Default: off",
            ),
            optional("notify_owners", "Mail the owners when somebody gains or loses access", Flag, ""),
            optional(
                "shares_address",
                "Shares its address with other applications",
                Flag,
                "As behind an ingress. Denying or disabling it then does not close its address",
            ),
            optional("inclusive", "Also match broader applications for these hosts", Flag, ""),
        ],
    ),
];

const WEB_APPLICATION: Layout = &[
    section(
        "",
        &[
            NAME,
            required(
                "segment",
                "Application",
                Name(Objects(Kind::Segment)),
                "This application's policies control access",
            ),
            required(
                "hostname",
                "Public host name",
                Text,
                "Must resolve to the portals. For example, wiki.example.com",
            ),
            required("portal_group", "Portal group", Name(Objects(Kind::PortalGroup)), ""),
            optional("title", "Title on the start page", Text, ""),
            optional("description", "Description", Text, ""),
        ],
    ),
    folded(
        "Upstream server",
        "",
        &[
            optional("host", "Private host", Text, "Needed if the application has several hosts"),
            optional("port", "Private port", Whole, "Needed if the application has several ports"),
            optional("tls", "Use HTTPS", Flag, "Always enabled on port 443"),
            optional("certificate_sha256", "Certificate fingerprints", Words, "SHA-256, for self-signed certificates"),
            optional("http2", "Use HTTP/2", Flag, ""),
            optional(
                "keep_alive",
                "Reuse connections (keep-alive)",
                Flag,
                "Only safe if the server reads every request body",
            ),
            optional("private_host_header", "Send the private host in the Host header", Flag, ""),
            optional("raw_paths", "Accept paths with //, ; or an encoded slash", Flag, ""),
            optional(
                "trusted_origins",
                "Trusted origins",
                Words,
                "Other sites that may submit forms to this application",
            ),
            optional("token_life_s", "Portal token lifetime", Whole, "In seconds. Leave empty to disable tokens"),
        ],
    ),
    folded(
        "Identity headers",
        "identity_headers.",
        &[
            required("directories", "Send for users of these directories", Names(Objects(Kind::Directory)), ""),
            optional("user", "User name header", Text, "For example, X-WEBAUTH-USER"),
            optional("email", "Email header", Text, ""),
            optional("name", "Full name header", Text, ""),
            optional("groups", "Groups header", Text, ""),
            optional("strip_domain", "Domain to remove from user names", Text, ""),
        ],
    ),
];

const PORTAL_GROUP: Layout = &[section(
    "",
    &[
        NAME,
        optional(
            "hostname",
            "Public host name of the start page",
            Text,
            "For example, apps.example.com. Without one, users sign in at each application",
        ),
        optional("port", "Port", Whole, "Default: 443"),
        optional("login_life_s", "Sign-in lifetime", Whole, "In seconds. Default: 8 hours"),
        optional("region", "Region", Name(Objects(Kind::Region)), "Required for applications with allowed regions"),
    ],
)];

const POLICY: Layout = &[
    section(
        "",
        &[
            NAME,
            required("effect", "Effect", Choice(&[("allow", "Allow"), ("deny", "Deny (overrides allow rules)")]), ""),
        ],
    ),
    section(
        "Source",
        &[
            optional("rule.groups", "Groups", Names(Groups), ""),
            optional("rule.users", "Users", Names(Users), ""),
            optional("rule.directories", "All users of directories", Names(Source::Directories), ""),
            optional("rule.workloads", "Workloads", Names(Workloads), ""),
            optional("everybody", "Everyone", Flag, "Deny rules only"),
        ],
    ),
    section(
        "Destination",
        &[
            optional("rule.segments", "Applications", Names(Objects(Kind::Segment)), ""),
            optional("rule.segment_groups", "Application groups", Names(Objects(Kind::SegmentGroup)), ""),
            optional("everything", "All applications", Flag, ""),
        ],
    ),
    folded(
        "Accounts on servers",
        "",
        &[
            optional(
                "rule.accounts",
                "Accounts",
                Words,
                "Login names, database roles or Kubernetes groups, on applications with a credential",
            ),
            optional("rule.forwarding", "Allow SSH forwarding", Flag, "Ports, agents and X11"),
        ],
    ),
    section("Duration", &[optional("expires", "End date", Text, "Default: none")]),
    folded("Conditions: apply the rule only if all match", "rule.when.", CONDITIONS),
    folded("Exception: skip the rule if all match", "rule.unless.", CONDITIONS),
    folded(
        "Advanced",
        "",
        &[
            optional("waits_for", "Waits for", Names(Groups), "Denied names that do not exist yet"),
            optional(
                "rule.action",
                "Traffic",
                Choice(&[
                    ("", "Private applications (deny rules also cover egress)"),
                    ("connect", "Private applications only"),
                    ("egress", "Internet (egress)"),
                ]),
                "",
            ),
            optional("simulate", "Simulate only", Flag, "Decisions are logged but not enforced"),
        ],
    ),
];

const CONDITIONS: &[Field] = &[
    optional("posture", "Posture profiles", Names(Objects(Kind::Posture)), "The device must pass every profile"),
    optional("login_within", "Signed in within", Text, "For example, 30m, 12h or 7d"),
    optional("login_method", "Sign-in methods", Words, "For example, mfa, hwk"),
    optional("login_level", "Assurance levels", Words, "The identity provider's acr values"),
    optional("approved_within", "Approved within", Text, "Time since an application owner approved access, such as 8h"),
    optional("network", "Source networks", Words, "For example, 203.0.113.0/24"),
    optional("country", "Countries", Words, "For example, DE, FR"),
    optional("attributes", "User attributes", Pairs(Source::None), "For example, department = Finance"),
    optional("program", "Programs", Names(Source::None), "As reported by the client, such as ssh"),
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
        "Client types",
        Choices(&[("client", "Client"), ("browser", "Browser"), ("phone", "Phone"), ("workload", "Workload")]),
        "",
    ),
    optional("forwarded", "Forwarded traffic", Flag, "From a container, a virtual machine or another machine"),
    required("hours.from", "From", Text, "Time of day, such as 8:00"),
    required("hours.to", "Until", Text, "For example, 18:00"),
    required("hours.zone", "Time zone", Name(TimeZones), "For example, Europe/Berlin"),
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

const GROUP: Layout = &[section(
    "",
    &[
        NAME,
        optional("users", "Members", Names(Users), "One user per box, from any directory"),
        optional("expires", "End dates", Pairs(Source::None), "For example, ann@example.com = 2030-03-31 18:00"),
    ],
)];

const DELEGATION: Layout = &[
    section(
        "",
        &[
            NAME,
            required(
                "segment_group",
                "Application group",
                Name(Objects(Kind::SegmentGroup)),
                "Leads manage this group's applications. A missing group is created",
            ),
        ],
    ),
    section(
        "Team leads",
        &[
            optional("users", "Users", Names(Users), "Invite them first, under Users"),
            optional("groups", "Groups", Names(Groups), "Every member is a lead"),
        ],
    ),
    section(
        "Limits of their applications",
        &[
            optional("hosts", "Host names", Words, "For example, *.pay.internal"),
            required(
                "networks",
                "Networks",
                Words,
                "For example, 10.1.0.0/24. Leads can grant access to every address in these, and to no other",
            ),
            required("connector_groups", "Connector groups", Names(Objects(Kind::ConnectorGroup)), ""),
        ],
    ),
];

const POSTURE: Layout = &[
    section(
        "",
        &[
            NAME,
            optional(
                "facts",
                "Required facts",
                Pairs(Facts),
                "For example, disk_encrypted = true, or os_version = >=14.2. Repeat a name to accept several values",
            ),
            optional("files", "Required files", Names(Source::None), "Absolute paths"),
            optional("help", "Remediation message", Text, "Shown to users whose device fails the posture check"),
            optional("source", "Source", Text, "A device management (MDM) system. Default: the device itself"),
            optional("max_age_s", "Maximum report age", Whole, "In seconds. Default: 1 day"),
        ],
    ),
    folded(
        "Device certificate",
        "certificate.",
        &[
            required("authority", "Certificate authority (CA)", Lines, "The issuing CA's certificate, in PEM format"),
            required("path", "Certificate path", Text, "On the device"),
            required("key", "Private key path", Text, "On the device"),
        ],
    ),
];

const SITE: Layout = &[section(
    "",
    &[NAME, optional("resolvers", "DNS forwarders", Words, "IP addresses of this site's DNS forwarders")],
)];

const WORKLOAD: Layout = &[section(
    "",
    &[
        NAME,
        required("site", "Site", Name(Objects(Kind::Site)), ""),
        required("addresses", "IP addresses or CIDR ranges", Words, "Source addresses, as seen by the site's gateways"),
    ],
)];

const CONNECTOR_GROUP: Layout = &[section("", &[NAME, required("region", "Region", Name(Objects(Kind::Region)), "")])];

const REGION: Layout = &[section(
    "",
    &[
        NAME,
        required("latitude", "Latitude", Decimal, "Degrees north, such as 50.1"),
        required("longitude", "Longitude", Decimal, "Degrees east, such as 8.7"),
        optional(
            "audit_boundary",
            "Audit boundary",
            Text,
            "A label, such as eu. Audit records are copied only to regions with the same label",
        ),
    ],
)];

const ZONE: Layout = &[section(
    "",
    &[
        required("name", "Domain", Text, "Clients send DNS queries for this domain to brokers"),
        optional("pass", "Fall back to system DNS for inaccessible names", Flag, ""),
        optional("search", "Use as a DNS search domain", Flag, ""),
    ],
)];

const DIRECTORY: Layout = &[
    section(
        "",
        &[
            required("name", "Directory", Text, "The provider's existing SCIM directory, or a new name"),
            optional("domains", "Email domains", Words, "For example, example.com"),
            required("issuer", "Issuer", Text, "The OIDC issuer URL. For SAML, the provider's entity ID"),
            required("client_id", "Client ID", Text, "For SAML, this cluster's entity ID"),
            optional(
                "client_secret",
                "Client secret",
                Secret,
                "Leave empty for SAML. Set a SAML signing key with selvedge apply",
            ),
            optional(
                "create_users",
                "Create users when they first sign in",
                Flag,
                "Just-in-time provisioning, for providers without SCIM",
            ),
        ],
    ),
    folded("SAML", "", &[optional("saml_metadata", "Metadata", Lines, "A URL, or the XML text")]),
    folded(
        "Claims",
        "",
        &[
            optional("claim", "User ID claim", Text, "Default: sub (OIDC) or NameID (SAML)"),
            optional(
                "attribute",
                "Matching SCIM attribute",
                Choice(&[("", "externalId"), ("userName", "userName")]),
                "",
            ),
            optional("claims", "Claim mappings", Pairs(Source::None), "Format: name in policies = provider's claim"),
            optional("scopes", "Scopes", Words, "Default: email, profile, offline_access"),
            optional(
                "step_up",
                "Step-up authentication",
                Pairs(Source::None),
                "Format: sign-in method = assurance level",
            ),
        ],
    ),
    DIRECTORY_ADVANCED,
];

const GITHUB_DIRECTORY: Layout = &[
    section(
        "",
        &[
            required("name", "Directory", Text, "A new name for these users and groups"),
            required(
                "github_organisation",
                "GitHub organisation",
                Text,
                "As in its URL. Only members can sign in, and their teams become groups",
            ),
            required("issuer", "GitHub URL", Text, "Change this for GitHub Enterprise Server"),
            required("client_id", "Client ID", Text, ""),
            required("client_secret", "Client secret", Secret, ""),
        ],
    ),
    DIRECTORY_ADVANCED,
];

const DIRECTORY_ADVANCED: Section = folded(
    "Advanced",
    "",
    &[
        optional("login_life_s", "Sign-in lifetime", Whole, "In seconds. Default: 1 week"),
        optional(
            "enrol",
            "Enrol new devices at sign-in",
            Choice(&[
                ("", "From a browser on the same device"),
                ("code", "From a browser on any device"),
                ("never", "Never"),
            ]),
            "",
        ),
        optional(
            "codes",
            "Enrolment codes",
            Choice(&[("", "Enrol only"), ("sign_in", "Enrol and sign in, without SSO")]),
            "",
        ),
        optional("ca", "Certificate authority (CA)", Lines, "In PEM format. Needed if the provider uses a private CA"),
    ],
);

const CHANNEL: Layout = &[
    section(
        "",
        &[
            NAME,
            required(
                "type",
                "Type",
                Choice(&[
                    ("slack", "Slack (incoming webhook)"),
                    ("teams", "Microsoft Teams (workflow)"),
                    ("webhook", "Webhook (JSON)"),
                    ("heartbeat", "Heartbeat (outside monitor)"),
                ]),
                "",
            ),
            required("url", "URL", Secret, "Paste the whole URL from that service. It is stored encrypted"),
        ],
    ),
    folded("Advanced", "", &[CHANNEL_CA]),
];

const MAIL_CHANNEL: Layout = &[
    section(
        "",
        &[
            NAME,
            required("type", "Type", Choice(&[("mail", "Mail (SMTP)")]), ""),
            required("server", "SMTP server", Text, "For example, smtp.example.com:587"),
            optional(
                "tls",
                "Encryption",
                Choice(&[
                    ("", "TLS, chosen by port"),
                    ("starttls", "STARTTLS"),
                    ("implicit", "Implicit TLS"),
                    ("none", "None"),
                ]),
                "",
            ),
            optional("user", "User", Text, "Leave empty if the server needs no authentication"),
            optional("password", "Password", Secret, ""),
            required("from", "Sender", Text, "For example, IT <it@example.com>"),
            optional(
                "to",
                "Alert recipients",
                Words,
                "They also get access requests for applications without owners. If empty, no alerts are mailed",
            ),
        ],
    ),
    folded("Advanced", "", &[CHANNEL_CA]),
];

const CHANNEL_CA: Field =
    optional("tls_ca", "Certificate authority (CA)", Lines, "In PEM format. Needed if the server uses a private CA");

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
                    ("s3", "S3 archive"),
                    ("https", "HTTP POST"),
                ]),
                "",
            ),
            required("address", "Address", Text, "host:port"),
            optional(
                "tls",
                "Encryption",
                Choice(&[("", "TLS, except to a loopback address"), ("true", "Always TLS"), ("false", "None")]),
                "",
            ),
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
            optional("acknowledge", "Indexer acknowledgement is enabled for the token", Flag, ""),
        ],
    ),
    folded(
        "Kafka and password authentication",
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
        "Advanced",
        "",
        &[
            optional("path", "URL path", Text, "Default: the protocol's standard path"),
            optional(
                "headers",
                "HTTP headers",
                Pairs(Source::None),
                "For example, X-Scope-OrgID = security. For a secret, write {token} and enter it as the token",
            ),
            optional("start", "Start time", Text, "Skips earlier records. For example, 2030-03-31 (in UTC)"),
            optional("framing", "Syslog framing", Choice(&[("", "Octet counting"), ("newline", "Newlines")]), ""),
            optional(
                "tls_ca",
                "Certificate authority (CA)",
                Lines,
                "In PEM format. Needed if the receiver uses a private CA",
            ),
            optional("tls_name", "TLS server name", Text, "Default: the host in the address"),
            optional("drop", "Fields to omit", Words, "For example, party.source"),
            optional("hash", "Fields to hash", Words, ""),
        ],
    ),
];
