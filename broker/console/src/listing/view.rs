//! How a visitor has searched, filtered, sorted and paged the lists of a page. All of it is in the URL.

use axum::http::request::Parts;
use axum::http::{Method, Uri};

use crate::frame::link;

/// The numbers of rows on a page that a visitor can choose.
pub(crate) const PAGE_SIZES: [usize; 2] = [50, 200];

#[derive(Clone, Default)]
pub(crate) struct View {
    /// None for the answer to a form, to which no link leads back.
    path: Option<String>,
    query: Vec<(String, String)>,
}

impl View {
    pub fn of(request: &Parts) -> Self {
        if request.method == Method::GET { Self::at(&request.uri) } else { Self::default() }
    }

    pub(super) fn at(uri: &Uri) -> Self {
        let query = axum::extract::Query::try_from_uri(uri).map_or_else(|_| Vec::new(), |query| query.0);
        Self { path: Some(uri.path().to_owned()), query }
    }

    /// A parameter; empty if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.query.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value.trim())
    }

    /// The address of this page with other values for some parameters. An empty value removes one.
    pub fn with(&self, changes: &[(&str, &str)]) -> Option<String> {
        let mut query = Vec::from_iter(self.without(|name| changes.iter().any(|(changed, _)| *changed == name)));
        query.extend(changes.iter().copied().filter(|(_, value)| !value.is_empty()));
        Some(link(self.path.as_ref()?, &query).trim_end_matches('?').to_owned())
    }

    pub(super) fn without(&self, is_dropped: impl Fn(&str) -> bool) -> impl Iterator<Item = (&str, &str)> {
        let all = self.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        all.filter(move |(name, value)| !value.is_empty() && !is_dropped(name))
    }

    pub(super) fn page_size(&self) -> usize {
        self.get("rows").parse().ok().filter(|size| PAGE_SIZES.contains(size)).unwrap_or(PAGE_SIZES[0])
    }

    /// The number of rows before the page that a parameter names.
    pub(super) fn offset(&self, page: &str) -> usize {
        let number: u32 = self.get(page).parse().unwrap_or(1);
        number.saturating_sub(1) as usize * self.page_size()
    }
}
