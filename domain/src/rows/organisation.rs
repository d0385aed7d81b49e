//! The organisation that runs the cluster.

use super::{Row, by_id};
use crate::id::Id;
use crate::spec;
use crate::state::{IndexKey, State, Table};

/// The only row of its table, if there is one.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Organisation {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// As it was written.
    #[prost(message, required, tag = "2")]
    pub spec: spec::Organisation,
}
by_id!(Organisation, Table::Organisation, |r| vec![IndexKey::name(&r.spec.name)]);

/// What pages and messages show of the organisation. The texts are not escaped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Branding {
    /// The name that users see.
    pub name: String,
    /// Help contact, or empty.
    pub help: String,
    /// A `data:` URL, or empty.
    pub logo: String,
}

impl State {
    /// Returns true if devices that users enrol need an administrator's approval.
    pub fn approves_devices(&self) -> bool {
        self.rows::<Organisation>().any(|row| row.spec.approve_devices())
    }

    /// Returns true if users may replace a forgotten password by mail.
    pub fn allows_password_recovery(&self) -> bool {
        self.rows::<Organisation>().any(|row| row.spec.password_recovery)
    }

    /// The settings for sign-ins with a passkey or password.
    pub(crate) fn local_sign_in(&self) -> spec::Directory {
        let login_life_s = self.rows::<Organisation>().next().map_or(0, |row| row.spec.login_life_s);
        spec::Directory { login_life_s, ..spec::Directory::default() }
    }

    /// The organisation's branding, if an administrator has set it.
    pub fn organisation(&self) -> Option<Branding> {
        let spec = self.rows::<Organisation>().next()?.spec;
        Some(Branding { name: spec.title().to_owned(), help: spec.help, logo: spec.logo })
    }
}
