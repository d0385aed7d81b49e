//! Lists and searches.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use selvedge_broker_context::input::Whole;
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::spelling::forms;
use selvedge_domain::rows::{Group, User};
use selvedge_domain::state::{IndexKey, Shared};
use selvedge_domain::{Id, State as Applied};
use serde_json::{Map, Value};

use super::attributes::Resource;
use super::error::Error;
use super::filter::Filter;
use super::resource::{Projection, group_json, user_json};
use super::stream::{self, Row, Writer};
use super::{Answer, Asked, COUNT_MAX, Query, Shaped, body};
use crate::ScimContext;

/// `GET /Users`.
pub(super) async fn users(Seen(state): Seen, asked: Asked) -> Answer {
    list(state, asked, &[Resource::User]).await
}

/// `GET /Groups`.
pub(super) async fn groups(Seen(state): Seen, asked: Asked) -> Answer {
    list(state, asked, &[Resource::Group]).await
}

/// `POST /Users/.search`.
pub(super) async fn search_users(
    State(context): State<Arc<ScimContext>>,
    asked: Asked,
    whole: Shaped<Whole>,
) -> Answer {
    search(&context, asked, &whole.0, &[Resource::User]).await
}

/// `POST /Groups/.search`.
pub(super) async fn search_groups(
    State(context): State<Arc<ScimContext>>,
    asked: Asked,
    whole: Shaped<Whole>,
) -> Answer {
    search(&context, asked, &whole.0, &[Resource::Group]).await
}

/// `POST /.search`.
pub(super) async fn search_all(State(context): State<Arc<ScimContext>>, asked: Asked, whole: Shaped<Whole>) -> Answer {
    search(&context, asked, &whole.0, &[Resource::User, Resource::Group]).await
}

async fn search(context: &ScimContext, mut asked: Asked, whole: &Whole, kinds: &'static [Resource]) -> Answer {
    let Value::Object(search) = body(whole)? else { return Err(Error::syntax("the body is not a JSON object")) };
    asked.query = Query::of_search(&search);
    asked.projection = Projection::new(asked.query.attributes.as_deref(), asked.query.excluded.as_deref());
    list(context.newest().await?, asked, kinds).await
}

async fn list(state: Arc<Applied>, asked: Asked, kinds: &'static [Resource]) -> Answer {
    let page = Page::of(&asked.query)?;
    let after = asked.query.cursor()?;
    let filters = filters(asked.query.filter.as_deref(), kinds)?;
    stream::answer(StatusCode::OK, asked.caller, move || {
        let (mut rows, mut total) = (Vec::new(), 0);
        for (kind, filter) in filters {
            let left = Page { start: page.start.saturating_sub(total).max(1), count: page.count - rows.len() };
            let (more, of_kind) = match after {
                Some(after) => select_after(&state, asked.directory, kind, after, left.count),
                None => select(&state, asked.directory, kind, filter.as_ref(), left),
            };
            rows.extend(more);
            total += of_kind;
        }
        Ok(Writer::list(state, asked.base, asked.projection, rows, total, page.start))
    })
    .await
}

/// The filter for each type of resource. A type that lacks an attribute of the filter has no matches.
fn filters(text: Option<&str>, kinds: &[Resource]) -> Result<Vec<(Resource, Option<Filter>)>, Error> {
    let Some(text) = text else { return Ok(kinds.iter().map(|kind| (*kind, None)).collect()) };
    let (mut filters, mut wrong) = (Vec::new(), None);
    for kind in kinds {
        match Filter::parse(text, *kind) {
            Ok(filter) => filters.push((*kind, Some(filter))),
            Err(error) => wrong = Some(error),
        }
    }
    match wrong {
        Some(error) if filters.is_empty() => Err(error),
        _ => Ok(filters),
    }
}

/// One page of the rows that match, and the total number of matches.
fn select(state: &Applied, directory: Id, kind: Resource, filter: Option<&Filter>, page: Page) -> (Vec<Row>, usize) {
    match (kind, filter) {
        (Resource::User, None) => {
            let users = state.rows_of(directory, page.start - 1).take(page.count);
            (users.map(Row::User).collect(), state.count_of::<User>(directory))
        }
        (Resource::Group, None) => {
            let groups = state.rows_of(directory, page.start - 1).take(page.count);
            (groups.map(Row::Group).collect(), state.count_of::<Group>(directory))
        }
        (Resource::User, Some(filter)) => {
            let matches = |user: &User| filter.matches(&user_json(state, user, ""));
            page.cut(users_for(state, directory, filter).filter(matches).map(Row::User))
        }
        (Resource::Group, Some(filter)) => {
            let with_members = filter.reads("members");
            let matches = |group: &Group| filter.matches(&group_json(state, group, "", with_members));
            page.cut(groups_for(state, directory, filter).filter(matches).map(Row::Group))
        }
    }
}

/// The page that follows an ID, and the total number of rows. Unlike an index, an ID is not shifted by deletions.
fn select_after(state: &Applied, directory: Id, kind: Resource, after: Id, count: usize) -> (Vec<Row>, usize) {
    match kind {
        Resource::User => {
            let users = state.rows_after::<User>(Some(after)).filter(|user| user.directory == Some(directory));
            (users.take(count).map(Row::User).collect(), state.count_of::<User>(directory))
        }
        Resource::Group => {
            let groups = state.rows_after::<Group>(Some(after)).filter(|group| group.directory == Some(directory));
            (groups.take(count).map(Row::Group).collect(), state.count_of::<Group>(directory))
        }
    }
}

/// Users that may match a filter: looked up in an index if the filter requires a value, otherwise all.
fn users_for<'s>(state: &'s Applied, directory: Id, filter: &Filter) -> Box<dyn Iterator<Item = User> + 's> {
    let own = move |user: &User| user.directory == Some(directory);
    if let Some(name) = filter.required("userName", None) {
        let find = move |name: String| state.find::<User>(IndexKey::scoped(directory, &name));
        return Box::new(forms(name).filter_map(find));
    }
    if let Some(id) = filter.required("externalId", None).filter(|id| !id.is_empty()) {
        return Box::new(state.sharing::<User>(&Shared::External(directory, id.to_owned())).into_iter());
    }
    if let Some(id) = filter.required("id", None) {
        return Box::new(id.parse().ok().and_then(|id| state.by_id::<User>(id)).into_iter().filter(own));
    }
    Box::new(state.rows_of(directory, 0))
}

fn groups_for<'s>(state: &'s Applied, directory: Id, filter: &Filter) -> Box<dyn Iterator<Item = Group> + 's> {
    let own = move |group: &Group| group.directory == Some(directory);
    if let Some(name) = filter.required("displayName", None) {
        let find = move |name: String| state.find::<Group>(IndexKey::scoped(directory, &name));
        return Box::new(forms(name).filter_map(find));
    }
    if let Some(id) = filter.required("id", None) {
        return Box::new(id.parse().ok().and_then(|id| state.by_id::<Group>(id)).into_iter().filter(own));
    }
    if let Some(member) = filter.required("members", Some("value")) {
        let user =
            member.parse().ok().and_then(|id| state.by_id::<User>(id)).filter(|u| u.directory == Some(directory));
        let groups: Vec<Group> = user.map(|user| state.groups_of(&user).collect()).unwrap_or_default();
        return Box::new(groups.into_iter().filter(own));
    }
    Box::new(state.rows_of(directory, 0))
}

impl Query {
    /// The ID in `after`; none for the first page.
    fn cursor(&self) -> Result<Option<Id>, Error> {
        if self.after.is_some() && (self.filter.is_some() || self.start_index.is_some()) {
            return Err(Error::value("`after` cannot be combined with `filter` or `startIndex`"));
        }
        let after = self.after.as_deref().filter(|after| !after.is_empty());
        after.map(str::parse::<Id>).transpose().map_err(|_| Error::value("`after` must be the ID of a resource"))
    }

    /// Converts a `SearchRequest` to the equivalent query parameters.
    fn of_search(search: &Map<String, Value>) -> Self {
        let text = |name: &str| {
            let (_, value) = search.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
            match value {
                Value::Null => None,
                Value::String(text) => Some(text.clone()),
                Value::Array(names) => Some(names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")),
                other => Some(other.to_string()),
            }
        };
        Self {
            filter: text("filter"),
            start_index: text("startIndex"),
            after: None,
            count: text("count"),
            attributes: text("attributes"),
            excluded: text("excludedAttributes"),
        }
    }
}

/// A part of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Page {
    start: usize,
    count: usize,
}

impl Page {
    fn of(query: &Query) -> Result<Self, Error> {
        let number = |name: &str, text: &Option<String>, otherwise: i64| match text {
            None => Ok(otherwise),
            Some(text) => text.parse().map_err(|_| Error::value(format!("`{name}` must be a whole number"))),
        };
        // Out-of-range values are clamped.
        let start = number("startIndex", &query.start_index, 1)?.max(1);
        let count = number("count", &query.count, COUNT_MAX as i64)?.clamp(0, COUNT_MAX as i64);
        Ok(Self { start: usize::try_from(start).unwrap_or(usize::MAX), count: usize::try_from(count).unwrap_or(0) })
    }

    fn cut(self, rows: impl Iterator<Item = Row>) -> (Vec<Row>, usize) {
        let (mut kept, mut total) = (Vec::new(), 0);
        for row in rows {
            total += 1;
            if total >= self.start && kept.len() < self.count {
                kept.push(row);
            }
        }
        (kept, total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_pages_are_clamped() {
        let page = |start: Option<&str>, count: Option<&str>| {
            Page::of(&Query {
                start_index: start.map(str::to_owned),
                count: count.map(str::to_owned),
                ..Query::default()
            })
        };
        assert_eq!(page(None, None), Ok(Page { start: 1, count: 200 }));
        assert_eq!(page(Some("0"), Some("-1")), Ok(Page { start: 1, count: 0 }));
        assert_eq!(page(Some("-7"), Some("1000000000")), Ok(Page { start: 1, count: 200 }));
        assert_eq!(page(Some("3"), Some("1")), Ok(Page { start: 3, count: 1 }));
        assert_eq!(page(Some("x"), None).unwrap_err().scim_type, Some("invalidValue"));
        assert_eq!(page(None, Some("99999999999999999999")).unwrap_err().scim_type, Some("invalidValue"));
    }
}
