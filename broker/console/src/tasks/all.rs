//! The fields of each task.

use selvedge_domain::Permission::{self, Enrol, Manage, Own};
use selvedge_domain::spec::Kind;

use crate::form::Input::{Choice, Flag, Name, Names, Text, Whole, Words};
use crate::form::Source::{Groups, ModeSubjects, Objects, Users};
use crate::form::{Field, Layout, optional, required, section};

pub(super) struct Task {
    pub name: &'static str,
    pub title: &'static str,
    pub button: &'static str,
    pub section: &'static str,
    pub permission: Permission,
    pub command: &'static str,
    pub layout: Layout,
}

const USER_NAME: Field = required("user_name", "User name", Text, "Usually their e-mail address");
const FULL_NAME: Field = optional("display_name", "Full name", Text, "");
const SITE: Field = required("target", "Site", Name(Objects(Kind::Site)), "Create it first, under Sites");
const AUDITOR: (&str, &str) = ("auditor", "Auditor: reads everything except secrets");
const HELPDESK: (&str, &str) = ("helpdesk", "Helpdesk: also disables users and devices");
const ENROLLER: (&str, &str) = ("enroller", "Enroller: only creates codes and keys");
const ADMIN: (&str, &str) = ("admin", "Admin: changes policies, identities and keys");

const fn machine(name: &'static str, title: &'static str, section: &'static str, layout: Layout) -> Task {
    Task {
        name,
        title,
        button: "Show the command",
        section,
        permission: Enrol,
        command: "selvedge key create --kind KIND --target NAME",
        layout,
    }
}

pub(super) static ALL: [Task; 13] = [
    Task {
        name: "invite",
        title: "Invite a user",
        button: "Invite",
        section: "/console/people",
        permission: Manage,
        command: "selvedge user add NAME --group GROUP",
        layout: &[section(
            "",
            &[
                USER_NAME,
                FULL_NAME,
                optional("groups", "Groups", Names(Groups), "One in each box. New ones are created"),
            ],
        )],
    },
    Task {
        name: "owner",
        title: "Invite an owner",
        button: "Invite",
        section: "/console/administrators",
        permission: Own,
        command: "selvedge user add NAME --owner",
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
                optional("add", "Add to", Names(Groups), "One in each box. New ones are created"),
                optional("remove", "Remove from", Names(Groups), ""),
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
            &[required(
                "user",
                "User",
                Name(Users),
                "Their passkey or password stops working, and you get a new invitation",
            )],
        )],
    },
    Task {
        name: "role",
        title: "Give a group a role",
        button: "Give the role",
        section: "/console/administrators",
        permission: Own,
        command: "selvedge group role GROUP_ID ROLE",
        layout: &[section(
            "",
            &[
                required("group", "Group", Name(Groups), "Whoever manages its members can hand out the role"),
                required("role", "Role", Choice(&[AUDITOR, HELPDESK, ENROLLER, ADMIN]), ""),
            ],
        )],
    },
    Task {
        name: "token",
        title: "New token",
        button: "Create",
        section: "/console/credentials",
        permission: Own,
        command: "selvedge token create NAME --role ROLE",
        layout: &[section(
            "",
            &[
                required("name", "Name", Text, "Say which program uses it"),
                required(
                    "role",
                    "Role",
                    Choice(&[
                        AUDITOR,
                        HELPDESK,
                        ENROLLER,
                        ("reporter", "Reporter: only reports facts about devices"),
                        ADMIN,
                        ("owner", "Owner: does everything"),
                    ]),
                    "",
                ),
                optional("life_s", "Lifetime", Whole, "In seconds; a year if empty"),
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
                    "That of your identity provider, or a new name",
                ),
                optional("replace", "Replace its token, if it has one", Flag, "The old token stops working at once"),
            ],
        )],
    },
    Task {
        name: "mode",
        title: "Set a mode",
        button: "Set the mode",
        section: "/console/agents",
        permission: Manage,
        command: "selvedge agent mode MODE --site SITE",
        layout: &[section(
            "",
            &[
                required("subject", "For", Name(ModeSubjects), "site/NAME, host/NAME or policy/NAME"),
                required(
                    "mode",
                    "Mode",
                    Choice(&[
                        ("observe", "Observe: record connections"),
                        ("simulate", "Simulate: also record verdicts"),
                        ("enforce", "Enforce: refuse what no policy allows"),
                        ("inherit", "Inherit: no mode of its own"),
                    ]),
                    "An enforcement rolls back unless you confirm it within five minutes",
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
                    "Networks that it may reach",
                    Words,
                    "Such as 10.20.0.0/24 or 10.1.2.3:443. Only that machine can widen this later",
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
                required("interface", "Interface", Text, "The one at which workloads' traffic arrives, such as eth0"),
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
                    "Create it first, under Browser access",
                ),
                required("certificate", "Certificate file", Text, "Its path on that machine"),
                required("key", "Key file", Text, "Its path on that machine"),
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
                    required("host", "Host name", Text, "Its own public name, such as iad-1.example.com"),
                    optional("region", "Region", Name(Objects(Kind::Region)), ""),
                ],
            )],
        )
    },
];
