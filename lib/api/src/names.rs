//! The holders of names, and settling them.

use selvedge_domain::command;
use selvedge_domain::rows::HolderKind;
use selvedge_domain::spec::Key;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::ChangedInfo;
use crate::effects::AccessEffects;

/// Users, groups and workloads, with their names.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HolderList {
    /// The first 1,000, oldest first.
    pub holders: Vec<HolderView>,
    /// How many there are.
    pub total: usize,
    /// Without `name`: the number of pairs that `by_external_id` would settle.
    pub provisioned_again: usize,
}

/// A user, group or workload that has or had a name.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HolderView {
    /// Their ID.
    pub id: String,
    /// `user`, `group` or `workload`.
    pub kind: String,
    /// The name that means only them in a file, such as `ann` or `ann#1-97`.
    pub name: String,
    /// They were deleted.
    pub deleted: bool,
    /// Their earlier names, oldest first.
    pub former_names: Vec<String>,
    /// The objects that name them.
    pub named_by: Vec<Key>,
    /// The unsettled holders whose restrictions they inherit; the latest ten.
    pub inherits_from: Vec<EarlierHolder>,
}

/// A holder from whom another inherits.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EarlierHolder {
    /// Their ID.
    pub id: String,
    /// The name that means only them in a file.
    pub name: String,
    /// Why, in words, such as "took the name of the deleted user `ann#1-5`".
    pub how: String,
    /// The objects that name them.
    pub named_by: Vec<Key>,
}

/// What can have a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NameKind {
    /// A user.
    User,
    /// A group.
    Group,
    /// A workload.
    Workload,
}

/// What a later holder of a name is to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Settlement {
    /// The later one takes the earlier one's place in every object, and both share their restrictions.
    Same,
    /// The later one inherits nothing. The name is freed, unless an object still uses it for the earlier one.
    Different,
    /// The name is a denied group's. Its former members, or the one in `earlier`, are no longer denied.
    Released,
}

/// Holders to settle.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettleRequest {
    /// The later holder, as in a file. If nobody has the name now, `different` erases it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The earlier holder. By default the latest for `same`, and all for `different`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<String>,
    /// Needed only if the name fits several kinds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<NameKind>,
    /// The answer.
    #[serde(rename = "as")]
    pub settlement: Settlement,
    /// Instead of `name`, with `same`: everybody who has the `externalId` of a deleted holder, unless two holders ever shared it.
    #[serde(default)]
    pub by_external_id: bool,
    /// With `by_external_id`: only this directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Only return a preview.
    #[serde(default)]
    pub dry_run: bool,
    /// Reject the request (412) unless it concerns the same holders as the preview with this `digest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect_digest: Option<String>,
}

/// The result of settling, or its preview.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Settled {
    /// The first 1,000 pairs.
    pub pairs: Vec<SettledPair>,
    /// How many pairs there are.
    pub total: usize,
    /// Who gains and who loses access.
    pub access: AccessEffects,
    /// Other effects, such as a name that is freed.
    pub notes: Vec<String>,
    /// Identifies the holders, for `expect_digest`.
    pub digest: String,
    /// Null in a preview, and if there was nothing to settle.
    pub changed: Option<ChangedInfo>,
}

/// Two holders, by the names that meant only them before they were settled.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettledPair {
    /// `user`, `group` or `workload`.
    pub kind: String,
    /// The earlier holder.
    pub earlier: String,
    /// The later holder; null if a name is only erased.
    pub later: Option<String>,
}

impl SettleRequest {
    /// The preview for one name.
    pub fn preview(name: Option<String>, settlement: Settlement) -> Self {
        Self {
            by_external_id: name.is_none(),
            name,
            earlier: None,
            kind: None,
            settlement,
            directory: None,
            dry_run: true,
            expect_digest: None,
        }
    }
}

impl SettledPair {
    /// A sentence without its full stop.
    pub fn describe(&self, settlement: Settlement) -> String {
        let Self { kind, earlier, later } = self;
        match (later, settlement) {
            (Some(later), Settlement::Same) => format!("the {kind} `{later}` is the same as `{earlier}`"),
            (Some(later), Settlement::Different) => format!("the {kind} `{later}` is different from `{earlier}`"),
            (Some(later), Settlement::Released) => {
                format!("the {kind} `{later}` no longer counts as a member of `{earlier}`")
            }
            (None, _) => format!("the name no longer means the {kind} `{earlier}`"),
        }
    }
}

impl std::str::FromStr for NameKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_value(text.to_lowercase().into()).map_err(|_| "write `user`, `group` or `workload`")
    }
}

impl From<NameKind> for HolderKind {
    fn from(kind: NameKind) -> Self {
        match kind {
            NameKind::User => Self::User,
            NameKind::Group => Self::Group,
            NameKind::Workload => Self::Workload,
        }
    }
}

impl Settlement {
    /// The value in a command that creates a user.
    pub fn for_new_user(settlement: Option<Self>) -> command::Settlement {
        match settlement {
            None | Some(Self::Released) => command::Settlement::Open,
            Some(Self::Same) => command::Settlement::Same,
            Some(Self::Different) => command::Settlement::Different,
        }
    }
}

/// The objects that name a holder, in words.
pub fn objects_in_words(keys: &[Key]) -> String {
    let noun = |key: &Key| format!("{:?}", key.kind).to_lowercase().replace("segment", "application");
    selvedge_domain::words::some_of(&Vec::from_iter(keys.iter().map(|key| format!("{} `{}`", noun(key), key.name))))
}
