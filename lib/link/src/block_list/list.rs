//! One block list: the formats of public feeds, and a compact form to search.

use std::io::{self, BufRead};
use std::net::IpAddr;

use ipnet::IpNet;
use selvedge_types::name::Host;

/// Names and networks in one list.
const ENTRIES_MAX: usize = 5_000_000;
/// A longer line is not from a list.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// The usual first lines of a hosts file, apart from names without a dot.
const OWN_NAME: &str = "localhost.localdomain";

/// Why a file is not a block list.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot be read.
    #[error("{}", selvedge_proto::cause::describe(.0))]
    Io(#[from] io::Error),
    /// It has nothing to block.
    #[error("it has no names or networks")]
    Empty,
    /// More than a tenth of its lines are in no known format, as in an error page that was saved instead.
    #[error("{count} lines are not names, networks, hosts entries or `||name^` rules; the first is line {first}")]
    Damaged {
        /// Their number.
        count: usize,
        /// Counted from 1.
        first: usize,
    },
    /// It is beyond the limit.
    #[error("it has more than {ENTRIES_MAX} entries")]
    TooLong,
}

/// The first byte of a stored name.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Covers {
    Name,
    Subdomains,
    /// An `@@` rule, which also covers subdomains.
    Exception,
}

/// The entries of a file.
#[derive(Default)]
pub struct List {
    /// For each name: its length, [`Covers`], and its bytes.
    bytes: Vec<u8>,
    /// Offsets in `bytes`, sorted by what follows the length.
    names: Vec<u32>,
    /// Sorted and disjoint.
    networks: Vec<IpNet>,
}

impl List {
    /// Reads a file, in which the formats may be mixed.
    pub fn parse(input: impl io::Read) -> Result<Self, Error> {
        let mut input = selvedge_proto::text_file::stream(input)?;
        let mut list = Self::default();
        let mut line = Vec::new();
        let mut number = 0;
        let mut invalid = (0, 0);
        while io::Read::take(&mut input, LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
            for part in String::from_utf8_lossy(&line).trim_end().split('\r') {
                number += 1;
                if list.add_line(part.trim()).is_none() {
                    invalid = (invalid.0 + 1, if invalid.0 == 0 { number } else { invalid.1 });
                }
            }
            if list.len() > ENTRIES_MAX {
                return Err(Error::TooLong);
            }
            line.clear();
        }
        match (list.len(), invalid) {
            (entries, (count, first)) if count * 9 > entries => Err(Error::Damaged { count, first }),
            (0, _) => Err(Error::Empty),
            _ => Ok(list.sorted()),
        }
    }

    /// The number of names and networks.
    pub(super) fn len(&self) -> usize {
        self.names.len() + self.networks.len()
    }

    /// Returns true if the list blocks a host.
    pub fn has(&self, host: &Host) -> bool {
        match host {
            Host::Address(address) => {
                let after = self.networks.partition_point(|network| network.network() <= *address);
                self.networks[..after].last().is_some_and(|network| network.contains(address))
            }
            Host::Name(name) => {
                let domains = || std::iter::successors(Some(&name[..]), |rest| Some(rest.split_once('.')?.1));
                let is_listed = self.find(Covers::Name, name) || domains().any(|it| self.find(Covers::Subdomains, it));
                is_listed && !domains().any(|it| self.find(Covers::Exception, it))
            }
        }
    }

    /// `None` if the line is in no known format.
    fn add_line(&mut self, line: &str) -> Option<()> {
        let is_browser_rule =
            ["##", "#@#", "#?#", "#$#", "#%#"].iter().any(|mark| line.contains(mark)) && !line.contains(' ');
        if line.is_empty() || line.starts_with(['#', '!', ';', '[']) || is_browser_rule {
            return Some(());
        }
        let (covers, rule) =
            line.strip_prefix("@@").map_or((Covers::Subdomains, line), |rest| (Covers::Exception, rest));
        if let Some(rule) = rule.strip_prefix("||") {
            // A rule with a path, a pattern or an option is for browsers.
            let host = rule.trim_end_matches("$important").trim_end_matches('|').strip_suffix('^');
            host.into_iter().for_each(|host| _ = self.add(covers, host));
            return Some(());
        }
        let mut words = line.split(['#', ';']).next()?.split_whitespace().peekable();
        let first = words.next()?;
        if words.peek().is_none() {
            // A stray word must not block a top-level domain; `||zip^` can.
            first.contains(['.', ':']).then_some(())?;
            return self.add(Covers::Subdomains, first.trim_start_matches("*.").trim_start_matches('.'));
        }
        first.split('%').next()?.parse::<IpAddr>().ok()?;
        let mut names = words.filter(|name| name.contains('.') && *name != OWN_NAME && name.parse::<IpAddr>().is_err());
        names.try_for_each(|name| self.add(Covers::Name, name))
    }

    fn add(&mut self, covers: Covers, text: &str) -> Option<()> {
        let network = match text.parse::<IpNet>() {
            Ok(network) => network.trunc(),
            Err(_) => match Host::parse(text).ok()? {
                Host::Address(address) => address.into(),
                Host::Name(name) => {
                    self.names.push(u32::try_from(self.bytes.len()).ok()?);
                    self.bytes.extend([u8::try_from(name.len() + 1).ok()?, covers as u8]);
                    self.bytes.extend(name.as_bytes());
                    return Some(());
                }
            },
        };
        self.networks.extend((!matches!(covers, Covers::Exception)).then_some(network));
        Some(())
    }

    fn sorted(mut self) -> Self {
        self.names.sort_unstable_by_key(|at| entry(&self.bytes, *at));
        self.names.shrink_to_fit();
        self.bytes.shrink_to_fit();
        Self { networks: IpNet::aggregate(&self.networks), ..self }
    }

    fn find(&self, covers: Covers, name: &str) -> bool {
        let wanted = Some((&(covers as u8), name.as_bytes()));
        self.names.binary_search_by_key(&wanted, |at| entry(&self.bytes, *at).split_first()).is_ok()
    }
}

fn entry(bytes: &[u8], at: u32) -> &[u8] {
    let at = at as usize;
    &bytes[at + 1..=at + usize::from(bytes[at])]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocked<'a>(list: &List, hosts: &'a str) -> Vec<&'a str> {
        hosts.split_whitespace().filter(|host| list.has(&Host::parse(host).unwrap())).collect()
    }

    #[test]
    fn the_formats_of_public_feeds_are_read_however_the_file_is_saved() {
        let text = "[Adblock Plus]\n! Title\n# hosts\n127.0.0.1 localhost localhost.localdomain\nfe80::1%lo0 localhost\n0.0.0.0 0.0.0.0\n\
            0.0.0.0\tHost.example two.example # why\ndomain.example\n*.wild.example\n||rule.example^\n@@||ok.rule.example^\n||zip^\n\
            ||paths.example/ads^\n||options.example^$third-party\npage.example##.banner\nbücher.example\n\
            198.51.100.0/25 ; SBL1\n198.51.100.0/28\n203.0.113.9\n2001:db8:bad::/48";
        let listed = "host.example two.example domain.example a.b.domain.example a.wild.example rule.example a.rule.example a.zip \
            xn--bcher-kva.example 198.51.100.127 203.0.113.9 ::ffff:203.0.113.9 2001:db8:bad::1";
        let others = "a.host.example notdomain.example ok.rule.example a.ok.rule.example paths.example options.example page.example \
            localhost.localdomain example 0.0.0.0 198.51.100.128 203.0.113.10 2001:db8::1";
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
        for bytes in [text.into(), windows, text.replace('\n', "\r").into_bytes(), utf16] {
            let list = List::parse(&bytes[..]).unwrap();
            assert_eq!(blocked(&list, listed), Vec::from_iter(listed.split_whitespace()));
            assert_eq!(blocked(&list, others), [""; 0]);
        }
    }

    #[test]
    fn an_empty_file_an_error_page_and_an_archive_are_refused() {
        let refusal = |bytes: &[u8]| List::parse(bytes).err().unwrap().to_string();
        assert!(refusal(b"").contains("no names") && refusal(b"# only a header\n").contains("no names"));
        assert!(refusal(b"\n<html>\n<title>Too many requests</title>\nexample.com\n</html>").ends_with("line 2"));
        assert!(refusal(b"Forbidden").ends_with("line 1"));
        assert!(refusal(b"\x1f\x8b\x08\0\xff\xfe").ends_with("line 1"));
    }

    #[test]
    fn a_million_names_take_little_more_memory_than_their_text() {
        let text = String::from_iter((0..1_000_000).map(|number| format!("tracker-{number}.advertising.example\n")));
        let list = List::parse(text.as_bytes()).unwrap();
        assert!(list.bytes.capacity() + 4 * list.names.capacity() < 45 << 20);
        assert_eq!(blocked(&list, "tracker-999999.advertising.example tracker-1000000.advertising.example").len(), 1);
    }

    #[test]
    fn fuzz_block_lists() {
        selvedge_fuzz::run(&[b"0.0.0.0 a.example\n||b.example^\n@@||c.example^\n10.0.0.0/8 ; x\n"], |input| {
            if let Ok(list) = List::parse(input) {
                assert!(list.len() > 0);
                blocked(&list, "a.example 10.0.0.1");
            }
        });
    }
}
