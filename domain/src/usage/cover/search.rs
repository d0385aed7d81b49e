//! Looks for a cover with fewer blocks than a given one. The same input always has the same result.
//!
//! Pairs are put into the first block that can take them. If those of one block stay together in the order, a round never
//! needs more blocks than the one before, and sometimes fewer.
//!
//! **Source** J. Culberson, "Iterated greedy graph coloring and the difficulty landscape" (1992); for the essential pairs,
//! R. Belohlavek and M. Trnecka, "From-below approximations in Boolean matrix factorization" (2015).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Block, common};

/// Lookups after which the search ends: about a second.
const STEPS_MAX: usize = 50_000_000;
/// One request may ask for thousands of small covers.
const STEPS_PER_PAIR_MAX: usize = 1_000;
/// Rounds without an improvement after which it ends.
const ROUNDS_IN_VAIN_MAX: usize = 200;

/// The columns of each row, and the rows of each column.
type Neighbours = [BTreeMap<u32, BTreeSet<u32>>; 2];
/// A row and a column.
type Pair = [u32; 2];

/// A block that is being filled.
struct Bin {
    pairs: Vec<Pair>,
    /// The rows and the columns that further pairs may have, sorted.
    allowed: [Vec<u32>; 2],
}

/// `None` if no smaller cover was found.
pub(super) fn fewer(all: &Neighbours, blocks: &[Block]) -> Option<Vec<Block>> {
    let graph = without_twins(all);
    let pairs: usize = all[0].values().map(BTreeSet::len).sum();
    let mut steps_left = STEPS_MAX.min(pairs * STEPS_PER_PAIR_MAX);
    let mut open = essential(&graph, &mut steps_left)?;
    let take = |block: &Block| {
        let pairs = block.rows.iter().flat_map(|row| block.columns.iter().map(|column| [*row, *column]));
        pairs.filter(|pair| open.remove(pair)).collect()
    };
    let mut groups: Vec<Vec<Pair>> = blocks.iter().map(take).filter(|group: &Vec<Pair>| !group.is_empty()).collect();
    let mut improved = 0;
    for round in 0_usize.. {
        match round % 4 {
            0 => groups.reverse(),
            2 => groups.sort_by_key(|group| Reverse(group.len())),
            _ => groups.sort_by_cached_key(|group| {
                crate::sha256(&[&group[0][0].to_be_bytes(), &group[0][1].to_be_bytes(), &round.to_be_bytes()])
            }),
        }
        let Some(next) = pack(&graph, &groups, &mut steps_left) else { break };
        if next.len() < groups.len() {
            improved = round;
        } else if round - improved >= ROUNDS_IN_VAIN_MAX {
            break;
        }
        groups = next;
    }
    let widest = |group: &Vec<Pair>| {
        let rows = common(&all[1], &group.iter().map(|[_, column]| *column).collect());
        Block { columns: common(&all[0], &rows), rows }
    };
    (groups.len() < blocks.len()).then(|| groups.iter().map(widest).collect())
}

/// Keeps one of all rows that have the same columns, and the other way round.
fn without_twins(all: &Neighbours) -> Neighbours {
    let kept = all.each_ref().map(|side| {
        let by_neighbours: BTreeMap<_, u32> = side.iter().map(|(vertex, neighbours)| (neighbours, *vertex)).collect();
        by_neighbours.into_values().collect::<BTreeSet<u32>>()
    });
    [0, 1].map(|side| kept[side].iter().map(|vertex| (*vertex, &all[side][vertex] & &kept[1 - side])).collect())
}

/// The pairs that need attention. If one row has all columns of another, the widest blocks of that other row include it.
fn essential(graph: &Neighbours, steps_left: &mut usize) -> Option<BTreeSet<Pair>> {
    let mut own = graph.clone();
    for side in [0, 1] {
        for (vertex, neighbours) in &graph[side] {
            let candidates = neighbours.iter().map(|other| graph[1 - side][other].len()).min()?;
            *steps_left = steps_left.checked_sub(candidates)?;
            for wider in common(&graph[1 - side], neighbours).iter().filter(|wider| *wider != vertex) {
                *steps_left = steps_left.checked_sub(neighbours.len())?;
                let left = own[side].get_mut(wider)?;
                neighbours.iter().for_each(|neighbour| _ = left.remove(neighbour));
            }
        }
    }
    let pairs = own[0].iter().flat_map(|(row, columns)| columns.iter().map(|column| [*row, *column]));
    Some(pairs.filter(|[row, column]| own[1][column].contains(row)).collect())
}

/// One round; `None` if the steps run out.
fn pack(graph: &Neighbours, groups: &[Vec<Pair>], steps_left: &mut usize) -> Option<Vec<Vec<Pair>>> {
    let mut bins: Vec<Bin> = Vec::new();
    for pair in groups.iter().flatten() {
        let allowed = [&graph[1][&pair[1]], &graph[0][&pair[0]]];
        let fits = |bin: &Bin| [0, 1].iter().all(|side| bin.allowed[*side].binary_search(&pair[*side]).is_ok());
        let at = bins.iter().position(fits).unwrap_or(bins.len());
        if at == bins.len() {
            bins.push(Bin { pairs: Vec::new(), allowed: allowed.map(|side| side.iter().copied().collect()) });
        }
        let bin = &mut bins[at];
        *steps_left = steps_left.checked_sub(at + bin.allowed[0].len() + bin.allowed[1].len())?;
        bin.pairs.push(*pair);
        for (before, allowed) in bin.allowed.iter_mut().zip(allowed) {
            before.retain(|vertex| allowed.contains(vertex));
        }
    }
    Some(bins.into_iter().map(|bin| bin.pairs).collect())
}
