//! What to ask a server for, and how its entries become users and groups.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use uuid::Uuid;

use super::account::{self, State};
use super::entry::{Entry, members_from};
use super::{Error, Settings, dn};
use crate::attributes::PATHS;
use crate::listing::User;

/// `LDAP_CAP_ACTIVE_DIRECTORY_OID`, which Samba announces too.
const ACTIVE_DIRECTORY_CAPABILITY: &str = "1.2.840.113556.1.4.800";
/// 389 Directory Server gives `entryUUID` only to some entries, or to none.
const ID_OF_389: &str = "nsuniqueid";

/// The filters and attributes of one kind of server.
struct Dialect {
    users: &'static str,
    groups: &'static str,
    id: &'static str,
    user_name: &'static str,
    group_name: &'static str,
    department: &'static str,
    user_references: &'static [&'static str],
    group_references: &'static [&'static str],
}

const ACTIVE_DIRECTORY: Dialect = Dialect {
    // Not computers, contacts or trusts.
    users: "(sAMAccountType=805306368)",
    // Security groups: Windows grants nothing through a distribution list, and users can often join one themselves.
    groups: "(|(sAMAccountType=268435456)(sAMAccountType=536870912))",
    id: "objectGUID",
    user_name: "userPrincipalName",
    group_name: "sAMAccountName",
    department: "department",
    user_references: &["sAMAccountName", "objectSid", "primaryGroupID"],
    group_references: &["objectSid"],
};

const STANDARD_LDAP: Dialect = Dialect {
    users: "(|(objectClass=inetOrgPerson)(objectClass=posixAccount)(&(objectClass=person)(uid=*)))",
    groups: "(|(objectClass=groupOfNames)(objectClass=groupOfUniqueNames)(objectClass=groupOfMembers)(objectClass=posixGroup))",
    id: "entryUUID",
    user_name: "uid",
    group_name: "cn",
    department: "departmentNumber",
    user_references: &["uid", "gidNumber"],
    group_references: &["member", "uniqueMember", "memberUid", "gidNumber"],
};

/// A search of a subtree.
pub(super) struct Query {
    pub base: String,
    pub filter: String,
    pub attributes: Vec<String>,
    pub ignore_referrals: bool,
}

/// The settings, completed with the defaults for the server.
pub(super) struct Schema<'a> {
    settings: &'a Settings,
    dialect: &'static Dialect,
    pub is_active_directory: bool,
    /// The top of the tree that contains `base`.
    naming_context: String,
    id: &'a str,
    user_name: &'a str,
    display_name: &'a str,
    group_name: &'a str,
    /// LDAP attributes by SCIM path.
    mapped: Vec<(&'static str, &'a str)>,
    now_s: i64,
}

impl<'a> Schema<'a> {
    /// `root` is the server's root DSE. Accounts expire by the server's clock if it publishes one.
    pub fn new(settings: &'a Settings, root: &Entry, local_now_s: i64) -> Self {
        let is_active_directory = root.texts("supportedCapabilities").any(|oid| oid == ACTIVE_DIRECTORY_CAPABILITY);
        let dialect = if is_active_directory { &ACTIVE_DIRECTORY } else { &STANDARD_LDAP };
        let mapped = PATHS.iter().map(|&path| {
            let default = match path {
                "emails" => "mail",
                "name.givenName" => "givenName",
                "name.familyName" => "sn",
                "title" => "title",
                "department" => dialect.department,
                _ => "",
            };
            (path, settings.attribute(path, default))
        });
        let contexts = root.texts("namingContexts").filter(|context| dn::is_within(&settings.base, context));
        Self {
            settings,
            dialect,
            naming_context: contexts.min_by_key(|context| context.len()).unwrap_or(&settings.base).to_owned(),
            is_active_directory,
            id: settings.attribute("id", dialect.id),
            user_name: settings.attribute("user_name", dialect.user_name),
            display_name: settings.attribute("display_name", if is_active_directory { "displayName" } else { "cn" }),
            group_name: settings.attribute("group_name", dialect.group_name),
            mapped: mapped.filter(|(_, attribute)| !attribute.is_empty()).collect(),
            now_s: root.text("currentTime").and_then(account::parse_time_s).unwrap_or(local_now_s),
        }
    }

    pub fn users(&self) -> Query {
        let mut attributes = vec![self.user_name, self.display_name];
        attributes.extend_from_slice(&account::ATTRIBUTES);
        attributes.extend_from_slice(self.dialect.user_references);
        attributes.extend(self.mapped.iter().map(|(_, attribute)| *attribute));
        self.query(self.settings.user_base(), self.dialect.users, &self.settings.user_filter, &attributes)
    }

    /// All accounts that may be disabled or expired, selected or not.
    pub fn restricted_accounts(&self) -> Query {
        let filter = if self.is_active_directory {
            "(|(userAccountControl:1.2.840.113556.1.4.803:=2)(!(|(accountExpires=0)(accountExpires=9223372036854775807))))".to_owned()
        } else {
            format!("(|({}=*))", account::ATTRIBUTES.join("=*)("))
        };
        self.query(&self.settings.base, self.dialect.users, &filter, &account::ATTRIBUTES)
    }

    /// All accounts, even outside `base`: it may have been narrowed, or they may have been moved.
    pub fn all_accounts(&self) -> Query {
        let mut attributes = vec![self.user_name];
        attributes.extend_from_slice(self.dialect.user_references);
        self.query(&self.naming_context, self.dialect.users, "", &attributes)
    }

    /// All groups with their members, because a selected group may contain any other.
    pub fn groups(&self) -> Query {
        let mut attributes = vec![self.dialect.id, self.group_name];
        attributes.extend_from_slice(self.dialect.group_references);
        let mut query = self.query(&self.settings.base, self.dialect.groups, "", &attributes);
        if self.is_active_directory {
            query.attributes.push(members_from(0));
        }
        query
    }

    pub fn selected_groups(&self) -> Query {
        self.query(self.settings.group_base(), self.dialect.groups, &self.settings.group_filter, &[self.dialect.id])
    }

    /// Every entry that a group could refer to.
    pub fn all_names(&self) -> Query {
        self.query(&self.settings.base, "(objectClass=*)", "", &["uid"])
    }

    /// Reduces a query to the ID and the names by which a group can refer to an entry.
    pub fn names_only(&self, mut query: Query) -> Query {
        query.attributes.retain(|name| name.eq_ignore_ascii_case(self.id) || name == ID_OF_389 || name == "uid");
        query
    }

    /// Returns `None` if the ID or the account's state cannot be read.
    pub fn user(&self, entry: &Entry) -> Option<User> {
        let active = match self.state(entry) {
            State::Enabled => true,
            State::Disabled => false,
            State::Unreadable => return None,
        };
        let mut attributes = Vec::new();
        for &(path, attribute) in &self.mapped {
            let count = if matches!(path, "emails" | "phoneNumbers") { usize::MAX } else { 1 };
            attributes.extend(entry.texts(attribute).take(count).map(|value| (path.to_owned(), value.to_owned())));
        }
        attributes.shrink_to_fit();
        let display_name = entry.text(self.display_name).unwrap_or_default().to_owned();
        Some(User { id: self.id(entry)?, user_name: self.user_name(entry), display_name, active, attributes })
    }

    /// Empty if the account has none.
    pub fn user_name(&self, entry: &Entry) -> String {
        let name = entry.text(self.user_name).map(str::to_owned);
        name.or_else(|| self.implicit_principal_name(entry)).unwrap_or_default()
    }

    pub fn state(&self, entry: &Entry) -> State {
        let state = account::state(entry, self.now_s);
        let is_hidden = self.is_active_directory && entry.text("userAccountControl").is_none();
        if is_hidden { state.max(State::Unreadable) } else { state }
    }

    pub fn id(&self, entry: &Entry) -> Option<String> {
        let is_default = self.id.eq_ignore_ascii_case(STANDARD_LDAP.id);
        let id = if is_default && entry.text(self.id).is_none() { ID_OF_389 } else { self.id };
        if self.settings.base64_ids {
            return entry.values(id).find(|value| !value.is_empty()).map(|value| STANDARD.encode(value));
        }
        id_text(entry, id)
    }

    /// Fails instead of skipping the group, whose members might then escape a deny rule.
    pub fn group_id(&self, entry: &Entry) -> Result<String, Error> {
        // The mapped ID may be an attribute that only users have.
        id_text(entry, self.dialect.id).or_else(|| self.id(entry)).ok_or_else(|| Error::GroupId(entry.dn.clone()))
    }

    pub fn group_name(&self, entry: &Entry) -> String {
        entry.text(self.group_name).unwrap_or(&entry.dn).to_owned()
    }

    /// Windows lets an account without a principal name sign in as `sAMAccountName@domain`.
    fn implicit_principal_name(&self, entry: &Entry) -> Option<String> {
        let name = entry.text("sAMAccountName")?;
        let applies = self.user_name.eq_ignore_ascii_case(ACTIVE_DIRECTORY.user_name);
        applies.then(|| format!("{name}@{}", dn::domain(&entry.dn)))
    }

    fn query(&self, base: &str, class: &str, filter: &str, attributes: &[&str]) -> Query {
        let mut attributes: Vec<String> = attributes.iter().map(|name| name.to_ascii_lowercase()).collect();
        attributes.push(self.id.to_ascii_lowercase());
        attributes.extend((!self.is_active_directory).then(|| ID_OF_389.to_owned()));
        attributes.retain(|name| !name.is_empty());
        attributes.sort_unstable();
        attributes.dedup();
        // A domain controller has its whole domain, and refers only to other partitions, such as its DNS zones.
        let ignore_referrals = self.is_active_directory || self.settings.ignore_referrals;
        Query { base: base.to_owned(), filter: format!("(&{class}{filter})"), attributes, ignore_referrals }
    }
}

fn id_text(entry: &Entry, attribute: &str) -> Option<String> {
    let value = entry.values(attribute).find(|value| !value.is_empty())?;
    match Uuid::from_slice_le(value) {
        Ok(guid) if attribute.to_ascii_lowercase().ends_with("guid") => Some(guid.to_string()),
        _ => std::str::from_utf8(value).ok().filter(|id| !id.contains(char::is_control)).map(str::to_owned),
    }
}
