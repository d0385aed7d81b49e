//! Writes CSV in which spreadsheets find no formula.

/// Begins a file, so that spreadsheets read it as UTF-8.
pub const BOM: &str = "\u{feff}";

/// One row, with its line ending. Every cell is quoted, and control characters become spaces.
pub fn line(cells: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    cells.into_iter().map(|text| cell(text.as_ref())).collect::<Vec<_>>().join(",") + "\r\n"
}

fn cell(text: &str) -> String {
    let mut cell = String::from('"');
    // In locales that separate by semicolons, a spreadsheet starts a new cell at each, despite the quotes.
    for part in text.replace(char::is_control, " ").split_inclusive(';') {
        if part.trim_start_matches(|c: char| c.is_whitespace() || c == '"').starts_with(['=', '+', '-', '@']) {
            cell.push('\'');
        }
        cell.push_str(&part.replace('"', "\"\""));
    }
    cell + "\""
}

#[cfg(test)]
mod tests {
    #[test]
    fn formulas_become_text() {
        let line = super::line(["=1", "\t@a", "a;-1", "a \"b\"\n", ""]);
        assert_eq!(line.trim_end(), r#""'=1","' @a","a;'-1","a ""b"" ","""#);
    }
}
