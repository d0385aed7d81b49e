//! What to do in other products to connect them, and the values that their forms start with.

use askama::Template;
use askama::filters::HtmlSafe;

use crate::form::{Mistake, Values};
use crate::frame::link;
use crate::visitor::Visitor;

pub(super) struct Guide {
    topic: Topic,
    vendor: &'static str,
    steps: &'static [&'static str],
    preset: &'static [(&'static str, &'static str)],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    SignIn,
    Scim,
    LdapSync,
    GoogleSync,
    Receiver,
}

#[derive(Template)]
#[template(path = "console/instructions.html")]
pub(super) struct Instructions {
    guide: &'static Guide,
    /// What the other product needs to know, and its name.
    url: Option<(&'static str, String)>,
}

impl HtmlSafe for Instructions {}

impl Topic {
    /// The link to each vendor's form, and the vendor.
    pub fn vendors(self) -> Vec<(String, String)> {
        let (path, form) = self.form();
        let own = GUIDES.iter().filter(|guide| guide.topic == self);
        own.map(|guide| (link(path, &[form, ("guide", guide.vendor)]), guide.vendor.to_owned())).collect()
    }

    fn form(self) -> (&'static str, (&'static str, &'static str)) {
        match self {
            Self::SignIn => ("/console/edit", ("kind", "Directory")),
            Self::Scim => ("/console/task", ("task", "scim")),
            Self::LdapSync => ("/console/task", ("task", "sync-ldap")),
            Self::GoogleSync => ("/console/task", ("task", "sync-google")),
            Self::Receiver => ("/console/edit", ("kind", "Receiver")),
        }
    }
}

impl Guide {
    /// Fills in what is known about the vendor that a form names.
    pub fn preset(values: &mut Values) {
        for (key, text) in Self::of(values).into_iter().flat_map(|guide| guide.preset) {
            values.set(key, text);
        }
    }

    /// Refuses a preset whose words in capitals are still there: it may lead to somebody else's server.
    pub fn check(values: &Values) -> Result<(), Vec<Mistake>> {
        let mut preset = Self::of(values).into_iter().flat_map(|guide| guide.preset);
        let left = preset.find(|(key, text)| text.contains(char::is_uppercase) && values.one(key) == *text);
        left.map_or(Ok(()), |(key, _)| {
            Err(Mistake::at(key, "Replace the upper-case placeholders with your own values"))
        })
    }

    pub fn instructions(visitor: &Visitor, values: &Values) -> Option<Instructions> {
        let guide = Self::of(values)?;
        let url = match guide.topic {
            Topic::SignIn if guide.vendor == SAML => Some(("Assertion consumer service (ACS) URL", "saml")),
            Topic::SignIn => Some(("Redirect URI", "callback")),
            Topic::LdapSync | Topic::GoogleSync | Topic::Scim | Topic::Receiver => None,
        };
        let own = &visitor.ask.context.public_url;
        Some(Instructions { guide, url: url.map(|(name, path)| (name, format!("{own}/login/{path}"))) })
    }

    fn of(values: &Values) -> Option<&'static Self> {
        GUIDES.iter().find(|guide| {
            let (_, (key, form)) = guide.topic.form();
            values.one(key) == form && values.one("guide") == guide.vendor
        })
    }
}

pub(super) const GITHUB: &str = "GitHub";
const SAML: &str = "SAML 2.0";
const CREATE_USERS: (&str, &str) = ("create_users", "true");

static GUIDES: [Guide; 20] = [
    Guide {
        topic: Topic::SignIn,
        vendor: "Okta",
        steps: &[
            "Under Applications, choose Create App Integration, then OIDC and Web Application.",
            "Select the grant types Authorization Code and Refresh Token.",
            "Enter the redirect URI below, and assign the groups that may sign in.",
            "Copy the client ID and secret into this form. The issuer is your Okta domain, without a path.",
        ],
        preset: &[("issuer", "https://YOUR-DOMAIN.okta.com")],
    },
    Guide {
        topic: Topic::SignIn,
        vendor: "Entra ID",
        steps: &[
            "Under App registrations, choose New registration, for accounts in your own organisation only.",
            "Enter the redirect URI below, for the Web platform.",
            "Copy the application (client) ID into this form, and the directory (tenant) ID into the issuer.",
            "Under Certificates & secrets, create a client secret and copy its value.",
            "If you do not use SCIM provisioning, add the optional claims email and xms_edov to the ID token.",
        ],
        preset: &[("issuer", "https://login.microsoftonline.com/TENANT_ID/v2.0"), ("claim", "oid")],
    },
    Guide {
        topic: Topic::SignIn,
        vendor: "Google",
        steps: &[
            "In the Cloud console, open Google Auth Platform, and choose the Internal audience.",
            "Create a client of the type Web application, with the redirect URI below.",
            "Copy the client ID and secret into this form.",
        ],
        preset: &[("issuer", "https://accounts.google.com"), CREATE_USERS],
    },
    Guide {
        topic: Topic::SignIn,
        vendor: GITHUB,
        steps: &[
            "In your organisation's settings, open Developer settings, OAuth Apps, and register a new application.",
            "Enter the redirect URI below as the authorization callback URL.",
            "Generate a client secret, and copy it and the client ID into this form.",
        ],
        preset: &[("name", "github"), ("issuer", "https://github.com")],
    },
    Guide {
        topic: Topic::SignIn,
        vendor: "Keycloak",
        steps: &[
            "In your users' realm, create an OpenID Connect client with the ID selvedge.",
            "Turn on client authentication, keep only the standard flow, and enter the redirect URI below.",
            "Copy the secret from the Credentials tab. Users need a verified email address.",
            "Under Logout settings, turn off front-channel logout. As the back-channel logout URL, enter the redirect \
             URI with backchannel-logout in place of callback.",
            "Sign-ins last 8 hours: for longer ones, first raise the realm's SSO Session Max. Signing out of Keycloak \
             ends them, and can revoke the user's portal tokens.",
        ],
        preset: &[
            ("issuer", "https://HOST/realms/REALM"),
            ("client_id", "selvedge"),
            // Keycloak sends no logout with `offline_access`, and ends other sessions after 10 hours.
            ("scopes", "email, profile"),
            ("login_life_s", "28800"),
            CREATE_USERS,
        ],
    },
    Guide {
        topic: Topic::SignIn,
        vendor: "OpenID Connect",
        steps: &[
            "Register a confidential client for the authorization code flow, with the redirect URI below.",
            "Copy the issuer, the client ID and the secret into this form.",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::SignIn,
        vendor: SAML,
        steps: &[
            "Register a service provider with the entity ID selvedge and the URL below.",
            "Send a permanent ID as NameID, not an email address. Sign with SHA-256, and turn encryption off.",
            "Copy the provider's entity ID and the URL of its metadata into this form.",
        ],
        preset: &[("client_id", "selvedge"), ("saml_metadata", "https://HOST/metadata")],
    },
    Guide {
        topic: Topic::Scim,
        vendor: "Okta",
        steps: &[
            "Create an SWA or SAML 2.0 application: OIDC applications do not support SCIM provisioning.",
            "Under General, App Settings, choose SCIM for provisioning.",
            "Under Provisioning, enter the base URL, the identifier userName, and the token as an HTTP header.",
            "Press Test Connector Configuration. Then enable creating, updating and deactivating users.",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::Scim,
        vendor: "Entra ID",
        steps: &[
            "Create an enterprise application, and set its provisioning to Automatic.",
            "Enter the base URL as Tenant URL and the token as Secret Token, and press Test Connection.",
            "In the attribute mapping for users, change the source of externalId to objectId.",
            "Assign users and groups, and start provisioning.",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::Scim,
        vendor: "SCIM 2.0",
        steps: &[
            "Enter the base URL, and the token as a bearer token.",
            "Map externalId to the user's ID at the identity provider.",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::LdapSync,
        vendor: "Active Directory",
        steps: &[
            "Create a service account without administrative rights. Its password stays on the sync's machine.",
            "Export the CA that signed the domain controllers' certificates as Base-64 X.509, and copy it to that machine.",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::LdapSync,
        vendor: "LDAP",
        steps: &[
            "Create a service account that may read users and groups. Its password stays on the sync's machine.",
            "Lift the account's size limit for paged searches: OpenLDAP stops at 500 entries by default.",
            "If the server uses a private CA, copy its certificate to that machine, in PEM format.",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::GoogleSync,
        vendor: "Google Workspace",
        steps: &[
            "In the Cloud console, enable the Admin SDK API, and create a service account.",
            "Create a JSON key for it, and copy that file to the machine that will run the sync.",
            "In the Admin console, open API controls, Domain-wide delegation, and add the account's client ID.",
            "Grant the scopes https://www.googleapis.com/auth/admin.directory.user.readonly and \
             https://www.googleapis.com/auth/admin.directory.group.readonly",
        ],
        preset: &[],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "Splunk",
        steps: &["Create a token for the HTTP Event Collector, and copy it into this form."],
        preset: &[("protocol", "hec"), ("address", "http-inputs-STACK.splunkcloud.com:443"), ("format", "ocsf")],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "Datadog",
        steps: &[
            "Create an API key, and copy it into this form.",
            "Use the log intake host of your Datadog site, such as datadoghq.eu.",
        ],
        preset: &[("protocol", "datadog"), ("address", "http-intake.logs.datadoghq.com:443"), ("format", "json")],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "Elasticsearch",
        steps: &["Create an API key with the privileges create_doc and auto_configure, and copy its encoded form."],
        preset: &[("protocol", "elasticsearch"), ("format", "json")],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "OpenTelemetry",
        steps: &["Enable OTLP over HTTP in the collector, usually on port 4318, with a persistent queue."],
        preset: &[("protocol", "otlp"), ("format", "ocsf")],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "Kafka",
        steps: &["Create the topic with message.timestamp.type=LogAppendTime, and a user who may write to it."],
        preset: &[("protocol", "kafka"), ("topic", "selvedge-audit"), ("format", "ocsf")],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "Syslog",
        steps: &["Accept RFC 5424 over TCP, with TLS usually on port 6514."],
        preset: &[("format", "json")],
    },
    Guide {
        topic: Topic::Receiver,
        vendor: "HTTP",
        steps: &["Accept POST requests with one record per line. Any 2xx status acknowledges the whole request."],
        preset: &[("protocol", "https"), ("format", "json")],
    },
];
