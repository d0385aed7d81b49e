//! Names that a field suggests while somebody types.

use axum::Json;
use axum::http::StatusCode;
use selvedge_api::agents::AgentList;
use selvedge_api::machines::WorkloadList;
use selvedge_api::people::{GroupList, UserList};
use selvedge_api::updates::UpdateStatus;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::spec::Kind;
use serde::{Deserialize, Serialize};

use crate::frame::link;
use crate::input::Query;
use crate::objects::of_kind;
use crate::updates::SUMMARY_ROUTE;
use crate::visitor::Visitor;

const SUGGESTED_MAX: usize = 20;
const FACTS: [&str; 7] = [
    "disk_encrypted = true",
    "firewall = true",
    "screen_lock = true",
    "os = ",
    "os_version = >=",
    "kernel = >=",
    "compliant = true",
];

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    None,
    Users,
    Groups,
    Workloads,
    /// What agents' modes can be set for.
    ModeSubjects,
    Facts,
    TimeZones,
    /// Including those without an identity provider.
    Directories,
    Releases,
    UpdateGroups,
    UpdateMachines,
    #[serde(untagged)]
    Objects(Kind),
}

#[derive(Deserialize)]
pub(crate) struct Search {
    source: Source,
    #[serde(default)]
    typed: String,
}

pub(crate) async fn suggest(visitor: Visitor, Query(search): Query<Search>) -> Result<Json<Vec<String>>, StatusCode> {
    // The admin API would refuse, and record that for every keystroke.
    if visitor.is_only_lead && !search.source.is_open_to_leads() {
        return Ok(Json(Vec::new()));
    }
    search.source.find(&visitor.ask, search.typed.trim()).await.map(Json).map_err(|refused| refused.status)
}

impl Source {
    pub(super) fn name(self) -> Option<String> {
        serde_json::json!(self).as_str().filter(|_| self != Self::None).map(str::to_owned)
    }

    /// The only name that there is.
    pub async fn only(self, ask: &Ask) -> Option<String> {
        self.find(ask, "").await.ok().filter(|names| names.len() == 1)?.pop()
    }

    fn is_open_to_leads(self) -> bool {
        matches!(
            self,
            Self::Groups | Self::TimeZones | Self::Objects(Kind::Segment | Kind::SegmentGroup | Kind::ConnectorGroup)
        )
    }

    async fn find(self, ask: &Ask, typed: &str) -> Result<Vec<String>, Refused> {
        let search = |path| link(path, &[("name", typed), ("limit", &SUGGESTED_MAX.to_string())]);
        let mut names: Vec<String> = match self {
            Self::None => Vec::new(),
            Self::Users => {
                let found: UserList = ask.own(&search("/api/v1/users")).await?;
                unambiguous(found.users.into_iter().map(|user| (user.directory, user.user_name)).collect())
            }
            Self::Groups => {
                let found: GroupList = ask.own(&search("/api/v1/groups")).await?;
                unambiguous(found.groups.into_iter().map(|group| (group.directory, group.display_name)).collect())
            }
            Self::Workloads => {
                let found: WorkloadList = ask.own("/api/v1/workloads").await?;
                found.workloads.into_iter().filter(|it| !it.revoked).map(|it| it.name).collect()
            }
            Self::ModeSubjects => {
                let found: AgentList = ask.own("/api/v1/agents").await?;
                let agents = found.agents.iter().filter(|it| !it.machine.revoked);
                agents.flat_map(|it| [format!("site/{}", it.site), format!("host/{}", it.machine.name)]).collect()
            }
            Self::Directories => {
                let found: selvedge_api::access::DirectoryList = ask.own("/api/v1/directories").await?;
                found.directories.into_iter().map(|it| it.name).collect()
            }
            Self::Releases => {
                let found: UpdateStatus = ask.own(SUMMARY_ROUTE).await?;
                found.releases.into_iter().filter(|it| it.error.is_none()).map(|it| it.version).collect()
            }
            Self::UpdateGroups => {
                let found: UpdateStatus = ask.own(SUMMARY_ROUTE).await?;
                found.groups.into_iter().map(|it| it.name).collect()
            }
            Self::UpdateMachines => {
                let found: UpdateStatus =
                    ask.own(&link("/api/v1/updates", &[("find", typed), ("limit", "100")])).await?;
                found.machines.into_iter().map(|it| it.name).collect()
            }
            Self::Facts => FACTS.map(str::to_owned).into(),
            Self::TimeZones => jiff::tz::db().available().map(|name| name.to_string()).collect(),
            Self::Objects(kind) => of_kind(ask, kind).await?.iter().map(|object| object.key().name).collect(),
        };
        let typed = typed.to_lowercase();
        names.retain(|name| name.to_lowercase().contains(&typed));
        names.sort_by_cached_key(|name| (!name.to_lowercase().starts_with(&typed), name.clone()));
        names.dedup();
        names.truncate(SUGGESTED_MAX);
        Ok(names)
    }
}

/// Puts the directory before a name that several directories have.
fn unambiguous(found: Vec<(String, String)>) -> Vec<String> {
    let is_shared = |name: &str| found.iter().filter(|(_, other)| other.eq_ignore_ascii_case(name)).count() > 1;
    let written = |(directory, name): &(String, String)| match is_shared(name) && !directory.is_empty() {
        true => format!("{directory}/{name}"),
        false => name.clone(),
    };
    found.iter().map(written).collect()
}
