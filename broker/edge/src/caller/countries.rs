//! Countries of addresses, from a database file that the operator supplies.

use std::net::IpAddr;
use std::path::Path;

use maxminddb::{MaxMindDbError, Reader, path};

/// A database in the MaxMind DB format, or none.
#[derive(Default)]
pub struct Countries(Option<Reader<Vec<u8>>>);

impl Countries {
    /// Reads a database; without a path, no country is known.
    ///
    /// **Errors** if the file cannot be read, or is not such a database.
    pub fn open(path: Option<&Path>) -> Result<Self, MaxMindDbError> {
        path.map(Reader::open_readfile).transpose().map(Self)
    }

    /// Returns true if there is a database.
    pub(crate) fn are_known(&self) -> bool {
        self.0.is_some()
    }

    /// The ISO 3166 code of an address's country, such as `DE`.
    pub(crate) fn of(&self, address: IpAddr) -> Option<String> {
        let found = self.0.as_ref()?.lookup(address.to_canonical()).ok()?;
        found.decode_path(&path!["country", "iso_code"]).ok()?
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A database in which `127.0.0.0/8` is in Germany.
    ///
    /// **Source** MaxMind DB File Format Specification, version 2.0.
    pub fn loopback_in_germany() -> Countries {
        const NODES: u32 = 8;
        let text = |text: &str| [&[0x40 | text.len() as u8], text.as_bytes()].concat();
        let mut file = Vec::new();
        for depth in 0..NODES {
            let bit = (127_u8 >> (7 - depth)) & 1;
            // The last node leads to the data, which begins 16 bytes after the tree.
            let next = if depth + 1 == NODES { NODES + 16 } else { depth + 1 };
            let records = if bit == 0 { [next, NODES] } else { [NODES, next] };
            records.iter().for_each(|record| file.extend(&record.to_be_bytes()[1..]));
        }
        file.extend([0; 16]);
        let code = [&[0xe1][..], &text("iso_code"), &text("DE")].concat();
        file.extend([&[0xe1][..], &text("country"), &code].concat());
        file.extend(b"\xab\xcd\xefMaxMind.com");
        let short = |value: u8| vec![0xa1, value];
        let fields = [
            ("node_count", vec![0xc1, NODES as u8]),
            ("record_size", short(24)),
            ("ip_version", short(4)),
            ("database_type", text("Test-Country")),
            ("languages", vec![0x00, 0x04]),
            ("binary_format_major_version", short(2)),
            ("binary_format_minor_version", vec![0xa0]),
            ("build_epoch", vec![0x01, 0x02, 1]),
            ("description", vec![0xe0]),
        ];
        file.push(0xe0 | fields.len() as u8);
        fields.iter().for_each(|(name, value)| file.extend([text(name), value.clone()].concat()));
        Countries(Some(Reader::from_source(file).unwrap()))
    }

    #[test]
    fn an_address_has_the_country_of_its_network() {
        let countries = loopback_in_germany();
        let of = |address: &str| countries.of(address.parse().unwrap());
        assert_eq!(of("127.0.0.1").as_deref(), Some("DE"));
        assert_eq!(of("::ffff:127.9.9.9").as_deref(), Some("DE"));
        assert_eq!((of("192.0.2.1"), of("2001:db8::1")), (None, None));
        assert_eq!(Countries::default().of("127.0.0.1".parse().unwrap()), None);
        let text = tempfile::NamedTempFile::new().unwrap();
        assert!(Countries::open(Some(text.path())).is_err());
    }
}
