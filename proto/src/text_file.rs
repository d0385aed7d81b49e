//! Text as other programs save it: UTF-8, or UTF-16 (called Unicode on Windows), with or without byte order marks.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use zeroize::Zeroizing;

/// Size limit of tokens, keys, certificates and configuration files.
pub const BYTES_MAX: u64 = 4 << 20;
const MARK: char = '\u{feff}';

/// Bytes are not text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct Error {
    /// The first line that cannot be decoded, counted from 1.
    pub line: usize,
    /// The likely cause, and the cure.
    pub why: &'static str,
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads and [decodes](decode) a file.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&Zeroizing::new(read_bytes(path, BYTES_MAX)?))?)
}

/// Reads a file that a user has named, which may be a device without an end.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    // A buffer that grows would leave copies of a secret behind.
    let mut bytes = Vec::with_capacity(file.metadata()?.len().min(bytes_max) as usize + 1);
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the file is larger than {} MiB", bytes_max >> 20),
        ));
    }
    Ok(bytes)
}

/// Decodes text, and removes byte order marks: concatenated files also have them in the middle. Line endings stay.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    let mut text = match unit_of(bytes) {
        Some(unit) => utf16(bytes, unit)?,
        None => utf8(bytes)?.to_owned(),
    };
    text.truncate(text.trim_end_matches('\0').len());
    if let Some(at) = text.find('\0') {
        let why = "contains a zero byte, as binary files and mixed encodings do: save the file as UTF-8";
        return Err(Error { line: line_after(&text.as_bytes()[..at]), why });
    }
    if text.contains(MARK) {
        text.retain(|c| c != MARK);
    }
    Ok(text)
}

/// Returns true if bytes begin with a byte order mark.
pub fn has_mark(bytes: &[u8]) -> bool {
    matches!(bytes, [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Ends every line with `\n` alone.
pub fn with_unix_lines(text: String) -> String {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text }
}

/// Reads an environment variable that a shell may have filled from a file, as in `TOKEN=$(cat token.txt)`; `None` if it is
/// not set.
pub fn variable(name: &str) -> Option<Result<String, Error>> {
    std::env::var_os(name).map(|value| substituted(&Zeroizing::new(value.into_encoded_bytes())))
}

/// Returns input of any size as UTF-8, without the byte order mark at its start. Invalid UTF-8 is passed on.
pub fn stream<'a>(input: impl Read + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut input = BufReader::new(input);
    let mut start = Vec::new();
    // A terminal may have no more than one line.
    input.by_ref().take(4).read_until(b'\n', &mut start)?;
    let unit = unit_of(&start);
    if has_mark(&start) {
        start.drain(..if unit.is_some() { 2 } else { 3 });
    }
    let input = io::Cursor::new(start).chain(input);
    Ok(match unit {
        Some(unit) => Box::new(BufReader::new(Utf16 { input, unit, decoded: io::Cursor::default() })),
        None => Box::new(input),
    })
}

/// Reads one code unit of UTF-16.
type Unit = fn([u8; 2]) -> u16;

fn unit_of(bytes: &[u8]) -> Option<Unit> {
    match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn utf16(bytes: &[u8], unit: Unit) -> Result<String, Error> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(bytes.len());
    let wrong = |text: &str| Error {
        line: line_after(text.as_bytes()),
        why: "neither UTF-8 nor UTF-16: save the file as UTF-8",
    };
    for decoded in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.push(decoded.map_err(|_| wrong(&text))?);
    }
    // Tools that work on bytes end the last line with one byte.
    if matches!(rest, [] | [b'\n']) { Ok(text) } else { Err(wrong(&text)) }
}

fn utf8(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|error| Error {
        line: line_after(&bytes[..error.valid_up_to()]),
        why: "not UTF-8, but possibly Windows-1252 or Latin-1: save the file as UTF-8",
    })
}

fn line_after(before: &[u8]) -> usize {
    before.split(|byte| *byte == b'\n').count()
}

/// Shells drop the zero bytes of UTF-16, which leaves its mark in front of ASCII.
fn substituted(bytes: &[u8]) -> Result<String, Error> {
    match bytes {
        [0xff, 0xfe, rest @ ..] | [0xfe, 0xff, rest @ ..] if rest.is_ascii() => decode(rest),
        _ => utf8(bytes).map(|text| text.replace(MARK, "")),
    }
}

struct Utf16<R> {
    input: R,
    unit: Unit,
    decoded: io::Cursor<Vec<u8>>,
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            let mut bytes = Vec::new();
            self.input.by_ref().take(8_192).read_to_end(&mut bytes)?;
            let is_half_a_pair = |last: &[u8; 2]| (0xd800..0xdc00).contains(&(self.unit)(*last));
            if bytes.last_chunk().is_some_and(is_half_a_pair) {
                self.input.by_ref().take(2).read_to_end(&mut bytes)?;
            }
            let text =
                utf16(&bytes, self.unit).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.why))?;
            self.decoded = io::Cursor::new(text.into_bytes());
        }
        self.decoded.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("{MARK}{text}");
        let utf16 = |text: &str, of: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(of).collect::<Vec<u8>>();
        let all = |text: &str| [text.into(), utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)];
        [all(text), all(&marked)].concat()
    }

    #[test]
    fn text_is_the_same_in_every_encoding_whether_read_at_once_or_as_a_stream() {
        // Five units to a line, so that pairs of surrogates fall on the edge of a chunk.
        let text = "aü💻\n".repeat(6_000);
        for bytes in encodings(&text) {
            assert_eq!(decode(&bytes).unwrap(), text);
            assert_eq!(io::read_to_string(stream(&bytes[..]).unwrap()).unwrap(), text);
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode("\u{feff}a\n\u{feff}b\n".as_bytes()).unwrap(), "a\nb\n");
        assert_eq!(with_unix_lines("a\r\nb\rc\n".to_owned()), "a\nb\nc\n");
    }

    #[test]
    fn what_is_not_text_is_refused_with_its_line() {
        for (bytes, line, why) in [
            (&b"a\nb\xfcro\n"[..], 2, "Windows-1252"),
            (b"a = 1\nb\0=\x002\0", 2, "mixed encodings"),
            (b"\xff\xfe\0\0a\0\0\0", 1, "zero byte"),
            (b"\xff\xfea\0\n\0b", 2, "neither"),
            (b"\xff\xfea\0\0\xd8a\0", 1, "neither"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert!(error.line == line && error.why.contains(why), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn a_variable_that_a_shell_has_filled_from_a_file_has_no_mark() {
        for mut bytes in encodings("svt_abc") {
            bytes.retain(|byte| *byte != 0);
            assert_eq!(substituted(&bytes).unwrap(), "svt_abc");
        }
        assert!(substituted(b"\xff\xfeb\xfcro").is_err());
    }

    #[cfg(unix)]
    #[test]
    fn a_file_without_an_end_is_refused() {
        assert_eq!(read(Path::new("/dev/zero")).unwrap_err().to_string(), "the file is larger than 4 MiB");
    }
}
