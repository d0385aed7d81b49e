//! A diagram of groups, policies and applications: three lists with rows of one height, and lines between them.

use std::collections::BTreeSet;

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_broker_web::Context;
use selvedge_domain::policy::access_map::{Destination, Focus, Path, Source, paths};
use selvedge_domain::spec::Kind;

use crate::frame::link;

/// More rows in a column would make the lines unreadable.
const ROWS_MAX: usize = 12;
/// As in the style sheet, in pixels.
const ROW_HEIGHT: usize = 40;

#[derive(Template)]
#[template(path = "console/access_map.html")]
pub(super) struct AccessMap {
    columns: [Column; 3],
    height: usize,
}

impl HtmlSafe for AccessMap {}

struct Column {
    title: &'static str,
    nodes: Vec<Node>,
    /// Rows that are left out.
    more: usize,
    /// To the next column.
    lines: Vec<Line>,
}

struct Node {
    name: String,
    link: Option<String>,
    class: &'static str,
    /// What its lines say, for those who cannot see them.
    description: String,
}

struct Line {
    path: String,
    class: &'static str,
}

impl AccessMap {
    /// The caller has checked that the visitor may read the configuration.
    pub fn of(context: &Context, focus: Focus) -> Self {
        let state = context.cluster.state();
        let indexes = context.decider.indexes(&state);
        Self::new(&paths(&state, &indexes.segments, &indexes.policies, focus))
    }

    fn new(all: &[Path]) -> Self {
        let shown = &all[..all.len().min(ROWS_MAX)];
        let sources = Side::new(all, |path| &path.sources);
        let destinations = Side::new(all, |path| &path.destinations);
        let mut left = Vec::new();
        let mut right = Vec::new();
        for (row, path) in shown.iter().enumerate() {
            left.extend(sources.rows(&path.sources).map(|from| Line::new(from, row, path)));
            right.extend(destinations.rows(&path.destinations).map(|to| Line::new(row, to, path)));
        }
        let columns = [
            Column { title: "Who", nodes: sources.nodes(Node::source), more: sources.more, lines: left },
            Column {
                title: "Policies",
                nodes: shown.iter().map(Node::policy).collect(),
                more: all.len() - shown.len(),
                lines: right,
            },
            Column {
                title: "Applications",
                nodes: destinations.nodes(Node::destination),
                more: destinations.more,
                lines: Vec::new(),
            },
        ];
        let rows = columns.iter().map(|column| column.nodes.len()).max().unwrap_or(0);
        Self { columns, height: rows * ROW_HEIGHT }
    }
}

/// The rows of an outer column, in the order of their policies so that few lines cross.
struct Side<'a, T> {
    shown: Vec<&'a T>,
    more: usize,
}

impl<'a, T: Ord> Side<'a, T> {
    fn new(all: &'a [Path], of: impl Fn(&'a Path) -> &'a BTreeSet<T>) -> Self {
        let mut seen = BTreeSet::new();
        let of_shown = all.iter().take(ROWS_MAX).flat_map(&of);
        let shown = Vec::from_iter(of_shown.filter(|it| seen.insert(*it)).take(ROWS_MAX));
        seen.extend(all.iter().flat_map(&of));
        Self { more: seen.len() - shown.len(), shown }
    }

    fn rows(&self, own: &BTreeSet<T>) -> impl Iterator<Item = usize> {
        self.shown.iter().enumerate().filter(|(_, it)| own.contains(it)).map(|(row, _)| row)
    }

    fn nodes(&self, node: impl Fn(&T) -> Node) -> Vec<Node> {
        self.shown.iter().map(|it| node(it)).collect()
    }
}

impl Node {
    fn plain(name: &str, link: Option<String>) -> Self {
        Self { name: name.to_owned(), link, class: "", description: String::new() }
    }

    fn source(source: &Source) -> Self {
        let page = |path, id: &selvedge_domain::Id| Some(link(path, &[("id", &id.to_string())]));
        match source {
            Source::All(name) => Self::plain(name, None),
            Source::Group(name) => Self::plain(name, Some(crate::group::link_to(name))),
            Source::User(name, id) => Self::plain(name, page("/console/people/user", id)),
            Source::Workload(name, id) => Self::plain(name, page("/console/people/workload", id)),
        }
    }

    fn destination(destination: &Destination) -> Self {
        match destination {
            Destination::All => Self::plain("All applications", None),
            Destination::Application(name) => Self::plain(name, Some(link("/console/applications", &[("name", name)]))),
        }
    }

    fn policy(path: &Path) -> Self {
        let names =
            |nodes: Vec<Self>| selvedge_domain::words::some_of(&Vec::from_iter(nodes.into_iter().map(|it| it.name)));
        let who = names(path.sources.iter().map(Self::source).collect());
        let what = names(path.destinations.iter().map(Self::destination).collect());
        let effect = if path.is_deny { "denies" } else { "allows" };
        let conditions = if path.is_conditional { ", under conditions" } else { "" };
        Self {
            class: class(path),
            description: format!("{effect} {who} access to {what}{conditions}"),
            ..Self::plain(&path.policy, Some(crate::editor::link_to(Kind::Policy, &path.policy)))
        }
    }
}

impl Line {
    fn new(from_row: usize, to_row: usize, path: &Path) -> Self {
        let [from, to] = [from_row, to_row].map(|row| row * ROW_HEIGHT + ROW_HEIGHT / 2);
        Self { path: format!("M0 {from}C50 {from} 50 {to} 100 {to}"), class: class(path) }
    }
}

fn class(path: &Path) -> &'static str {
    match (path.is_deny, path.is_conditional) {
        (false, false) => "allow",
        (false, true) => "allow conditional",
        (true, false) => "deny",
        (true, true) => "deny conditional",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_map_counts_what_it_leaves_out_and_draws_no_line_to_it() {
        let path = |number: usize| Path {
            policy: format!("p{number}"),
            is_deny: false,
            is_conditional: false,
            sources: [Source::Group("staff".to_owned())].into(),
            destinations: (0..2).map(|own| Destination::Application(format!("a{number}-{own}"))).collect(),
        };
        let map = AccessMap::new(&Vec::from_iter((0..20).map(path)));
        let sizes = map.columns.each_ref().map(|it| (it.nodes.len(), it.more, it.lines.len()));
        assert_eq!(sizes, [(1, 0, 12), (12, 8, 12), (12, 28, 0)]);
    }
}
