//! Events as JSON, for people and scripts. Each row is a type, from which OpenAPI and the manual describe it.
//!
//! **Invariant:** a released field keeps its name and type, and whether it is null or absent. Fields are only added.
//! **Invariant:** hashes of secrets appear as `***`.

mod types;

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use crate::limits::Limit;
use crate::state::Table;
use crate::{Id, rows};
pub use types::{event_types, row};

/// The description of a type of event.
pub struct EventType {
    /// Its name in the stream, such as `user.put`.
    pub name: &'static str,
    /// Its name in code, such as `UserPut`.
    pub type_name: &'static str,
    /// The fields of its row, apart from those of `object`.
    pub row: RefOr<Schema>,
    /// The configuration object whose fields the row has too, with the name of its schema.
    pub object: Option<(Cow<'static, str>, RefOr<Schema>)>,
    /// The schemas that these refer to.
    pub schemas: Vec<(String, RefOr<Schema>)>,
}

/// Current value of each limit of the installation.
pub fn limits(cluster: &rows::Cluster) -> BTreeMap<String, u64> {
    Limit::ALL.into_iter().map(|limit| (limit.name().to_owned(), cluster.limit(limit))).collect()
}

/// Declares the JSON form of a stored type. A field is `name: Type = value => "description"`. Without a value, it is the
/// stored field of that name; without a description, the manual has a common one. `@omit` leaves it out if it is `None`.
macro_rules! fields {
    ($(#[doc = $doc:literal])* $name:ident($r:ident: $stored:ty) {
        $($field:ident: $type:ty $(= $value:expr)? $(=> $about:literal)?,)*
        $(@omit $extra:ident: $extra_type:ty = $extra_value:expr => $extra_about:literal,)*
    }) => {
        $(#[doc = $doc])*
        #[derive(serde::Serialize, utoipa::ToSchema)]
        struct $name {
            $($(#[doc = $about])? #[schema(required = true)] $field: $type,)*
            $(#[doc = $extra_about] #[serde(skip_serializing_if = "Option::is_none")] $extra: $extra_type,)*
        }

        impl From<&$stored> for $name {
            fn from($r: &$stored) -> Self {
                Self { $($field: Into::into(fields!(@value $r.$field $(, $value)?)),)* $($extra: $extra_value,)* }
            }
        }
    };
    (@value $r:ident.$field:ident) => { Clone::clone(&$r.$field) };
    (@value $r:ident.$field:ident, $value:expr) => { $value };
}

/// Declares every event: its name, and its row as in `fields!`. After `with` comes a configuration object, whose fields
/// precede the row's own.
macro_rules! events {
    ($($(#[doc = $doc:literal])+ $name:literal $variant:ident($r:ident: $stored:ty)
        $(with $object:ty = $object_value:expr =>)? { $($fields:tt)* })+) => {
        $(fields! { $(#[doc = $doc])+ $variant($r: $stored) { $($fields)* } })+

        impl Event {
            /// The event's name, as shown to people and scripts.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => $name,)+
                }
            }
        }

        /// The row that an event wrote, or the key of the row that it deleted.
        pub fn row(event: &Event) -> serde_json::Value {
            match event {
                $(Event::$variant($r) => {
                    let row = $variant::from($r);
                    $(let row = super::WithObject::<$object, _> { object: &$object_value, row };)?
                    serde_json::json!(row)
                })+
            }
        }

        /// Describes every type of event.
        pub fn event_types() -> Vec<super::EventType> {
            use utoipa::{PartialSchema, ToSchema};
            vec![$({
                let mut schemas = Vec::new();
                <$variant as ToSchema>::schemas(&mut schemas);
                $(<$object as ToSchema>::schemas(&mut schemas);)?
                let object = None$(.or(Some((<$object as ToSchema>::name(), <$object as PartialSchema>::schema()))))?;
                super::EventType { name: $name, type_name: stringify!($variant), row: $variant::schema(), object, schemas }
            }),+]
        }
    };
}

use {events, fields};

#[derive(Serialize)]
struct WithObject<'a, O, R> {
    #[serde(flatten)]
    object: &'a O,
    #[serde(flatten)]
    row: R,
}

/// An ID that every stored row has, although Protocol Buffers make it optional.
#[derive(Serialize)]
struct SetId(Option<Id>);

impl From<Option<Id>> for SetId {
    fn from(id: Option<Id>) -> Self {
        Self(id)
    }
}

impl PartialSchema for SetId {
    fn schema() -> RefOr<Schema> {
        Id::schema()
    }
}

impl ToSchema for SetId {
    fn name() -> Cow<'static, str> {
        Id::name()
    }
}

impl PartialSchema for Id {
    fn schema() -> RefOr<Schema> {
        let about = "The ID of an object, or a position in the event log: `epoch-seq`.";
        ObjectBuilder::new().schema_type(Type::String).description(Some(about)).into()
    }
}

impl ToSchema for Id {}

fn table(number: u32) -> &'static str {
    match u8::try_from(number).ok().and_then(Table::from_number) {
        Some(Table::Region) => "region",
        Some(Table::Zone) => "zone",
        Some(Table::ConnectorGroup) => "connector_group",
        Some(Table::SegmentGroup) => "segment_group",
        Some(Table::Segment) => "segment",
        Some(Table::Policy) => "policy",
        Some(Table::Receiver) => "receiver",
        Some(Table::Channel) => "channel",
        Some(Table::Delegation) => "delegation",
        Some(Table::User) => "user",
        Some(Table::Group) => "group",
        Some(Table::Directory) => "directory",
        Some(Table::Login) => "login",
        Some(Table::Account) => "account",
        Some(Table::WebCertificate) => "web_certificate",
        Some(Table::ServerKey) => "server_key",
        Some(Table::Site) => "site",
        Some(Table::Placement) => "placement",
        Some(Table::Software) => "software",
        Some(Table::Organisation) => "organisation",
        Some(Table::PortalGroup) => "portal_group",
        Some(Table::WebApplication) => "web_application",
        Some(Table::PhoneAccess) => "phone_access",
        Some(Table::Posture) => "posture",
        Some(Table::Connector) => "connector",
        Some(Table::Gateway) => "gateway",
        Some(Table::Agent) => "agent",
        Some(Table::Portal) => "portal",
        Some(Table::PortalToken) => "portal_token",
        Some(Table::JoinRule) => "join_rule",
        Some(Table::Ephemeral) => "ephemeral",
        Some(Table::Workload) => "workload",
        _ => "other",
    }
}
