//! Reads users from pasted addresses, or from a table as spreadsheets save or copy it.

use selvedge_api::import_columns::{ColumnMeaning as Column, ImportColumn};
use selvedge_api::invitations::UserImport;
use selvedge_broker_audit::clipped;
use selvedge_broker_context::spelling::composed;
use selvedge_domain::end_date;
use selvedge_domain::limits::{GROUP_CHANGES_MAX, INVITATIONS_MAX, NAME_CHARS_MAX};
use selvedge_domain::name::is_invisible;
use selvedge_domain::words::some_of;
use selvedge_proto::text_file::with_unix_lines;

use super::{columns, date, status};

/// Lines that are searched for the header row: a title may precede it.
const TITLE_LINES_MAX: usize = 20;
const COLUMNS_MAX: usize = 1_000;
const CHARS_MAX: usize = NAME_CHARS_MAX * 2;

#[derive(Default)]
pub(super) struct List {
    /// Each with its line, counted from 1.
    pub rows: Vec<(usize, Result<Person, Error>)>,
    /// What was ignored.
    pub notes: Vec<String>,
    pub columns: Vec<ImportColumn>,
}

#[derive(Clone)]
pub(super) struct Person {
    pub user_name: String,
    pub display_name: String,
    pub groups: Vec<String>,
    /// 0 for no end date.
    pub expires_ms: u64,
}

/// What is wrong with a row, or with the whole list.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the list has no users")]
    Empty,
    #[error("the list has more than {} users: split it", INVITATIONS_MAX)]
    TooManyUsers,
    #[error("a user can join at most {} groups at once", GROUP_CHANGES_MAX)]
    TooManyGroups,
    #[error("a table can have at most {} columns", COLUMNS_MAX)]
    TooManyColumns,
    #[error("the table has no column `{0}`")]
    NoColumn(String),
    #[error("one column must be read as `email` or `user_name`")]
    NoUserColumn,
    #[error("the email address or user name is missing")]
    NoName,
    #[error("`{0}` is not an email address")]
    Address(String),
    #[error("`{0}` is not an email address; a table needs a header row, such as `Email,Name,Groups`")]
    NoHeader(String),
    #[error("a name is longer than {} characters", CHARS_MAX)]
    TooLong,
    #[error("`{0}` must not contain the character {1:?}")]
    Character(String, char),
    /// The row is skipped, and the others are imported.
    #[error("`{user}` is not invited, because `{column}` is `{value}`: empty that cell to invite them")]
    Inactive { user: String, column: String, value: String },
    #[error("a quotation mark is not closed")]
    Quote,
    #[error("more cells than the header row has: put quotation marks around a cell that contains `{0}`")]
    TooWide(char),
    #[error("cannot read the table: {0}")]
    Csv(#[from] csv::Error),
    #[error(transparent)]
    EndDate(#[from] end_date::Invalid),
    #[error("`{0}` could have the day or the month first: format the column as YYYY-MM-DD")]
    AmbiguousDate(String),
}

struct Header {
    /// Counted from 1.
    line: usize,
    separator: u8,
    titles: csv::StringRecord,
    columns: Vec<Column>,
}

pub(super) fn read(request: &UserImport, now_ms: u64) -> Result<List, Error> {
    let text = with_unix_lines(composed(&request.list).replace('\u{feff}', ""));
    let common = add_groups(Vec::new(), &composed(&request.groups.join(",")))?;
    let chosen = &request.columns;
    if chosen.len() > COLUMNS_MAX {
        return Err(Error::TooManyColumns);
    }
    let header = (1..=TITLE_LINES_MAX).zip(text.lines()).find_map(|(line, text)| Header::new(line, text, chosen));
    let titles = || header.iter().flat_map(|header| &header.titles);
    if let Some(unknown) = chosen.iter().find(|it| !titles().any(|title| columns::is_same(title, &it.title))) {
        return Err(if header.is_some() { Error::NoColumn(clipped(&unknown.title)) } else { Error::NoUserColumn });
    }
    let list = match header {
        Some(header) => header.table(&text, &common, now_ms)?,
        None => pasted(&text, &common)?,
    };
    if list.rows.is_empty() { Err(Error::Empty) } else { Ok(list) }
}

impl List {
    fn push(&mut self, line: usize, person: Result<Person, Error>) -> Result<(), Error> {
        self.rows.push((line, person));
        if self.rows.len() > INVITATIONS_MAX { Err(Error::TooManyUsers) } else { Ok(()) }
    }
}

impl Header {
    fn new(line: usize, text: &str, chosen: &[ImportColumn]) -> Option<Self> {
        let split = |separator: u8| Some((separator, reader(text, separator).into_records().next()?.ok()?));
        let (separator, titles) = b"|\t;,".iter().copied().filter_map(split).max_by_key(|(_, titles)| titles.len())?;
        if text.contains('@') || titles.len() > COLUMNS_MAX {
            return None;
        }
        let columns = columns::meanings(&Vec::from_iter(&titles), chosen)?;
        Some(Self { line, separator, titles, columns })
    }

    fn table(&self, text: &str, common: &[String], now_ms: u64) -> Result<List, Error> {
        let titled = self.titles.iter().zip(&self.columns).filter(|(title, _)| !title.is_empty());
        let columns =
            titled.clone().map(|(title, meaning)| ImportColumn { title: title.to_owned(), meaning: *meaning });
        let mut list = List { columns: columns.collect(), ..List::default() };
        let ignored = titled.filter(|(_, column)| **column == Column::Ignored);
        let ignored: Vec<String> = ignored.map(|(title, _)| format!("`{}`", clipped(title))).collect();
        list.notes.extend((!ignored.is_empty()).then(|| format!("ignored columns: {}", some_of(&ignored))));
        if text.lines().take(self.line).any(|line| line.contains('@')) {
            list.notes.push(format!("ignored everything above the header row on line {}", self.line));
        }
        let body = text.splitn(self.line + 1, '\n').nth(self.line).unwrap_or_default();
        let has_odd_quotes = body.matches('"').count() % 2 == 1;
        for record in reader(body, self.separator).into_records() {
            let record = record?;
            // Exports that were appended to each other repeat the header row.
            if record.iter().all(str::is_empty) || record.iter().eq(self.titles.iter()) {
                continue;
            }
            let (line, at) = record.position().map_or((1, 0), |it| (it.line() as usize, it.byte() as usize));
            // The position of a record is that of the empty lines before it.
            let empty = body.bytes().skip(at).take_while(|byte| *byte == b'\n').count();
            let is_open = has_odd_quotes && record.iter().any(|cell| cell.contains('\n'));
            list.push(
                self.line + line + empty,
                if is_open { Err(Error::Quote) } else { self.row(&record, common, now_ms) },
            )?;
        }
        Ok(list)
    }

    fn row(&self, record: &csv::StringRecord, common: &[String], now_ms: u64) -> Result<Person, Error> {
        if record.iter().skip(self.columns.len()).any(|cell| !cell.is_empty()) {
            return Err(Error::TooWide(self.separator.into()));
        }
        let cell = |wanted: Column| {
            let cells = record.iter().zip(&self.columns).filter(|(_, column)| **column == wanted);
            cells.map(|(cell, _)| unquoted(cell)).collect::<Vec<_>>().join(",")
        };
        let (email, user_name) = (cell(Column::Email), cell(Column::UserName));
        let mut ends_ms = Vec::new();
        for ((value, title), column) in record.iter().map(unquoted).zip(&self.titles).zip(&self.columns) {
            let is_active = match column {
                Column::Status => status::is_active(value),
                Column::Disabled => status::is_no(value),
                Column::AccountExpiry => !date::has_begun(value, now_ms),
                _ => true,
            };
            if !is_active {
                let user = clipped(if email.is_empty() { &user_name } else { &email });
                return Err(Error::Inactive { user, column: clipped(title), value: clipped(value) });
            }
            match (column, value) {
                (_, "" | selvedge_api::end_dates::NEVER) => {}
                (Column::EndDate, _) => ends_ms.push(date::parse(value)),
                (Column::AccountExpiry, _) => ends_ms.extend(date::parse_expiry(value).transpose()),
                _ => {}
            }
        }
        let expires_ms = ends_ms.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().min().unwrap_or(0);
        let mut name = cell(Column::Name);
        if name.is_empty() {
            name = format!("{} {}", cell(Column::FirstName), cell(Column::LastName));
        }
        let groups = add_groups(common.to_vec(), &cell(Column::Groups))?;
        let named = match email.as_str() {
            // Next to addresses, a short login name is no substitute for one.
            "" if self.columns.contains(&Column::Email) && !user_name.contains('@') => Err(Error::NoName),
            "" => person(&user_name, &name, groups),
            email if email.contains('@') => person(email, &name, groups),
            email => Err(Error::Address(clipped(email))),
        };
        Ok(Person { expires_ms, ..named? })
    }
}

/// Reads addresses as mail programs copy them: `ann@example.com, "Ray, Bob" <bob@example.com>`.
fn pasted(text: &str, groups: &[String]) -> Result<List, Error> {
    let mut list = List::default();
    for (line, text) in (1..).zip(text.lines()) {
        // Outlook separates by semicolons, and does not quote `Ray, Bob`.
        let splits_at_commas = !text.contains(">;");
        let mut is_quoted = false;
        let is_separator = |c: char| {
            is_quoted ^= c == '"';
            !is_quoted && (matches!(c, ';' | '\t') || (c == ',' && splits_at_commas))
        };
        for item in text.split(is_separator).flat_map(|item| item.split_inclusive('>')).map(str::trim) {
            let named = item.strip_suffix('>').and_then(|item| item.split_once('<'));
            let (name, addresses) = named.map_or(("", unquoted(item)), |(name, address)| (unquoted(name), address));
            let hides_address = name.contains('@') && !name.eq_ignore_ascii_case(addresses);
            if hides_address || addresses.split_whitespace().any(|word| !word.contains('@')) {
                list.push(line, Err(Error::NoHeader(clipped(item))))?;
                break;
            }
            for address in addresses.split_whitespace() {
                list.push(line, person(address, name, groups.to_vec()))?;
            }
        }
    }
    Ok(list)
}

fn person(user_name: &str, display_name: &str, groups: Vec<String>) -> Result<Person, Error> {
    let user_name = user_name.trim_start_matches("mailto:").to_owned();
    let display_name = display_name.split_whitespace().collect::<Vec<_>>().join(" ");
    if user_name.is_empty() {
        return Err(Error::NoName);
    }
    check_text(&user_name, "/,;\u{200c}\u{200d}")?;
    check_text(&display_name, "")?;
    if let Some((local, domain)) = user_name.split_once('@') {
        let is_label = |label: &str| !label.is_empty() && label.chars().all(|c| c.is_alphanumeric() || c == '-');
        let is_local = !local.is_empty() && !local.contains(|c: char| c.is_whitespace() || "<>()[]\\:\"“”".contains(c));
        if !(is_local && domain.contains('.') && domain.split('.').all(is_label)) {
            return Err(Error::Address(user_name));
        }
    }
    Ok(Person { user_name, display_name, groups, expires_ms: 0 })
}

fn add_groups(mut groups: Vec<String>, cell: &str) -> Result<Vec<String>, Error> {
    for name in cell.split([',', ';', '|', '\n']).map(str::trim).filter(|name| !name.is_empty()) {
        check_text(name, "")?;
        if !groups.iter().any(|other| other.eq_ignore_ascii_case(name)) {
            groups.push(name.to_owned());
        }
        if groups.len() > GROUP_CHANGES_MAX {
            return Err(Error::TooManyGroups);
        }
    }
    Ok(groups)
}

fn check_text(text: &str, forbidden: &str) -> Result<(), Error> {
    if text.chars().count() > CHARS_MAX {
        return Err(Error::TooLong);
    }
    let wrong = text.chars().find(|c| is_invisible(*c) || *c == char::REPLACEMENT_CHARACTER || forbidden.contains(*c));
    wrong.map_or(Ok(()), |wrong| Err(Error::Character(text.replace(is_invisible, ""), wrong)))
}

fn unquoted(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text)
}

fn reader(text: &str, separator: u8) -> csv::Reader<&[u8]> {
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(separator).has_headers(false).flexible(true).trim(csv::Trim::All).from_reader(text.as_bytes())
}
