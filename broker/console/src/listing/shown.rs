//! Applies a visitor's view to tables, and renders them.

use std::collections::BTreeSet;

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_broker_web::sorting::Order;

use super::{Cell, Filter, PAGE_SIZES, Row, Source, Table, Tone, View, parameter};
use crate::act::Acts;
use crate::bulk::{BulkAction, Selected};

/// A filter with more values than this is left to the search.
const OPTIONS_MAX: usize = 200;

/// The search box, the filters and the tables of a page.
#[derive(Template)]
#[template(path = "console/lists.html")]
pub(crate) struct Lists {
    toolbar: Option<Toolbar>,
    tables: Vec<ShownTable>,
    /// The address of this view, to which actions return.
    back: String,
}

impl HtmlSafe for Lists {}

struct Toolbar {
    searches: &'static str,
    find: String,
    selects: Vec<Select>,
    /// The parameters that a new search keeps.
    hidden: Vec<(String, String)>,
    /// Set while something is searched for or filtered.
    clear: Option<String>,
}

struct Select {
    name: String,
    label: &'static str,
    /// Value, label, and whether it is chosen.
    options: Vec<(String, String, bool)>,
}

struct ShownTable {
    title: String,
    about: String,
    links: Vec<(String, String)>,
    /// Says why there are no rows.
    note: &'static str,
    headings: Vec<Heading>,
    rows: Vec<ShownRow>,
    has_acts: bool,
    bulk: Vec<BulkAction>,
    pager: Option<Pager>,
}

struct Heading {
    label: &'static str,
    is_amount: bool,
    /// Sorts by this column.
    link: Option<String>,
    /// The value of `aria-sort`.
    order: Option<&'static str>,
}

struct ShownRow {
    id: String,
    link: Option<String>,
    /// Each with the heading of its column.
    cells: Vec<(&'static str, Cell)>,
    /// The value of its checkbox.
    selected: Option<String>,
    acts: Acts,
    is_current: bool,
}

struct Pager {
    range: String,
    previous: Option<String>,
    next: Option<String>,
    /// Another page size, with its address.
    resize: Option<(usize, String)>,
}

impl Lists {
    /// `searches` says what the search box looks at; without it, the page has neither search nor filters.
    pub fn new(view: &View, searches: Option<&'static str>, mut tables: Vec<Table>) -> Self {
        let selects = Vec::from_iter(tables.iter_mut().flat_map(|table| apply_filters(view, table)));
        let is_chosen = |name: &str| name == "find" || selects.iter().any(|select| select.name == name);
        let is_narrowed = view.without(|name| !is_chosen(name)).next().is_some();
        // Other results begin on their first page.
        let kept = view.without(|name| is_chosen(name) || name.starts_with("page") || name == "after");
        let hidden = Vec::from_iter(kept.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let dropped = view.without(|name| hidden.iter().any(|(kept, _)| kept == name));
        let clear = view.with(&Vec::from_iter(dropped.map(|(name, _)| (name, "")))).filter(|_| is_narrowed);
        let shown = tables.into_iter().enumerate().map(|(at, table)| ShownTable::new(view, at, table, is_narrowed));
        let toolbar = |searches| Toolbar { searches, find: view.get("find").to_owned(), selects, hidden, clear };
        Self { tables: shown.collect(), toolbar: searches.map(toolbar), back: view.with(&[]).unwrap_or_default() }
    }
}

/// Keeps the rows that pass the filters on columns, and returns the controls of all filters.
fn apply_filters(view: &View, table: &mut Table) -> Vec<Select> {
    let mut selects = Vec::new();
    let mut wanted = Vec::new();
    for filter in std::mem::take(&mut table.filters) {
        let (Filter::Column(label) | Filter::Choice(label, _)) = filter;
        let name = parameter(label);
        let chosen = view.get(&name);
        let mut options = match filter {
            Filter::Choice(_, options) => options,
            Filter::Column(_) => {
                let Some(at) = table.columns.iter().position(|column| *column == label) else { continue };
                wanted.extend((!chosen.is_empty()).then_some((at, chosen)));
                let values = BTreeSet::from_iter(table.rows.iter().flat_map(|row| row.cells[at].values()));
                let is_useful = (2..=OPTIONS_MAX).contains(&values.len());
                values.into_iter().filter(|_| is_useful).map(|value| (value.to_owned(), value.to_owned())).collect()
            }
        };
        // A filter that applies is always visible.
        if !chosen.is_empty() && !options.iter().any(|(value, _)| value == chosen) {
            options.push((chosen.to_owned(), chosen.to_owned()));
        }
        if !options.is_empty() {
            let options = options.into_iter().map(|(value, label)| (value.clone(), label, value == chosen)).collect();
            selects.push(Select { name, label, options });
        }
    }
    table.rows.retain(|row| wanted.iter().all(|(at, value)| row.cells[*at].values().contains(value)));
    selects
}

impl ShownTable {
    /// `at` is the table's position on its page.
    fn new(view: &View, at: usize, table: Table, is_narrowed: bool) -> Self {
        let Table { title, about, links, columns, mut rows, when_empty, filters: _, bulk, source } = table;
        let numbered = |name: &str| if at == 0 { name.to_owned() } else { format!("{name}{}", at + 1) };
        let (sort, page) = (numbered("sort"), numbered("page"));
        let mut offset = view.offset(&page);
        let mut total = rows.len();
        let sorted_by = match &source {
            Source::Complete => {
                let sorted_by = sort_rows(&mut rows, columns, Order::parse(view.get(&sort)));
                // The last page may have gone since the link was made.
                offset = offset.min(total.saturating_sub(1) / view.page_size() * view.page_size());
                if view.with(&[]).is_some() {
                    rows = rows.into_iter().skip(offset).take(view.page_size()).collect();
                }
                sorted_by
            }
            Source::Paged { paging, total: all } => {
                total = *all;
                let (column, _, is_descending) = paging.chosen(view);
                Some((column, is_descending))
            }
            Source::Fixed => None,
        };
        let can_sort = |label: &str| match &source {
            Source::Complete => total > 1,
            Source::Paged { paging, .. } => total > 1 && paging.0.iter().any(|(column, _)| *column == label),
            Source::Fixed => false,
        };
        let is_shown = |at: usize| at == 0 || rows.iter().any(|row| !row.cells[at].text.is_empty());
        let shown = Vec::from_iter((0..columns.len()).filter(|at| is_shown(*at)));
        let heading = |at: &usize| {
            let label = columns[*at];
            let is_descending =
                sorted_by.filter(|(column, _)| *column == label).map(|(_, is_descending)| is_descending);
            let next = format!("{}{}", if is_descending == Some(false) { "-" } else { "" }, parameter(label));
            Heading {
                label,
                is_amount: rows.iter().any(|row| row.cells[*at].is_amount()),
                link: view.with(&[(&sort, &next), (&page, "")]).filter(|_| can_sort(label)),
                order: is_descending.map(|is_descending| if is_descending { "descending" } else { "ascending" }),
            }
        };
        let has_selection = !bulk.is_empty() && rows.iter().any(|row| !row.key.is_empty());
        Self {
            note: match (total, when_empty) {
                _ if !rows.is_empty() || columns.is_empty() => "",
                (1.., _) => "This page is past the end of the list.",
                _ if is_narrowed => "Nothing matches.",
                (_, "") => "None found.",
                (_, text) => text,
            },
            headings: shown.iter().map(heading).collect(),
            pager: Pager::new(view, &page, offset, rows.len(), total),
            has_acts: rows.iter().any(|row| !row.acts.is_empty()),
            bulk: if has_selection { bulk } else { Vec::new() },
            rows: rows.into_iter().map(|row| ShownRow::new(row, columns, &shown)).collect(),
            title,
            about,
            links,
        }
    }
}

/// Returns the column and whether the order is reversed; none if the order names no column.
fn sort_rows(rows: &mut Vec<Row>, columns: &[&'static str], order: Order<'_>) -> Option<(&'static str, bool)> {
    let at = columns.iter().position(|column| parameter(column) == order.field)?;
    let mut keyed = Vec::from_iter(rows.drain(..).map(|row| (row.cells[at].sort_key(), row)));
    order.sort(&mut keyed);
    rows.extend(keyed.into_iter().map(|(_, row)| row));
    Some((columns[at], order.is_descending))
}

impl ShownRow {
    fn new(row: Row, columns: &[&'static str], shown: &[usize]) -> Self {
        let Row { mut cells, link, is_alarm, acts, key, is_current } = row;
        if let Some(last) = cells.last_mut().filter(|_| is_alarm) {
            *last = Cell::status(Tone::Bad, std::mem::take(&mut last.text));
        }
        let name = cells.first().map_or_else(String::new, |cell| cell.text.clone());
        let id = match acts.first() {
            _ if !key.is_empty() => format!("row-{key}"),
            Some(act) => format!("{}-{}", act.action, act.subject),
            None => String::new(),
        };
        Self {
            selected: (!key.is_empty()).then(|| Selected { key, name: name.clone() }.encoded()),
            cells: shown.iter().map(|at| (columns[*at], std::mem::take(&mut cells[*at]))).collect(),
            acts: Acts::of_row(acts, &name),
            id,
            link,
            is_current,
        }
    }
}

impl Pager {
    /// None if all rows are in view, and would be on the smallest page too.
    fn new(view: &View, page: &str, offset: usize, shown: usize, total: usize) -> Option<Self> {
        let size = view.page_size();
        if shown == total && (size == PAGE_SIZES[0] || total <= PAGE_SIZES[0]) {
            return None;
        }
        let to = |number: usize| view.with(&[(page, &if number > 1 { number.to_string() } else { String::new() })]);
        let (number, last) = (offset / size + 1, total.div_ceil(size));
        let other_size = PAGE_SIZES.into_iter().find(|other| *other != size)?;
        Some(Self {
            range: if shown == 0 { String::new() } else { format!("{}–{} of {total}", offset + 1, offset + shown) },
            previous: if number > 1 { to(last.min(number - 1)) } else { None },
            next: if number < last { to(number + 1) } else { None },
            resize: view.with(&[("rows", &other_size.to_string()), (page, "")]).map(|link| (other_size, link)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::cells;
    use super::*;

    fn lists(query: &str) -> Lists {
        let row = |number: usize| Row {
            cells: cells![format!("web{number}"), "", ["even", "odd"][number % 2], Cell::count(1_000 - number)],
            ..Row::default()
        };
        let table = || Table {
            columns: &["Name", "Serial", "Kind", "Open sessions"],
            rows: (1..=120).map(row).collect(),
            ..Table::default()
        };
        let tables = vec![Table { filters: vec![Filter::Column("Kind")], ..table() }, table()];
        Lists::new(&View::at(&format!("/list?{query}").parse().unwrap()), Some("Name"), tables)
    }

    #[test]
    fn the_url_filters_sorts_and_pages_all_rows_of_each_table() {
        for (query, at, first, range) in [
            ("", 0, "web1", "1–50 of 120"),
            ("sort=-name", 0, "web120", "1–50 of 120"),
            ("sort=open_sessions&page=2", 0, "web70", "51–100 of 120"),
            ("kind=even&page=9", 0, "web102", "51–60 of 60"),
            ("sort=unknown&page=-1&rows=7", 0, "web1", "1–50 of 120"),
            ("rows=200", 0, "web1", "1–120 of 120"),
            ("sort=-name&page=3&page2=2", 1, "web51", "51–100 of 120"),
        ] {
            let table = &lists(query).tables[at];
            let found = (table.rows[0].cells[0].1.text.as_str(), table.pager.as_ref().unwrap().range.as_str());
            assert_eq!(found, (first, range), "{query}");
        }
    }

    #[test]
    fn links_keep_the_rest_of_the_view_and_empty_columns_are_hidden() {
        let Lists { toolbar, tables, .. } = lists("find=w&kind=odd&sort=name&page=2");
        let links = Vec::from_iter(tables[0].headings.iter().map(|it| it.link.as_deref().unwrap()));
        let sorted = ["-name", "kind", "open_sessions"].map(|sort| format!("/list?find=w&kind=odd&sort={sort}"));
        assert_eq!(links, sorted);
        let pager = tables[0].pager.as_ref().unwrap();
        assert_eq!((pager.previous.as_deref(), pager.next.as_deref()), (Some("/list?find=w&kind=odd&sort=name"), None));
        assert_eq!(toolbar.unwrap().clear.unwrap(), "/list?sort=name");
        assert_eq!(lists("kind=none").tables[0].note, "Nothing matches.");
    }
}
