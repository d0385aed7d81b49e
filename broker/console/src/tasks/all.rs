//! The fields of each task.

use selvedge_domain::Permission::{self, Enrol, Manage, Own};
use selvedge_domain::spec::Kind;

use crate::form::Input::{Choice, Flag, Name, Names, Text, Whole, Words};
use crate::form::Source::{Groups, ModeSubjects, Objects, Releases, UpdateGroups, UpdateMachines, Users};
use crate::form::{Field, Layout, Section, folded, optional, required, section};

pub(super) struct Task {
    pub name: &'static str,
    pub title: &'static str,
    pub button: &'static str,
    pub section: &'static str,
    pub permission: Permission,
    pub command: &'static str,
    pub layout: Layout,
}

const USER_NAME: Field = required("user_name", "User name", Text, "Usually an email address");
const FULL_NAME: Field = optional("display_name", "Full name", Text, "");
const NEW_GROUP: Section = folded("Similar names", "", &[optional("new_group", "Create the group anyway", Flag, "")]);
const SITE: Field = required("target", "Site", Name(Objects(Kind::Site)), "Create the site first, under Sites");
const AUDITOR: (&str, &str) = ("auditor", "Auditor: read-only access, without secrets");
const HELPDESK: (&str, &str) = ("helpdesk", "Helpdesk: read access, and can disable users and devices");
const ENROLLER: (&str, &str) = ("enroller", "Enroller: only creates join tokens and enrolment codes");
const ADMIN: (&str, &str) = ("admin", "Admin: manages policies, identities and join tokens");

const fn machine(name: &'static str, title: &'static str, section: &'static str, layout: Layout) -> Task {
    Task {
        name,
        title,
        button: "Create join token",
        section,
        permission: Enrol,
        command: "selvedge key create --kind KIND --target NAME",
        layout,
    }
}

pub(super) static ALL: [Task; 23] = [
    super::sync::LDAP,
    super::sync::GOOGLE,
    Task {
        name: "phones",
        title: "Set up phone access",
        button: "Save and turn on",
        section: crate::phones::PATH,
        permission: Manage,
        command: "selvedge phone enable --group GROUP --application NAME",
        layout: &[section(
            "",
            &[
                required("groups", "Groups", Names(Groups), "Their members can add phones. Policies still apply"),
                optional(
                    "applications",
                    "Applications",
                    Names(Objects(Kind::Segment)),
                    "The portal's server can read phones' traffic to these, and act for any signed-in phone",
                ),
                optional("application_groups", "Application groups", Names(Objects(Kind::SegmentGroup)), ""),
                optional("all_applications", "All applications", Flag, "Including future ones"),
                optional(
                    "portal_group",
                    "Portal group",
                    Name(Objects(Kind::PortalGroup)),
                    "Default: the only one, or the portal on this server",
                ),
                optional(
                    "endpoint",
                    "Public address",
                    Text,
                    "Default: the portal's host name, with UDP port 51820. Existing phones keep the address that they have",
                ),
            ],
        )],
    },
    Task {
        name: "update",
        title: "Start an update",
        button: "Start update",
        section: crate::updates::PATH,
        permission: Manage,
        command: "selvedge update start VERSION",
        layout: &[section(
            "",
            &[
                required("version", "Version", Name(Releases), "Machines restart, and cannot be downgraded from here"),
                optional("groups", "Update groups", Names(UpdateGroups), "Default: the brokers, then all other groups"),
                optional(
                    "source",
                    "Release URL",
                    Text,
                    "The folder with the release's files, unless a broker has them. Default: the previous URL",
                ),
                optional("without_backup", "Update brokers without a backup", Flag, ""),
            ],
        )],
    },
    Task {
        name: "update-settings",
        title: "Set a window and canaries",
        button: "Save",
        section: crate::updates::PATH,
        permission: Manage,
        command: "selvedge update set GROUP --window WINDOW --canary MACHINE",
        layout: &[section(
            "",
            &[
                required("group", "Update group", Name(UpdateGroups), ""),
                optional(
                    "window",
                    "Window",
                    Text,
                    "When updates may start, such as sat,sun 02:00-04:00 Europe/Berlin. Default: any time",
                ),
                optional("canaries", "Canaries", Names(UpdateMachines), "Machines that update first, one per box"),
                optional("canary_count", "Number of canaries", Whole, "Instead of names: the cluster chooses them"),
                required("soak_s", "Soak time", Whole, "How long canaries must stay healthy: seconds, or 30m or 12h"),
            ],
        )],
    },
    Task {
        name: "publish",
        title: "Publish a web application",
        button: "Review change",
        section: "/console/browser-access",
        permission: Manage,
        command: "selvedge app create HOST:PORT --allow GROUP --web NAME",
        layout: &[section(
            "",
            &[
                required(
                    "address",
                    "Private address",
                    Text,
                    "For example, wiki.internal:8080 or https://wiki.internal",
                ),
                required(
                    "hostname",
                    "Public host name",
                    Text,
                    "For example, wiki.example.com. The portal's server can read traffic to this name",
                ),
                required("groups", "Allowed groups", Names(Groups), "One group per box"),
                required("target", "Connector group", Name(Objects(Kind::ConnectorGroup)), ""),
                optional("name", "Name", Text, "Default: the private host"),
                optional(
                    "portal_group",
                    "Portal group",
                    Name(Objects(Kind::PortalGroup)),
                    "Default: the only one, or the built-in portal on this server",
                ),
            ],
        )],
    },
    Task {
        name: "browser-access",
        title: "Enable browser access",
        button: "Review change",
        section: "/console/browser-access",
        permission: Manage,
        command: "selvedge app set NAME --web PUBLIC_NAME",
        layout: &[
            section(
                "",
                &[
                    required("segment", "Application", Name(Objects(Kind::Segment)), "Its policies control access"),
                    required(
                        "hostname",
                        "Public host name",
                        Text,
                        "For example, wiki.example.com. The portal's server can read traffic to this name",
                    ),
                ],
            ),
            folded(
                "More options",
                "",
                &[
                    optional("host", "Private host", Text, "Needed if the application has several hosts"),
                    optional("port", "Private port", Whole, "Default: the only one, or else 443 or 80"),
                    optional("tls", "Use HTTPS", Flag, "Always enabled on port 443"),
                    optional(
                        "portal_group",
                        "Portal group",
                        Name(Objects(Kind::PortalGroup)),
                        "Default: the only one, or the built-in portal on this server",
                    ),
                ],
            ),
        ],
    },
    Task {
        name: "make-owner",
        title: "Make a user an owner",
        button: "Make owner",
        section: "/console/administrators",
        permission: Own,
        command: "selvedge user owner NAME",
        layout: &[section(
            "",
            &[required("user", "Local user", Name(Users), crate::administrators::NEW_OWNER_WARNING)],
        )],
    },
    Task {
        name: "invite",
        title: "Invite a user",
        button: "Invite",
        section: "/console/people",
        permission: Manage,
        command: "selvedge user create NAME --group GROUP",
        layout: &[
            section(
                "",
                &[
                    required("user_name", "User name", Text, "An email address, or several separated by commas"),
                    FULL_NAME,
                    optional("groups", "Groups", Names(Groups), "One group per box. Missing groups are created"),
                    optional("expires", "End date", Text, "When the user loses all access. Default: never"),
                ],
            ),
            NEW_GROUP,
        ],
    },
    Task {
        name: "owner",
        title: "Invite an owner",
        button: "Invite",
        section: "/console/administrators",
        permission: Own,
        command: "selvedge user create NAME --owner",
        layout: &[section("", &[USER_NAME, FULL_NAME])],
    },
    Task {
        name: "groups",
        title: "Change a user's groups",
        button: "Change groups",
        section: "/console/people",
        permission: Manage,
        command: "selvedge user groups NAME --add GROUP",
        layout: &[section(
            "",
            &[
                required("user", "User", Name(Users), ""),
                optional("add", "Add to", Names(Groups), "One group per box"),
                optional("remove", "Remove from", Names(Groups), ""),
            ],
        )],
    },
    Task {
        name: "end-date",
        title: "Set an end date",
        button: "Save",
        section: "/console/people",
        permission: Manage,
        command: "selvedge user expire NAME --at DATE",
        layout: &[
            section(
                "",
                &[
                    required("user", "User", Name(Users), ""),
                    optional("expires", "End date", Text, "Leave this empty to remove the end date"),
                    optional(
                        "group",
                        "Group",
                        Name(Groups),
                        "Ends only this membership. Default: all of the user's access",
                    ),
                    optional("add", "Also add the user to this group", Flag, ""),
                ],
            ),
            folded("Warnings", "", &[optional("confirm", "Save despite the warning", Flag, "")]),
        ],
    },
    Task {
        name: "rename",
        title: "Rename a user",
        button: "Rename",
        section: "/console/people",
        permission: Manage,
        command: "selvedge user rename NAME NEW_NAME",
        layout: &[section(
            "",
            &[
                required("user", "User", Name(Users), "They keep their access, passkeys, password and devices"),
                optional(
                    "user_name",
                    "New user name",
                    Text,
                    "Also their email address. A pending invitation must then be resent. Default: unchanged",
                ),
                optional("display_name", "New full name", Text, "Default: unchanged"),
            ],
        )],
    },
    Task {
        name: "reset",
        title: "Reset a local account",
        button: "Reset",
        section: "/console/people",
        permission: Manage,
        command: "selvedge user reset NAME",
        layout: &[section(
            "",
            &[
                required(
                    "user",
                    "User",
                    Name(Users),
                    "Signs the user out, revokes their passkeys and password, and creates a new invitation link",
                ),
                optional("no_owner", "Also remove the owner role", Flag, ""),
            ],
        )],
    },
    Task {
        name: "role",
        title: "Assign a role to a group",
        button: "Assign role",
        section: "/console/administrators",
        permission: Own,
        command: "selvedge group role GROUP_ID ROLE",
        layout: &[
            section(
                "",
                &[
                    required(
                        "group",
                        "Group",
                        Name(Groups),
                        "Anyone who can add members to the group can grant this role",
                    ),
                    required("role", "Role", Choice(&[AUDITOR, HELPDESK, ENROLLER, ADMIN]), ""),
                    optional(
                        "user",
                        "Add a member",
                        Name(Users),
                        "Creates the group if needed. All members get the role",
                    ),
                ],
            ),
            NEW_GROUP,
        ],
    },
    Task {
        name: "token",
        title: "New API token",
        button: "Create",
        section: "/console/credentials",
        permission: Own,
        command: "selvedge token create NAME --role ROLE",
        layout: &[section(
            "",
            &[
                required("name", "Name", Text, "For example, the program that uses the token"),
                required(
                    "role",
                    "Role",
                    Choice(&[
                        AUDITOR,
                        HELPDESK,
                        ENROLLER,
                        ("reporter", "Reporter: only reports device posture"),
                        ADMIN,
                        ("owner", "Owner: full access"),
                    ]),
                    "",
                ),
                optional(
                    "life_s",
                    "Lifetime",
                    Whole,
                    "In seconds, or with a unit, such as 12h or 90d. Default: 1 year",
                ),
            ],
        )],
    },
    Task {
        name: "scim",
        title: "New SCIM token",
        button: "Create",
        section: "/console/directories",
        permission: Manage,
        command: "selvedge directory create NAME",
        layout: &[section(
            "",
            &[
                required(
                    "name",
                    "Directory",
                    Name(Objects(Kind::Directory)),
                    "Your identity provider's directory, or a new name",
                ),
                optional("replace", "Replace the existing token", Flag, "The old token stops working immediately"),
            ],
        )],
    },
    Task {
        name: "mode",
        title: "Set enforcement mode",
        button: "Set mode",
        section: "/console/agents",
        permission: Manage,
        command: "selvedge agent mode MODE --site SITE",
        layout: &[section(
            "",
            &[
                required("subject", "Scope", Name(ModeSubjects), "site/NAME, host/NAME or policy/NAME"),
                required(
                    "mode",
                    "Mode",
                    Choice(&[
                        ("observe", "Observe: log connections"),
                        ("simulate", "Simulate: also log policy decisions"),
                        ("enforce", "Enforce: block connections that no policy allows"),
                        ("inherit", "Inherit: remove this scope's override"),
                    ]),
                    "Enforcement rolls back unless you confirm it within five minutes",
                ),
            ],
        )],
    },
    machine(
        "connector",
        "Add a connector",
        "/console/connectors",
        &[section(
            "",
            &[
                required("target", "Connector group", Name(Objects(Kind::ConnectorGroup)), ""),
                required(
                    "allow",
                    "Allowed networks",
                    Words,
                    "For example, 10.20.0.0/24 or 10.1.2.3:443. Can be extended later only on the connector itself",
                ),
            ],
        )],
    ),
    machine(
        "gateway",
        "Add a gateway",
        "/console/connectors",
        &[section(
            "",
            &[
                SITE,
                required(
                    "interface",
                    "Interface",
                    Text,
                    "The network interface that receives workload traffic, such as eth0",
                ),
            ],
        )],
    ),
    machine(
        "portal",
        "Add a portal",
        "/console/connectors",
        &[section(
            "",
            &[
                required(
                    "target",
                    "Portal group",
                    Name(Objects(Kind::PortalGroup)),
                    "Create the portal group first, under Browser access",
                ),
                optional("acme", "Get certificates from Let's Encrypt (ACME)", Flag, "You accept its terms of service"),
                optional("certificate", "Certificate file", Text, "Path on the portal's machine"),
                optional("key", "Key file", Text, "Path on the portal's machine"),
            ],
        )],
    ),
    machine("agent", "Add an agent", "/console/agents", &[section("", &[SITE])]),
    Task {
        permission: Own,
        ..machine(
            "broker",
            "Add a broker",
            "/console/cluster",
            &[section(
                "",
                &[
                    required("host", "Host name", Text, "The new broker's public host name, such as iad-1.example.com"),
                    optional("region", "Region", Name(Objects(Kind::Region)), ""),
                ],
            )],
        )
    },
];
