//! The values in a list, and how each kind looks and sorts.

use askama::Template;
use askama::filters::HtmlSafe;
use selvedge_broker_web::sorting::SortKey;
use selvedge_domain::device::is_recent;
use selvedge_domain::words::span;

use crate::frame::moment;

const CHIPS_MAX: usize = 3;
/// Shorter words are never broken across lines.
const WORD_CHARS_MAX: usize = 32;

/// A list of cells from anything that converts to one.
macro_rules! cells {
    ($($cell:expr),* $(,)?) => { vec![$($crate::listing::Cell::from($cell)),*] };
}
pub(crate) use cells;

#[derive(Clone, Default, Template)]
#[template(path = "console/cell.html")]
pub(crate) struct Cell {
    /// What a search looks at.
    pub text: String,
    style: Style,
    /// Sorts the cell instead of its text.
    number: Option<u64>,
    /// Labels after the text.
    tags: Vec<&'static str>,
}

impl HtmlSafe for Cell {}

#[derive(Clone, Default)]
enum Style {
    #[default]
    Text,
    Code,
    Amount,
    /// With the exact time.
    Time(String),
    Status(Tone),
    Chips(Vec<String>),
}

/// The colour of a status.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Bad,
    Waiting,
    Off,
    Good,
}

impl Cell {
    pub fn code(text: String) -> Self {
        Self { style: Style::Code, ..text.into() }
    }

    /// A quantity with its unit.
    pub fn amount(number: u64, text: String) -> Self {
        Self { style: Style::Amount, number: Some(number), ..text.into() }
    }

    pub fn count(number: usize) -> Self {
        Self::amount(number as u64, number.to_string())
    }

    /// The time until an expiry.
    pub fn time_left(left_ms: Option<u64>) -> Self {
        Self { number: Some(left_ms.unwrap_or(u64::MAX)), ..left_ms.map_or_else(|| "Never".to_owned(), span).into() }
    }

    /// Sightings are recorded about once an hour.
    pub fn last_seen(at_ms: Option<u64>, now_ms: u64) -> Self {
        let Some(at_ms) = at_ms else { return Self::default() };
        let text = match is_recent(at_ms, now_ms) {
            true => "Within the last hour".to_owned(),
            false => format!("{} ago", span(now_ms.saturating_sub(at_ms))),
        };
        Self { style: Style::Time(moment(at_ms)), number: Some(at_ms), ..text.into() }
    }

    pub fn status(tone: Tone, text: impl Into<String>) -> Self {
        Self { style: Style::Status(tone), ..text.into().into() }
    }

    pub fn chips(names: Vec<String>) -> Self {
        Self { text: names.join(", "), style: Style::Chips(names), ..Self::default() }
    }

    pub fn tagged(mut self, applies: bool, tag: &'static str) -> Self {
        self.tags.extend(applies.then_some(tag));
        self
    }

    pub(super) fn is_amount(&self) -> bool {
        matches!(self.style, Style::Amount)
    }

    pub(super) fn sort_key(&self) -> SortKey {
        self.number.map_or_else(|| SortKey::text(&self.text), SortKey::Number)
    }

    /// What a filter on its column can choose.
    pub(super) fn values(&self) -> Vec<&str> {
        match &self.style {
            Style::Chips(names) => names.iter().map(String::as_str).collect(),
            _ => Vec::from_iter((!self.text.is_empty()).then_some(self.text.as_str())),
        }
    }

    /// Its classes in the style sheet.
    pub(super) fn class(&self) -> &'static str {
        match self.text.split(' ').any(|word| word.chars().count() > WORD_CHARS_MAX) {
            _ if self.text.is_empty() => "none",
            _ if self.is_amount() => "n",
            true => "long",
            false => "",
        }
    }
}

impl Tone {
    fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Waiting => "waiting",
            Self::Off => "off",
            Self::Good => "good",
        }
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self { text, ..Self::default() }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}
