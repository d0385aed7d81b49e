//! Sorts long lists, and cuts a page out of them.

use selvedge_broker_context::Problem;

/// What a row is sorted by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SortKey {
    /// A count, a time or a rank.
    Number(u64),
    /// See [`SortKey::text`].
    Text(String),
}

impl SortKey {
    /// Ignores case, and puts `web2` before `web10`.
    pub fn text(text: &str) -> Self {
        const DIGITS: usize = 20;
        let mut key = String::with_capacity(text.len());
        let lower = Vec::from_iter(text.chars().flat_map(char::to_lowercase));
        for run in lower.chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit()) {
            if run[0].is_ascii_digit() {
                key.extend(std::iter::repeat_n('0', DIGITS.saturating_sub(run.len())));
            }
            key.extend(run);
        }
        Self::Text(key)
    }
}

/// The name of a field, and the direction.
#[derive(Clone, Copy, Debug)]
pub struct Order<'a> {
    /// The field to sort by.
    pub field: &'a str,
    /// Written as `-` before the field.
    pub is_descending: bool,
}

impl<'a> Order<'a> {
    /// Reads `name` or `-name`.
    pub fn parse(text: &'a str) -> Self {
        let field = text.strip_prefix('-');
        Self { field: field.unwrap_or(text), is_descending: field.is_some() }
    }

    /// Sorts rows by their keys. Equal rows keep their order.
    pub fn sort<R>(self, rows: &mut [(SortKey, R)]) {
        rows.sort_by(|(one, _), (other, _)| if self.is_descending { other.cmp(one) } else { one.cmp(other) });
    }

    /// The rows of one page, and the number of rows on all pages.
    pub(crate) fn page<R>(self, mut rows: Vec<(SortKey, R)>, offset: usize, limit: usize) -> (Vec<R>, usize) {
        self.sort(&mut rows);
        let total = rows.len();
        (rows.into_iter().skip(offset).take(limit).map(|(_, row)| row).collect(), total)
    }

    /// The error for a field that is not among these.
    pub(crate) fn unknown(fields: &str) -> Problem {
        Problem::invalid(format!("`sort` must be one of {fields}, with `-` before it for descending order"))
    }

    /// Reads the parameters of a list that is paged either by `after` or by `sort` and `offset`.
    pub(crate) fn of_query(sort: Option<&'a str>, offset: usize, has_after: bool) -> Result<Option<Self>, Problem> {
        match sort {
            Some(_) if has_after => Err(Problem::invalid("with `sort`, use `offset` instead of `after`")),
            None if offset > 0 => Err(Problem::invalid("`offset` needs `sort`")),
            sort => Ok(sort.map(Self::parse)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_numbers_in_names_and_ignore_case() {
        let rows = || Vec::from(["web10", "Web2", "", "db", "web2"].map(|name| (SortKey::text(name), name)));
        assert_eq!(Order::parse("name").page(rows(), 1, 9), (vec!["db", "Web2", "web2", "web10"], 5));
        assert_eq!(Order::parse("-name").page(rows(), 0, 2), (vec!["web10", "Web2"], 5));
    }
}
