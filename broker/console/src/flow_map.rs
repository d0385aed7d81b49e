//! A map of programs, with clients to the left of what they connect to.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_domain::agent::{Edge, Node, NodeKind};

/// Pairs of programs to draw, the first ones; more would be unreadable.
const LINES_MAX: usize = 60;
const COLUMNS_MAX: usize = 4;
const NAME_CHARS_MAX: usize = 22;
const BOX_WIDTH: usize = 168;
const BOX_HEIGHT: usize = 28;
const COLUMN_STEP: usize = 268;
const ROW_STEP: usize = 42;

/// The map, drawn as SVG.
#[derive(Template)]
#[template(path = "console/flow_map.html")]
pub(super) struct FlowMap {
    width: usize,
    height: usize,
    days: u64,
    boxes: Vec<Placed>,
    /// The path of each, and whether the policies permit it.
    lines: Vec<(String, bool)>,
    is_partial: bool,
}

impl HtmlSafe for FlowMap {}

struct Placed {
    name: String,
    label: String,
    class: &'static str,
    x: usize,
    y: usize,
}

impl FlowMap {
    pub fn new(edges: &[Edge], days: u64) -> Self {
        let (mut pairs, mut is_partial) = (BTreeMap::<(&Node, &Node), bool>::new(), false);
        for edge in edges.iter().filter(|edge| edge.to.kind != NodeKind::Closed && edge.from != edge.to) {
            if pairs.len() < LINES_MAX || pairs.contains_key(&(&edge.from, &edge.to)) {
                *pairs.entry((&edge.from, &edge.to)).or_insert(true) &= edge.permitted;
            } else {
                is_partial = true;
            }
        }
        let columns = columns(&pairs.keys().copied().collect::<Vec<_>>());
        let rows = columns.iter().map(Vec::len).max().unwrap_or_default();
        let mut places = BTreeMap::new();
        for (number, column) in columns.iter().enumerate() {
            let top = 2 + (rows - column.len()) * ROW_STEP / 2;
            places.extend(
                column.iter().enumerate().map(|(row, node)| (*node, (2 + number * COLUMN_STEP, top + row * ROW_STEP))),
            );
        }
        let line = |((from, to), permitted): (&(&Node, &Node), &bool)| {
            let ((x1, y1), (x2, y2)) = (places[from], places[to]);
            let (start, y1, y2) = (x1 + BOX_WIDTH, y1 + BOX_HEIGHT / 2, y2 + BOX_HEIGHT / 2);
            // One that leads back arrives from the right.
            let (bend, end) = if x2 > x1 { (x2 - 50, x2) } else { (x2 + BOX_WIDTH + 50, x2 + BOX_WIDTH) };
            (format!("M{start} {y1}C{} {y1} {bend} {y2} {end} {y2}", start + 50), *permitted)
        };
        Self {
            width: columns.len().saturating_sub(1) * COLUMN_STEP + BOX_WIDTH + 44,
            height: rows * ROW_STEP,
            days,
            lines: pairs.iter().map(line).collect(),
            boxes: places.iter().map(|(node, (x, y))| Placed::new(node, *x, *y)).collect(),
            is_partial,
        }
    }
}

impl Placed {
    fn new(node: &Node, x: usize, y: usize) -> Self {
        let (name, class) = match node.kind {
            NodeKind::Software => (node.name.clone(), "known"),
            NodeKind::Modified => (format!("{} (modified)", node.name.rsplit('/').next().unwrap_or_default()), "bad"),
            NodeKind::Unidentified => (format!("unknown on {}", node.name), "loose"),
            _ => (node.name.clone(), "loose"),
        };
        let is_long = name.chars().count() > NAME_CHARS_MAX;
        let label = if is_long { name.chars().take(NAME_CHARS_MAX - 1).chain(['…']).collect() } else { name };
        Self { name: node.name.clone(), label, class, x, y }
    }
}

/// Each column has the programs whose clients are all in earlier ones; the last has the rest.
fn columns<'a>(pairs: &[(&'a Node, &'a Node)]) -> Vec<Vec<&'a Node>> {
    let mut left: BTreeSet<&Node> = pairs.iter().flat_map(|(from, to)| [*from, *to]).collect();
    let mut columns: Vec<Vec<&Node>> = Vec::new();
    while !left.is_empty() {
        let waiting = |node: &Node| pairs.iter().filter(|(from, to)| *to == node && left.contains(from)).count();
        // In a cycle, each has a client that is not placed yet.
        let fewest = left.iter().map(|node| waiting(node)).min();
        let is_last = columns.len() + 1 == COLUMNS_MAX;
        let mut column: Vec<&Node> =
            left.iter().copied().filter(|node| is_last || Some(waiting(node)) == fewest).collect();
        // Next to their clients, so that few lines cross.
        let before = columns.last().cloned().unwrap_or_default();
        column.sort_by_cached_key(|node| before.iter().position(|client| pairs.contains(&(client, node))));
        left.retain(|node| !column.contains(node));
        columns.push(column);
    }
    columns
}
