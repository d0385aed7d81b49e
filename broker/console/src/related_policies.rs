//! The policies on the page of an application or group.

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_broker_web::ask::{Ask, Refused};
use selvedge_domain::spec::{Kind, Object};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, policy, rows};

use crate::editor::link_to;
use crate::objects::of_kind;

const SHOWN_MAX: usize = 100;

#[derive(Template)]
#[template(path = "console/related_policies.html")]
pub(super) struct RelatedPolicies {
    /// Address, name and meaning.
    rows: Vec<(String, String, String)>,
    more: usize,
}

impl HtmlSafe for RelatedPolicies {}

impl RelatedPolicies {
    /// Those about an application, its groups or every application.
    pub async fn of_application(ask: &Ask, name: &str) -> Result<Self, Refused> {
        let state = ask.context.cluster.state();
        let indexes = ask.context.decider.indexes(&state);
        let segment = state.find::<rows::Segment>(IndexKey::name(name));
        let own: Vec<Id> = segment.into_iter().flat_map(|row| row.groups.into_iter().chain(row.id)).collect();
        let objects = of_kind(ask, Kind::Policy).await?;
        Ok(Self::among(ask, objects, |row| {
            !policy::is_about_talk(row)
                && indexes.policies.limited_to(row.id()).is_none_or(|ids| ids.iter().any(|id| own.contains(id)))
        }))
    }

    /// Those that name a group, or restrict it as a namesake or heir.
    pub async fn of_group(ask: &Ask, id: &str) -> Result<Self, Refused> {
        let id = id.parse::<Id>().ok();
        let objects = of_kind(ask, Kind::Policy).await?;
        let predecessors = ask.context.cluster.state().predecessors(id);
        Ok(Self::among(ask, objects, |row| {
            row.references
                .iter()
                .any(|it| it.holders().any(|named| Some(named) == id || (it.denies && predecessors.contains(&named))))
        }))
    }

    fn among(ask: &Ask, objects: Vec<Object>, is_related: impl Fn(&rows::Policy) -> bool) -> Self {
        let state = ask.context.cluster.state();
        let mut related = objects.into_iter().filter_map(|object| {
            let Object::Policy(policy) = object else { return None };
            state.find::<rows::Policy>(IndexKey::name(&policy.name)).filter(&is_related)?;
            let meaning = crate::meaning::of(&policy).unwrap_or(policy.cedar);
            let meaning = if policy.simulate { format!("Simulation only: {meaning}") } else { meaning };
            Some((link_to(Kind::Policy, &policy.name), policy.name, meaning))
        });
        Self { rows: related.by_ref().take(SHOWN_MAX).collect(), more: related.count() }
    }
}
