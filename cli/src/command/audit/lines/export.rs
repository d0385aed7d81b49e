//! Reads a SIEM's export: lines of text, JSON documents or a CSV table, in UTF-8, UTF-16 or Windows-1252.
//!
//! Every guess here is safe, because seals decide: text that was misread does not match them.

use std::borrow::Cow;
use std::io::{BufRead, Cursor, Read};

use selvedge_proto::text_file;
use serde::de::IgnoredAny;

use super::search::{Found, Search};

/// How much of a file is examined to tell whether it is a table.
const HEAD_BYTES: u64 = 1 << 20;
const DELIMITERS: [u8; 4] = *b",;\t|";
/// The bytes 0x80 to 0x9F in Windows-1252. All others are as in Unicode.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Passes on each record in an export. Returns the number of lines with a record that is too damaged to be read.
pub(super) fn read(mut input: impl Read, take: &mut dyn FnMut(Found)) -> anyhow::Result<usize> {
    let mut start = Vec::new();
    input.by_ref().take(4).read_to_end(&mut start)?;
    // Without a byte order mark, a first line of only `{` is too short for `stream` to recognise UTF-16.
    if matches!(start[..], [_, 0, b'\n', 0]) {
        start = [&[0xff, 0xfe], &start[..]].concat();
    }
    let mut input = text_file::stream(Cursor::new(start).chain(input))?;
    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    anyhow::ensure!(!head.starts_with(b"\x1f\x8b"), "the file is compressed: unpack it with `gunzip`");
    anyhow::ensure!(
        !head.starts_with(b"PK\x03\x04"),
        "the file is a ZIP archive or a workbook: unpack it, or export CSV"
    );
    let end = if head.contains(&b'\r') && !head.contains(&b'\n') { b'\r' } else { b'\n' };
    let delimiter = delimiter(&head, end);
    let input = Cursor::new(head).chain(input);
    let mut search = Search::default();
    match delimiter {
        Some(delimiter) => table(rows(input, delimiter, end), &mut search, take)?,
        None => lines(input, end, &mut search, take)?,
    }
    search.finish()
}

/// The delimiter of a table with JSON in its cells; none for other files.
fn delimiter(head: &[u8], end: u8) -> Option<u8> {
    // CSV doubles quotation marks, which no JSON does.
    let is_doubled = |rest: &str| {
        let name = rest.trim_start().strip_prefix("\"\"");
        name.is_some_and(|name| name.starts_with(|c: char| c.is_alphanumeric() || c == '_' || c == '@'))
    };
    if !String::from_utf8_lossy(head).split('{').skip(1).any(is_doubled) {
        return None;
    }
    // With the wrong delimiter, objects are torn apart, or run into the next cell.
    let objects = |delimiter: &u8| {
        let is_object = |cell: &&[u8]| {
            let start = cell.iter().position(|byte| *byte == b'{');
            start.is_some_and(|start| serde_json::from_str::<IgnoredAny>(&text(&cell[start..])).is_ok())
        };
        let rows = rows(head, *delimiter, end).into_byte_records().flatten();
        rows.map(|row| row.iter().filter(is_object).count()).sum::<usize>()
    };
    DELIMITERS.into_iter().rev().max_by_key(objects)
}

fn rows<R: Read>(input: R, delimiter: u8, end: u8) -> csv::Reader<R> {
    let mut builder = csv::ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(delimiter).terminator(csv::Terminator::Any(end));
    builder.from_reader(input)
}

fn table(mut rows: csv::Reader<impl Read>, search: &mut Search, take: &mut dyn FnMut(Found)) -> anyhow::Result<()> {
    let filled = |cells: &[String]| cells.iter().filter(|cell| !cell.is_empty()).count();
    let mut header = Vec::new();
    let mut row = csv::ByteRecord::new();
    while rows.read_byte_record(&mut row)? {
        let cells: Vec<String> = row.iter().map(|cell| text(cell).trim().to_owned()).collect();
        let line = row.position().map_or(0, csv::Position::line) as usize;
        let found = search.row(line, &header, &cells);
        // A title may come first, but no row has more in it than the header.
        if found.is_empty() && filled(&cells) > filled(&header) {
            header = cells;
        }
        found.into_iter().for_each(&mut *take);
    }
    Ok(())
}

fn lines(input: impl BufRead, end: u8, search: &mut Search, take: &mut dyn FnMut(Found)) -> anyhow::Result<()> {
    let mut lines = input.split(end);
    let mut number = 0;
    while let Some(line) = lines.next() {
        number += 1;
        let mut whole = text(&line?).into_owned();
        if continues(&whole) {
            for line in lines.by_ref() {
                whole.push('\n');
                whole.push_str(&text(&line?));
            }
        }
        search.text(number, &whole, take);
    }
    Ok(())
}

/// Returns true if a line begins a JSON document of several lines.
fn continues(line: &str) -> bool {
    let line = line.trim_start_matches('\u{feff}').trim_start();
    // Brokers write a record on one line, so that one was cut off.
    line.starts_with(['{', '['])
        && !super::record::Record::may_begin(line)
        && serde_json::from_str::<IgnoredAny>(line).is_err_and(|error| error.is_eof())
}

/// Decodes UTF-8, or else Windows-1252.
pub(crate) fn text(bytes: &[u8]) -> Cow<'_, str> {
    let windows = |byte: &u8| match byte {
        0x80..=0x9f => WINDOWS_1252.chars().nth(usize::from(byte - 0x80)).unwrap_or(char::REPLACEMENT_CHARACTER),
        _ => char::from(*byte),
    };
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().map(windows).collect(), Cow::Borrowed)
}
