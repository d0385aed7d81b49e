//! Pages that consist of tables.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;

use crate::act::Act;
use crate::frame::{Frame, show};

/// Rows of one table; a search finds the others.
pub(super) const SHOWN_MAX: usize = 500;

#[derive(Template)]
#[template(path = "console/listing.html")]
struct Page {
    frame: Frame,
    /// What was searched for, if the page offers a search.
    find: Option<String>,
    tables: Vec<Table>,
}

#[derive(Default)]
pub(super) struct Table {
    pub title: String,
    /// What its rows are good for.
    pub about: String,
    /// Address and label of what can be done besides.
    pub links: Vec<(String, String)>,
    /// Phones show the first and the last.
    pub columns: &'static [&'static str],
    pub rows: Vec<Row>,
}

#[derive(Default)]
pub(super) struct Row {
    pub cells: Vec<String>,
    /// Where the first cell leads.
    pub link: Option<String>,
    /// The last cell needs attention.
    pub is_alarm: bool,
    pub acts: Vec<Act>,
}

/// The query of such a page.
#[derive(serde::Deserialize)]
pub(super) struct Search {
    #[serde(default)]
    pub find: String,
}

impl Table {
    fn has_acts(&self) -> bool {
        self.rows.iter().any(|row| !row.acts.is_empty())
    }

    fn shown(&self) -> &[Row] {
        &self.rows[..self.rows.len().min(SHOWN_MAX)]
    }
}

/// Shows the rows that contain what was searched for. The first link that creates something is the main action.
pub(super) fn page(mut frame: Frame, search: Option<Search>, mut tables: Vec<Table>) -> Response {
    let find = search.map(|search| search.find);
    let wanted = find.as_deref().unwrap_or_default().trim().to_lowercase();
    for table in &mut tables {
        let verb = table.links.first().and_then(|(_, label)| label.split(' ').next());
        if matches!(verb, Some("New" | "Add" | "Create" | "Invite")) {
            frame = frame.promote(&mut table.links);
        }
        table.rows.retain(|row| row.cells.iter().any(|cell| cell.to_lowercase().contains(&wanted)));
    }
    show(StatusCode::OK, &Page { frame, find, tables })
}

/// Shows tables whose rows the admin API has already searched.
pub(super) fn prefiltered(frame: Frame, find: String, tables: Vec<Table>) -> Response {
    show(StatusCode::OK, &Page { frame, find: Some(find), tables })
}
