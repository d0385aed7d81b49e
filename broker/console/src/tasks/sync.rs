//! Sets up `selvedge directory sync`: creates the token, and writes the commands that install the service.
//!
//! **Invariant:** no form asks for the source's password or key, and no command contains a secret.

use selvedge_domain::Permission;
use selvedge_domain::spec::Kind;
use serde::{Deserialize, Serialize};

use super::all::Task;
use super::{Outcome, Request};
use crate::form::Input::{Flag, Name, Names, Text, Words};
use crate::form::{Field, Mistake, Source, folded, optional, required, section};
use crate::frame::quoted;
use crate::shown_once::ShownOnce;

pub(super) const LDAP: Task = Task {
    name: "sync-ldap",
    title: "Sync users and groups",
    button: "Create token and commands",
    section: "/console/directories",
    permission: Permission::Manage,
    command: "selvedge directory create NAME",
    layout: &[
        section(
            "",
            &[
                DIRECTORY,
                required("url", "Servers", Words, "For example, ldaps://dc1.corp.example. ldap:// uses StartTLS"),
                required("base", "Base DN", Text, "For example, dc=corp,dc=example"),
                required("bind_dn", "Service account", Text, "Its DN or, in Active Directory, selvedge@corp.example"),
                optional("file", "CA certificate file", Text, "Path on the sync's machine. Default: the system's CAs"),
                optional(
                    "base64_ids",
                    "Store IDs in base64",
                    Flag,
                    "For SSO through AD FS. Changing this later creates new users and groups",
                ),
                REPLACE,
            ],
        ),
        folded(
            "Filters",
            "",
            &[
                optional("user_base", "Base DN of users", Text, "Default: the base DN"),
                optional("user_filter", "User filter", Text, "For example, (department=Sales). Default: all users"),
                optional("group_base", "Base DN of groups", Text, "Default: the base DN"),
                optional("group_filter", "Group filter", Text, "For example, (cn=vpn-*). Default: all groups"),
            ],
        ),
    ],
};

pub(super) const GOOGLE: Task = Task {
    name: "sync-google",
    layout: &[
        section(
            "",
            &[
                DIRECTORY,
                required("admin", "Administrator", Text, "Email address of an account that may read users and groups"),
                required("file", "Service account key file", Text, "Path on the sync's machine"),
                REPLACE,
            ],
        ),
        folded(
            "Filters",
            "",
            &[
                optional("org_units", "Organisational units", Names(Source::None), "For example, /Staff. Default: all"),
                optional("groups", "Groups", Words, "For example, vpn-*@example.com. Default: all"),
            ],
        ),
    ],
    ..LDAP
};

const DIRECTORY: Field = required(
    "name",
    "Directory",
    Name(Source::Objects(Kind::Directory)),
    "Your identity provider's directory, or a new name",
);
const REPLACE: Field =
    optional("replace", "Replace the existing token", Flag, "The old token stops working immediately");
/// Copies a file so that only root and the service can read it.
const INSTALL: &str = "install -m 640 -g selvedge-sync";

/// The sync's `sync.toml`.
#[derive(Serialize)]
struct Config {
    url: String,
    pin: Option<String>,
    token_file: &'static str,
    ldap: Option<Ldap>,
    google: Option<Google>,
}

#[derive(Serialize, Deserialize)]
struct Ldap {
    url: Vec<String>,
    ca: Option<String>,
    bind_dn: String,
    #[serde(default)]
    password_file: String,
    base: String,
    user_base: Option<String>,
    user_filter: Option<String>,
    group_base: Option<String>,
    group_filter: Option<String>,
    base64_ids: Option<bool>,
}

#[derive(Serialize, Deserialize)]
struct Google {
    #[serde(default)]
    key_file: String,
    admin: String,
    org_units: Option<Vec<String>>,
    groups: Option<Vec<String>>,
}

impl Request {
    pub(super) async fn sync(&self) -> Outcome<ShownOnce> {
        let context = &self.visitor.ask.context;
        let is_google = self.task.name == GOOGLE.name;
        let config = Config {
            url: context.public_url.clone(),
            pin: (!context.is_trusted()).then(|| context.anchors.pin().to_string()),
            token_file: "token",
            ldap: (!is_google).then(|| self.ldap()).transpose()?,
            google: is_google.then(|| self.google()).transpose()?,
        };
        let config = toml::to_string(&config).map_err(|error| Mistake::at("", error.to_string()))?;
        let file = self.values.one("file");
        if !file.is_empty() && !file.starts_with('/') {
            return Err(Mistake::at("file", "Enter the full path, starting with /"));
        }

        let made = self.create_directory().await?;
        let is_plain = made.name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
        let instance = if is_plain { &made.name } else { &made.id };
        let dir = format!("/etc/selvedge/sync/{instance}");
        let mut save = format!("install -d {dir}\n{INSTALL} /dev/stdin {dir}/sync.toml <<'EOF'\n{config}EOF");
        if !file.is_empty() {
            save += &format!("\n{INSTALL} {} {dir}/{}", quoted(file), if is_google { "key.json" } else { "ca.pem" });
        }
        let mut secrets = format!("systemd-ask-password Token: | {INSTALL} /dev/stdin {dir}/token");
        if !is_google {
            secrets += &format!(" &&\nsystemd-ask-password 'LDAP password:' | {INSTALL} /dev/stdin {dir}/password");
        }
        let unit = format!("selvedge-sync@{instance}");
        let texts = vec![
            ("Token", made.token.clone()),
            ("1. Save the configuration", save),
            ("2. Enter the credentials", secrets),
            ("3. Preview the changes", format!("selvedge directory sync --config {dir}/sync.toml --dry-run")),
            ("4. Start the service", format!("systemctl enable {unit} && systemctl restart {unit}")),
        ];
        let note = "run these commands as root, on a Linux machine that has the Selvedge package and can reach the \
                    directory";
        Ok(ShownOnce { notes: vec![note.to_owned()], ..self.connect_directory(&made.name, texts) })
    }

    fn ldap(&self) -> Outcome<Ldap> {
        let ca = (!self.values.one("file").is_empty()).then(|| "ca.pem".to_owned());
        let ldap = Ldap { ca, password_file: "password".to_owned(), ..self.parse()? };
        let is_server = |url: reqwest::Url| matches!(url.scheme(), "ldap" | "ldaps") && url.has_host();
        if !ldap.url.iter().all(|url| reqwest::Url::parse(url).is_ok_and(is_server)) {
            return Err(Mistake::at("url", "Enter URLs that start with ldaps:// or ldap://"));
        }
        let is_bare = |filter: &str| !(filter.is_empty() || (filter.starts_with('(') && filter.ends_with(')')));
        if let Some(key) = ["user_filter", "group_filter"].into_iter().find(|key| is_bare(self.values.one(key))) {
            return Err(Mistake::at(key, "Enter an LDAP filter in parentheses"));
        }
        let is_wrong = |dn: &str| !dn.is_empty() && !dn.contains('=');
        match ["base", "user_base", "group_base"].into_iter().find(|key| is_wrong(self.values.one(key))) {
            Some(key) => Err(Mistake::at(key, "Enter a distinguished name, such as dc=corp,dc=example")),
            None => Ok(ldap),
        }
    }

    fn google(&self) -> Outcome<Google> {
        let google = Google { key_file: "key.json".to_owned(), ..self.parse()? };
        if !google.admin.contains('@') {
            return Err(Mistake::at("admin", "Enter an email address"));
        }
        if google.org_units.iter().flatten().any(|unit| !unit.starts_with('/')) {
            return Err(Mistake::at("org_units", "Enter full paths, such as /Staff"));
        }
        Ok(google)
    }
}
