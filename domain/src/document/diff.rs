//! Line-by-line differences between two texts.

use std::collections::BTreeSet;

/// Limit on the pairs of lines to compare. Larger texts are compared in one pass, in which a moved line lengthens the result.
const PAIRS_MAX: usize = 4_000_000;
/// Unchanged lines to show before and after a change in texts longer than [`SHORT_LINES_MAX`].
const AROUND: usize = 2;
/// Texts up to this length are shown whole: list items mean little without what they are items of.
const SHORT_LINES_MAX: usize = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sign {
    Same,
    Gone,
    New,
}

/// Merges the lines of `old` and `new`, prefixed with ` `, `-` or `+`; in long texts, omits unchanged lines far from any
/// change.
pub fn lines(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(crate::logo::abridged);
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    let marked = mark(&old, &new);
    let changed = |at: usize| marked.get(at).is_some_and(|(sign, _)| *sign != Sign::Same);
    if !marked.iter().any(|(sign, _)| *sign != Sign::Same) {
        return String::new();
    }
    let mut text = String::new();
    let mut skipping = false;
    for (at, (sign, line)) in marked.iter().enumerate() {
        let near = marked.len() <= SHORT_LINES_MAX || (at.saturating_sub(AROUND)..=at + AROUND).any(changed);
        if !near {
            skipping = true;
            continue;
        }
        if std::mem::take(&mut skipping) && !text.is_empty() {
            text.push_str("  ...\n");
        }
        let sign = match sign {
            Sign::Same => ' ',
            Sign::Gone => '-',
            Sign::New => '+',
        };
        text.extend([sign.to_string().as_str(), " ", line, "\n"]);
    }
    text
}

/// The lines to remove from `old`, and those to add, to get `new`.
pub(crate) fn removed_and_added<'a>(old: &[&'a str], new: &[&'a str]) -> [Vec<&'a str>; 2] {
    let first = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[first..], &new[first..]);
    let last = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let marked = mark(&old[..old.len() - last], &new[..new.len() - last]);
    [Sign::Gone, Sign::New].map(|wanted| marked.iter().filter(|(sign, _)| *sign == wanted).map(|it| it.1).collect())
}

/// Marks each line as unchanged, removed or added, using the longest common subsequence.
fn mark<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(Sign, &'a str)> {
    if old.len().saturating_mul(new.len()) > PAIRS_MAX {
        let known: BTreeSet<&str> = old.iter().copied().collect();
        return merge(old, new, |_, j| known.contains(new[j]));
    }
    let width = new.len() + 1;
    let mut common = vec![0_u32; (old.len() + 1) * width];
    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i * width + j] = if old[i] == new[j] {
                common[(i + 1) * width + j + 1] + 1
            } else {
                common[(i + 1) * width + j].max(common[i * width + j + 1])
            };
        }
    }
    merge(old, new, |i, j| common[(i + 1) * width + j] >= common[i * width + j + 1])
}

/// Where `old[i]` and `new[j]` differ, `is_gone(i, j)` chooses between removing the former and adding the latter.
fn merge<'a>(old: &[&'a str], new: &[&'a str], is_gone: impl Fn(usize, usize) -> bool) -> Vec<(Sign, &'a str)> {
    let (mut i, mut j, mut marked) = (0, 0, Vec::new());
    while i < old.len() || j < new.len() {
        if i < old.len() && j < new.len() && old[i] == new[j] {
            marked.push((Sign::Same, old[i]));
            (i, j) = (i + 1, j + 1);
        } else if j == new.len() || (i < old.len() && is_gone(i, j)) {
            marked.push((Sign::Gone, old[i]));
            i += 1;
        } else {
            marked.push((Sign::New, new[j]));
            j += 1;
        }
    }
    marked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_line_is_shown_between_its_neighbours() {
        assert_eq!(lines("a\nb\nc\nd\n", "a\nb\nx\nd\n"), "  a\n  b\n- c\n+ x\n  d\n");
        assert_eq!(lines("", "a\nb\n"), "+ a\n+ b\n");
        assert_eq!(lines("a\n", "a\n"), "");
    }

    #[test]
    fn distant_changes_are_separated_by_an_ellipsis() {
        let old: String = (0..60).map(|n| format!("{n}\n")).collect();
        let new = old.replace("\n1\n", "\none\n").replace("\n58\n", "\nlast but one\n");
        let text = lines(&old, &new);
        assert_eq!(text.matches("  ...\n").count(), 1);
        assert!(text.contains("- 1\n+ one\n") && text.contains("- 58\n+ last but one\n"), "{text}");
    }

    #[test]
    fn changing_two_members_of_a_large_group_shows_only_those() {
        let old: String = (0..10_000).map(|n| format!("{n}\n")).collect();
        let text = lines(&old, &(old.replace("\n7\n", "\n") + "ann\n"));
        assert_eq!(Vec::from_iter(text.lines().filter(|line| !line.starts_with(' '))), ["- 7", "+ ann"]);
    }
}
