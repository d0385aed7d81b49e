//! The list component: one search box, filters, sorting, paging, selection and actions.

mod cell;
mod shown;
mod view;

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_broker_web::sorting::Order;

pub(crate) use self::cell::{Cell, Tone, cells};
pub(crate) use self::shown::Lists;
pub(crate) use self::view::{PAGE_SIZES, View};
use crate::act::Act;
use crate::bulk::BulkAction;
use crate::frame::{Frame, link, show};

#[derive(Template)]
#[template(path = "console/listing.html")]
struct Page {
    frame: Frame,
    lists: Lists,
}

#[derive(Default)]
pub(crate) struct Table {
    /// Empty if the page's heading says enough.
    pub title: String,
    /// What its rows are good for.
    pub about: String,
    /// Address and label of what can be done besides.
    pub links: Vec<(String, String)>,
    /// A column is hidden while it is empty.
    pub columns: &'static [&'static str],
    pub rows: Vec<Row>,
    /// Shown while there are no rows and nothing is searched for.
    pub when_empty: &'static str,
    pub filters: Vec<Filter>,
    /// What can be done with selected rows.
    pub bulk: Vec<BulkAction>,
    pub source: Source,
}

#[derive(Default)]
pub(crate) struct Row {
    pub cells: Vec<Cell>,
    /// Where the first cell leads.
    pub link: Option<String>,
    /// The last cell needs attention.
    pub is_alarm: bool,
    pub acts: Vec<Act>,
    /// What a bulk action calls this row; empty if it cannot be selected.
    pub key: String,
    /// Its details are shown next to the list.
    pub is_current: bool,
}

/// Who filters, sorts and pages the rows.
#[derive(Default)]
pub(crate) enum Source {
    /// The table has all rows.
    #[default]
    Complete,
    /// The table has one page of the response to [`Paging::request`]. It must be the first table of its page.
    Paged { paging: Paging, total: usize },
    /// The table is shown as it is.
    Fixed,
}

/// The columns by which the admin API can sort, each with its field there. The first is the default.
#[derive(Clone, Copy)]
pub(crate) struct Paging(pub &'static [(&'static str, &'static str)]);

/// A choice above the lists. Its parameter in the URL is its label as in [`parameter`].
pub(crate) enum Filter {
    /// Offers the values of the column with this heading.
    Column(&'static str),
    /// Offers these values and labels, which the page itself applies.
    Choice(&'static str, Vec<(String, String)>),
}

/// The query of such a page.
#[derive(serde::Deserialize)]
pub(crate) struct Search {
    #[serde(default)]
    pub find: String,
}

impl Paging {
    /// The request for the page that a visitor looks at. Parameters without a value are left out.
    pub fn request(self, view: &View, path: &str, filters: &[(&str, &str)]) -> String {
        let (_, field, is_descending) = self.chosen(view);
        let sort = format!("{}{field}", if is_descending { "-" } else { "" });
        let (offset, limit) = (view.offset("page").to_string(), view.page_size().to_string());
        let mut query = vec![("sort", sort.as_str()), ("offset", &offset), ("limit", &limit)];
        query.extend(filters.iter().filter(|(_, value)| !value.is_empty()));
        link(path, &query)
    }

    /// The column to sort by, its field, and whether the order is reversed.
    fn chosen(self, view: &View) -> (&'static str, &'static str, bool) {
        let order = Order::parse(view.get("sort"));
        match self.0.iter().find(|(column, _)| parameter(column) == order.field) {
            Some((column, field)) => (column, field, order.is_descending),
            None => (self.0[0].0, self.0[0].1, false),
        }
    }
}

impl Filter {
    pub fn choice(label: &'static str, options: &[(&str, &str)]) -> Self {
        Self::Choice(label, options.iter().map(|(value, label)| ((*value).to_owned(), (*label).to_owned())).collect())
    }
}

/// Shows the rows that contain what was searched for. The first link that creates something is the main action.
pub(crate) fn page(mut frame: Frame, search: Option<Search>, mut tables: Vec<Table>) -> Response {
    let wanted = search.as_ref().map_or_else(String::new, |search| search.find.trim().to_lowercase());
    for table in &mut tables {
        let verb = table.links.first().and_then(|(_, label)| label.split(' ').next());
        if matches!(verb, Some("New" | "Add" | "Create" | "Invite")) {
            frame = frame.promote(&mut table.links);
        }
        if matches!(table.source, Source::Complete) {
            table.keep_matching(&wanted);
        }
    }
    let lists = Lists::new(&frame.view, search.map(|_| "Name"), tables);
    show(StatusCode::OK, &Page { frame, lists })
}

/// Shows tables that are searched already. `searches` says what the search box looks at.
pub(crate) fn prefiltered(frame: Frame, searches: &'static str, tables: Vec<Table>) -> Response {
    let lists = Lists::new(&frame.view, Some(searches), tables);
    show(StatusCode::OK, &Page { frame, lists })
}

impl Table {
    /// Keeps the rows that contain a text.
    pub fn keep_matching(&mut self, wanted: &str) {
        let wanted = wanted.trim().to_lowercase();
        self.rows.retain(|row| row.cells.iter().any(|cell| cell.text.to_lowercase().contains(&wanted)));
    }
}

/// A heading or label as the URL has it: `last_seen`.
fn parameter(label: &str) -> String {
    label.to_lowercase().replace(' ', "_")
}
