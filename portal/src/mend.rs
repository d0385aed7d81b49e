//! Rewrites the sloppy HTTP/1 responses that browsers accept into ones that a strict parser does.
//!
//! **Invariant:** only a line feed ends a line, and no other control character is passed on in a head.
//! **Invariant:** a response has at most one header that frames it, and one with different lengths is refused.
//!
//! **Source** RFC 9112, sections 2.2, 5 and 6.3.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use hyper::header::{self, HeaderName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes of a response's head, as in Chromium.
pub(super) const HEAD_BYTES_MAX: usize = 256 * 1024;
/// Room that is reserved for a mended head.
const HEAD_BYTES_USUAL: usize = 512;
const HEADERS_USUAL: usize = 16;
/// Header lines of a response.
pub(super) const HEADERS_MAX: usize = 2_000;
/// Stray bytes before the status line, such as a byte order mark.
const STRAY_BYTES_MAX: usize = 4;

/// Why a response is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Invalid {
    #[error("the response is TLS")]
    Tls,
    #[error("the response is HTTP/2")]
    Http2,
    #[error("the response has no valid status line")]
    Status,
    #[error("the headers of the response are too large")]
    TooLarge,
    #[error("the response has different values for `Content-Length`")]
    Lengths,
    #[error("a chunk of the response is malformed")]
    Chunk,
    #[error("more data follows the response")]
    Surplus,
}

impl From<Invalid> for io::Error {
    fn from(invalid: Invalid) -> Self {
        Self::new(io::ErrorKind::InvalidData, invalid)
    }
}

/// A connection to an application, from which only well-formed responses are read.
pub(super) struct Mended<S> {
    stream: S,
    mender: Mender,
    /// Mended, but not passed on yet.
    ready: Bytes,
    /// If true, each request is written at once, so whatever is written asks for another response.
    is_reused: bool,
}

impl<S> Mended<S> {
    pub(super) fn new(stream: S, is_reused: bool) -> Self {
        Self { stream, mender: Mender::default(), ready: Bytes::new(), is_reused }
    }

    /// The stream, and what has been read from it but not passed on.
    pub(super) fn into_parts(self) -> (S, Vec<u8>) {
        (self.stream, [&self.ready[..], &self.mender.raw[..]].concat())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Mended<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, mender, ready, .. } = self.get_mut();
        while ready.is_empty() {
            if let Some(mended) = mender.next()? {
                *ready = mended;
                continue;
            }
            let before = buffer.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(cx, buffer))?;
            if buffer.filled().len() == before || matches!(mender.expected, Expected::Anything) {
                return Poll::Ready(Ok(()));
            }
            mender.raw.extend_from_slice(&buffer.filled()[before..]);
            buffer.set_filled(before);
        }
        buffer.put_slice(&ready.split_to(ready.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Mended<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_reused && !matches!(self.mender.expected, Expected::Status | Expected::Header(_)) {
            if !self.ready.is_empty() || !self.mender.raw.is_empty() {
                return Poll::Ready(Err(Invalid::Surplus.into()));
            }
            self.mender = Mender::default();
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Mends one response.
#[derive(Default)]
struct Mender {
    raw: BytesMut,
    /// Bytes at the beginning of `raw` that have no line feed.
    searched: usize,
    /// Bytes of the lines since the last head or chunk.
    line_bytes: usize,
    expected: Expected,
}

#[derive(Default)]
enum Expected {
    #[default]
    Status,
    Header(Head),
    ChunkSize,
    ChunkData(usize),
    ChunkEnd,
    Trailer,
    /// A body that is not in chunks, or another protocol.
    Anything,
}

impl Mender {
    /// Takes the next piece from `raw`; `None` if that needs more bytes.
    fn next(&mut self) -> Result<Option<Bytes>, Invalid> {
        while !self.raw.is_empty() {
            match self.expected {
                Expected::Anything => return Ok(Some(self.raw.split().freeze())),
                Expected::ChunkData(left) => {
                    let data = self.raw.split_to(left.min(self.raw.len())).freeze();
                    let left = left - data.len();
                    self.expected = if left == 0 { Expected::ChunkEnd } else { Expected::ChunkData(left) };
                    self.line_bytes = 0;
                    return Ok(Some(data));
                }
                Expected::Status => check_protocol(&self.raw)?,
                _ => {}
            }
            let Some(line) = self.line()? else { break };
            if let Some(mended) = self.take(line.strip_suffix(b"\r").unwrap_or(&line))? {
                return Ok(Some(mended.into()));
            }
        }
        Ok(None)
    }

    fn line(&mut self) -> Result<Option<BytesMut>, Invalid> {
        let end = self.raw[self.searched..].iter().position(|byte| *byte == b'\n').map(|at| self.searched + at);
        self.searched = end.unwrap_or(self.raw.len());
        if self.line_bytes + self.searched > HEAD_BYTES_MAX {
            return Err(Invalid::TooLarge);
        }
        let Some(end) = end else { return Ok(None) };
        let line = self.raw.split_to(end);
        self.raw.advance(1);
        self.searched = 0;
        self.line_bytes += end + 1;
        Ok(Some(line))
    }

    fn take(&mut self, line: &[u8]) -> Result<Option<Vec<u8>>, Invalid> {
        let mended;
        (self.expected, mended) = match std::mem::take(&mut self.expected) {
            Expected::Status if line.trim_ascii().is_empty() => (Expected::Status, None),
            Expected::Status => (Expected::Header(Head::begin(line).ok_or(Invalid::Status)?), None),
            Expected::Header(head) if line.is_empty() => {
                self.line_bytes = 0;
                head.end().map(|(expected, head)| (expected, Some(head)))?
            }
            Expected::Header(mut head) => {
                head.add(line)?;
                (Expected::Header(head), None)
            }
            Expected::ChunkSize => {
                let size = chunk_size(line).ok_or(Invalid::Chunk)?;
                let expected = if size == 0 { Expected::Trailer } else { Expected::ChunkData(size) };
                (expected, Some(format!("{size:x}\r\n").into_bytes()))
            }
            Expected::ChunkEnd if line.is_empty() => (Expected::ChunkSize, Some(b"\r\n".to_vec())),
            Expected::Trailer if line.is_empty() => (Expected::Anything, Some(b"\r\n".to_vec())),
            Expected::Trailer => (Expected::Trailer, field(line).map(|(name, value)| written(&name, &value))),
            Expected::ChunkEnd | Expected::ChunkData(_) | Expected::Anything => return Err(Invalid::Chunk),
        };
        Ok(mended)
    }
}

/// Recognises other protocols at once: they may never send a line feed.
fn check_protocol(raw: &[u8]) -> Result<(), Invalid> {
    match raw {
        [0x15 | 0x16, 3, ..] => Err(Invalid::Tls),
        // A frame of the type SETTINGS or GOAWAY.
        [0, 0, _, 4 | 7, ..] => Err(Invalid::Http2),
        _ => Ok(()),
    }
}

/// The head of a response, as far as it has been read.
struct Head {
    is_version_1_0: bool,
    status: u16,
    reason: Vec<u8>,
    fields: Vec<(HeaderName, Vec<u8>)>,
    /// True if the last line was a valid header, which a folded line continues.
    can_continue: bool,
}

impl Head {
    fn begin(line: &[u8]) -> Option<Self> {
        let at = line.windows(5).take(STRAY_BYTES_MAX + 1).position(|word| word.eq_ignore_ascii_case(b"http/"))?;
        let line = &line[at + 5..];
        let (version, rest) = line.split_at(line.iter().position(u8::is_ascii_whitespace)?);
        let rest = rest.trim_ascii_start();
        let (digits, reason) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let status = str::from_utf8(digits).ok()?.parse::<u16>().ok().filter(|status| (100..1_000).contains(status))?;
        let is_version_1_0 = version < &b"1.1"[..];
        Some(Self {
            is_version_1_0,
            status,
            reason: printable(reason),
            fields: Vec::with_capacity(HEADERS_USUAL),
            can_continue: false,
        })
    }

    /// Ignores a line that is not a header.
    fn add(&mut self, line: &[u8]) -> Result<(), Invalid> {
        if let [b' ' | b'\t', more @ ..] = line {
            if let Some((_, value)) = self.fields.last_mut().filter(|_| self.can_continue) {
                value.push(b' ');
                value.extend(printable(more));
            }
            return Ok(());
        }
        let field = field(line);
        self.can_continue = field.is_some();
        self.fields.extend(field);
        if self.fields.len() > HEADERS_MAX { Err(Invalid::TooLarge) } else { Ok(()) }
    }

    /// What follows the head, and its bytes.
    fn end(self) -> Result<(Expected, Vec<u8>), Invalid> {
        let lengths = self.items(&header::CONTENT_LENGTH);
        let codings = self.items(&header::TRANSFER_ENCODING);
        let has_chunks = !self.is_version_1_0 && codings.iter().any(|coding| coding.eq_ignore_ascii_case(b"chunked"));
        if !has_chunks && lengths.iter().any(|length| *length != lengths[0]) {
            return Err(Invalid::Lengths);
        }
        // Without a valid length, the body ends with the connection.
        let length = lengths.first().filter(|length| !length.is_empty() && length.iter().all(u8::is_ascii_digit));
        let (expected, framing) = match (self.status, length) {
            (100 | 102..200, _) => (Expected::Status, Vec::new()),
            (101 | 204, _) => (Expected::Anything, Vec::new()),
            _ if has_chunks => (Expected::ChunkSize, written(&header::TRANSFER_ENCODING, b"chunked")),
            (_, Some(length)) => (Expected::Anything, written(&header::CONTENT_LENGTH, length)),
            (_, None) => (Expected::Anything, Vec::new()),
        };
        let mut head = Vec::<u8>::with_capacity(HEAD_BYTES_USUAL);
        head.extend(if self.is_version_1_0 { b"HTTP/1.0 " } else { b"HTTP/1.1 " });
        for part in [self.status.to_string().as_bytes(), b" ", &self.reason, b"\r\n", &framing] {
            head.extend_from_slice(part);
        }
        for (name, value) in &self.fields {
            if name != header::CONTENT_LENGTH && name != header::TRANSFER_ENCODING {
                line_parts(name, value).into_iter().for_each(|part| head.extend_from_slice(part));
            }
        }
        // The application may see the end of this response elsewhere, so the connection is not used again.
        if length.is_some_and(|length| !codings.is_empty() || (self.status == 204 && *length != b"0")) {
            head.extend(written(&header::CONNECTION, b"close"));
        }
        head.extend(b"\r\n");
        Ok((expected, head))
    }

    /// The comma-separated items in all headers with a name.
    fn items(&self, name: &HeaderName) -> Vec<&[u8]> {
        let values = self.fields.iter().filter(|(own, _)| own == name).map(|(_, value)| value);
        values.flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii).collect()
    }
}

fn field(line: &[u8]) -> Option<(HeaderName, Vec<u8>)> {
    let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
    // HTTP/2 allows no quotes in a name, nor does hyper's parser, but `HeaderName` does.
    let name = HeaderName::from_bytes(name.trim_ascii_end()).ok().filter(|_| !name.contains(&b'"'))?;
    Some((name, printable(&value[1..])))
}

fn printable(text: &[u8]) -> Vec<u8> {
    text.trim_ascii().iter().map(|&byte| if byte.is_ascii_control() && byte != b'\t' { b' ' } else { byte }).collect()
}

fn written(name: &HeaderName, value: &[u8]) -> Vec<u8> {
    line_parts(name, value).concat()
}

fn line_parts<'a>(name: &'a HeaderName, value: &'a [u8]) -> [&'a [u8]; 4] {
    [name.as_str().as_bytes(), b": ", value.trim_ascii(), b"\r\n"]
}

fn chunk_size(line: &[u8]) -> Option<usize> {
    let digits = line.split(|byte| *byte == b';').next()?.trim_ascii();
    usize::from_str_radix(str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mend(response: &[u8], piece_bytes: usize) -> Result<Vec<u8>, Invalid> {
        let mut mender = Mender::default();
        let mut mended = Vec::new();
        for piece in response.chunks(piece_bytes) {
            mender.raw.extend_from_slice(piece);
            while let Some(more) = mender.next()? {
                mended.extend(more);
            }
        }
        Ok(mended)
    }

    #[test]
    fn sloppy_responses_are_mended_alike_however_they_arrive() {
        let cases = [
            ("\u{feff}http/1.1  404\nA : 1\n\nbody\n", "HTTP/1.1 404 \r\na: 1\r\n\r\nbody\n"),
            ("\r\nHTTP/2 200 OK\r\nA:\r\n\t1\r\n  2\r\n\r\n", "HTTP/1.1 200 OK\r\na: 1 2\r\n\r\n"),
            (
                "HTTP/1.1 200 O\rK\r\n first: 0\r\nA: 1\rB: 2\0\r\nno colon\r\n folded\r\nb c: 3\r\n: 4\r\n\r\n",
                "HTTP/1.1 200 O K\r\na: 1 B: 2\r\n\r\n",
            ),
            (
                "HTTP/1.1 103 A\n\nHTTP/1.1 200 OK\nContent-Length: 1, 1\nContent-Length : 1\n\na",
                "HTTP/1.1 103 A\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\na",
            ),
            ("HTTP/1.1 200 OK\nContent-Length: -1\n\n", "HTTP/1.1 200 OK\r\n\r\n"),
            ("HTTP/1.0 200 OK\nTransfer-Encoding: chunked\n\nx\n", "HTTP/1.0 200 OK\r\n\r\nx\n"),
            ("HTTP/1.1 204 A\nContent-Length: 1\n\n", "HTTP/1.1 204 A\r\nconnection: close\r\n\r\n"),
            (
                "HTTP/1.1 200 OK\nContent-Length: 9\nTransfer-Encoding: Chunked\n\n02 ;a\n\n\n\n0\nT : 1\nx\n\n",
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n2\r\n\n\n\r\n0\r\nt: 1\r\n\r\n",
            ),
        ];
        for (response, expected) in cases {
            for size in 1..=response.len() {
                let mended = String::from_utf8(mend(response.as_bytes(), size).unwrap()).unwrap();
                assert_eq!(mended, expected, "{response:?} in pieces of {size}");
            }
        }
    }

    #[test]
    fn responses_without_one_meaning_are_refused() {
        let chunked = |body: &str| format!("HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n{body}");
        for (response, why) in [
            ("HTTP/1.1 200 OK\nContent-Length: 1\nContent-Length : 2\n\n".to_owned(), Invalid::Lengths),
            ("HTTP/1.1 200 OK\nContent-Length: 1\n ,2\n\n".to_owned(), Invalid::Lengths),
            ("<html>HTTP/1.1 200 OK\n\n".to_owned(), Invalid::Status),
            ("HTTP/1.1 2000 OK\n\n".to_owned(), Invalid::Status),
            (chunked("1\nab\n"), Invalid::Chunk),
            (chunked("+1\na\n"), Invalid::Chunk),
            (chunked("10000000000000001\na\n"), Invalid::Chunk),
            (format!("HTTP/1.1 200 OK\n{}", "a: 1\n".repeat(HEADERS_MAX + 1)), Invalid::TooLarge),
            ("\n".repeat(HEAD_BYTES_MAX + 2), Invalid::TooLarge),
            ("a".repeat(HEAD_BYTES_MAX + 1), Invalid::TooLarge),
            ("\x15\x03\x01\0\x02\x02\x46".to_owned(), Invalid::Tls),
            ("\0\0\x06\x04\0\0\0\0\0".to_owned(), Invalid::Http2),
        ] {
            assert_eq!(mend(response.as_bytes(), 3), Err(why), "{response:.80?}");
        }
    }

    /// Whatever head is let through, a strict parser must accept it.
    #[test]
    fn fuzz_mend() {
        let seeds = [
            "HTTP/1.1 200 OK\r\nA : 1\r\n 2\r\nContent-Length: 1, 1\r\n\r\na",
            "HTTP/1.1 100\n\nHTTP/1.1 200\nTransfer-Encoding: chunked\n\n1;a\na\n0\nT: 1\n\n",
        ];
        selvedge_fuzz::run(&seeds, |input| {
            let Ok(mended) = mend(input, 7) else { return };
            let mut headers = vec![httparse::EMPTY_HEADER; HEADERS_MAX + 1];
            let parsed = httparse::Response::new(&mut headers).parse(&mended);
            assert!(mended.is_empty() || parsed.is_ok_and(|status| status.is_complete()), "{parsed:?}");
        });
    }
}
