//! Finds the fewest groups that describe who uses what.
//!
//! **Source** A. Ene and others, "Fast exact and heuristic methods for role minimization problems" (SACMAT 2008): the
//! greedy heuristic, whose result [`search`] improves.

mod search;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Rows that all have the same columns: users and what each of them may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Rows, such as users.
    pub rows: BTreeSet<u32>,
    /// Columns, such as permissions.
    pub columns: BTreeSet<u32>,
}

/// Covers exactly these pairs of row and column with as few blocks as a bounded search finds.
pub fn cover(pairs: impl IntoIterator<Item = (u32, u32)>) -> Vec<Block> {
    let mut graph = Graph::default();
    pairs.into_iter().for_each(|(row, column)| graph.connect(row, column));
    let mut queue: BTreeSet<_> = [0, 1].into_iter().flat_map(|side| graph.places(side)).collect();
    let mut blocks = Vec::new();
    // The vertex with the fewest open pairs has the fewest ways to cover them.
    while let Some((_, _, side, vertex)) = queue.pop_first() {
        let open = graph.open[side][&vertex].clone();
        let alike = common(&graph.all[1 - side], &open);
        let shared = common(&graph.all[side], &alike);
        let (rows, columns) = if side == 0 { (alike, shared) } else { (shared, alike) };
        let touched = rows.iter().map(|row| (0, *row)).chain(columns.iter().map(|column| (1, *column)));
        let touched: Vec<(usize, u32)> = touched.collect();
        touched.iter().for_each(|(side, vertex)| {
            queue.remove(&graph.place(*side, *vertex));
        });
        for (row, column) in rows.iter().flat_map(|row| columns.iter().map(move |column| (row, column))) {
            graph.open[0].entry(*row).or_default().remove(column);
            graph.open[1].entry(*column).or_default().remove(row);
        }
        let left = touched.into_iter().filter(|(side, vertex)| !graph.open[*side][vertex].is_empty());
        queue.extend(left.map(|(side, vertex)| graph.place(side, vertex)));
        blocks.push(Block { rows, columns });
    }
    let greedy = without_needless(blocks);
    search::fewer(&graph.all, &greedy).map_or(greedy, without_needless)
}

/// Which rows and columns belong together: neighbours of each row (side 0) and each column (side 1).
#[derive(Default)]
struct Graph {
    all: [BTreeMap<u32, BTreeSet<u32>>; 2],
    /// Those that no block covers yet.
    open: [BTreeMap<u32, BTreeSet<u32>>; 2],
}

/// Order in which vertices are covered.
type Place = (usize, Reverse<usize>, usize, u32);

impl Graph {
    fn connect(&mut self, row: u32, column: u32) {
        for graph in [&mut self.all, &mut self.open] {
            graph[0].entry(row).or_default().insert(column);
            graph[1].entry(column).or_default().insert(row);
        }
    }

    fn place(&self, side: usize, vertex: u32) -> Place {
        (self.open[side][&vertex].len(), Reverse(self.all[side][&vertex].len()), side, vertex)
    }

    fn places(&self, side: usize) -> impl Iterator<Item = Place> {
        self.all[side].keys().map(move |vertex| self.place(side, *vertex))
    }
}

/// Neighbours that all these vertices share.
fn common(neighbours: &BTreeMap<u32, BTreeSet<u32>>, vertices: &BTreeSet<u32>) -> BTreeSet<u32> {
    let mut sets: Vec<&BTreeSet<u32>> = vertices.iter().map(|vertex| &neighbours[vertex]).collect();
    sets.sort_by_key(|set| set.len());
    let Some((first, others)) = sets.split_first() else { return BTreeSet::new() };
    first.iter().filter(|one| others.iter().all(|set| set.contains(one))).copied().collect()
}

/// Leaves out blocks whose pairs are all in others.
fn without_needless(blocks: Vec<Block>) -> Vec<Block> {
    let pairs = |block: &Block| -> Vec<(u32, u32)> {
        block.rows.iter().flat_map(|row| block.columns.iter().map(move |column| (*row, *column))).collect()
    };
    let mut times: BTreeMap<(u32, u32), usize> = BTreeMap::new();
    blocks.iter().flat_map(pairs).for_each(|pair| *times.entry(pair).or_default() += 1);
    let mut needed = Vec::new();
    for block in blocks {
        let own = pairs(&block);
        if own.iter().all(|pair| times[pair] > 1) {
            own.iter().for_each(|pair| *times.entry(*pair).or_default() -= 1);
        } else {
            needed.push(block);
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pairs(blocks: &[Block]) -> BTreeSet<(u32, u32)> {
        let of = |block: &Block| {
            let Block { rows, columns } = block.clone();
            rows.into_iter().flat_map(move |row| columns.clone().into_iter().map(move |column| (row, column)))
        };
        blocks.iter().flat_map(of).collect()
    }

    #[test]
    fn people_who_use_the_same_become_one_group() {
        let sales = (1..=5).flat_map(|user| [(user, 10), (user, 11)]);
        let everybody = (1..=9).map(|user| (user, 12));
        let blocks = cover(sales.chain(everybody));
        assert_eq!(blocks.len(), 2, "{blocks:?}");
        assert!(cover([]).is_empty());
    }

    #[test]
    fn six_people_who_each_lack_another_of_six_permissions_need_four_groups() {
        let given = (0..6).flat_map(|user| (0..6).filter(move |it| *it != user).map(move |it| (user, it)));
        assert_eq!(cover(given).len(), 4);
    }

    proptest! {
        #[test]
        fn exactly_the_given_pairs_are_covered(given in proptest::collection::btree_set((0u32..12, 0u32..12), 0..80)) {
            let blocks = cover(given.iter().copied());
            prop_assert_eq!(pairs(&blocks), given.clone());
            let rows: BTreeSet<u32> = given.iter().map(|(row, _)| *row).collect();
            let columns: BTreeSet<u32> = given.iter().map(|(_, column)| *column).collect();
            prop_assert!(blocks.len() <= rows.len() + columns.len());
        }
    }
}
