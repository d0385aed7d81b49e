//! An entry of a search result, and the ranges in which Active Directory returns the members of large groups.

use ldap3::asn1::StructureTag;

use super::{Error, dn};

/// Members per request. A server may return fewer.
const RANGE_SIZE: u32 = 1_000;

/// Unlike `ldap3::SearchEntry`, this ignores the case of attribute names, and never takes a binary ID for text.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub dn: String,
    pub attributes: Vec<Attribute>,
}

#[derive(Debug)]
pub(super) struct Attribute {
    pub name: String,
    /// `LOW-HIGH` or `LOW-*`, if the values are a range.
    range: Option<String>,
    values: Vec<Vec<u8>>,
}

/// The next range of a group's members. It overlaps the previous one by one value, because a removal between two
/// requests shifts the list and would hide another member.
///
/// **Source:** MS-ADTS 3.1.1.3.1.3.3.
#[derive(Debug)]
pub(super) struct Range {
    pub dn: String,
    start: u32,
    overlap: Vec<u8>,
}

impl Entry {
    /// Parses a `SearchResultEntry` (RFC 4511, section 4.5.2).
    pub fn parse(tag: StructureTag) -> Option<Self> {
        let mut parts = tag.expect_constructed()?.into_iter();
        let dn = String::from_utf8(parts.next()?.expect_primitive()?).ok()?;
        let attributes = parts.next()?.expect_constructed()?.into_iter().map(Attribute::parse);
        Some(Self { dn, attributes: attributes.collect::<Option<_>>()? })
    }

    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        let attributes = self.attributes.iter().filter(move |attribute| attribute.name.eq_ignore_ascii_case(name));
        attributes.flat_map(|attribute| &attribute.values).map(Vec::as_slice)
    }

    pub fn texts<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.values(name).filter_map(|value| std::str::from_utf8(value).ok())
    }

    /// Of several values, returns the one in the DN: a rename can leave the old name behind.
    pub fn text<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        let mut values = self.texts(name);
        let first = values.next();
        values.find(|value| dn::is_named(&self.dn, name, value)).or(first)
    }

    /// Returns the range to request next, or `None` if the entry has the last member.
    pub fn next_range(&self) -> Result<Option<Range>, Error> {
        for attribute in self.attributes.iter().filter(|attribute| attribute.name == "member") {
            // Windows may repeat the requested range without values, next to the range that it returns.
            let Some(last) = attribute.values.last() else { continue };
            if let Some(range) = attribute.range.as_ref().filter(|range| !range.ends_with("-*")) {
                let end = range.split_once('-').and_then(|(_, end)| end.parse().ok());
                let start = end.ok_or(Error::Malformed("range of members"))?;
                return Ok(Some(Range { dn: self.dn.clone(), start, overlap: last.clone() }));
            }
        }
        Ok(None)
    }
}

impl Attribute {
    pub fn new(description: &str, values: Vec<Vec<u8>>) -> Self {
        let description = description.to_ascii_lowercase();
        match description.split_once(";range=") {
            Some((name, range)) => Self { name: name.to_owned(), range: Some(range.to_owned()), values },
            None => Self { name: description, range: None, values },
        }
    }

    fn parse(tag: StructureTag) -> Option<Self> {
        let mut parts = tag.expect_constructed()?.into_iter();
        let description = String::from_utf8(parts.next()?.expect_primitive()?).ok()?;
        let values = parts.next()?.expect_constructed()?.into_iter().map(StructureTag::expect_primitive);
        Some(Self::new(&description, values.collect::<Option<_>>()?))
    }
}

impl Range {
    pub fn attribute(&self) -> String {
        members_from(self.start)
    }

    /// Checks that `response` continues the list, and returns the range after it.
    pub fn advance(self, response: &Entry) -> Result<Option<Self>, Error> {
        if response.values("member").next() != Some(self.overlap.as_slice()) {
            return Err(Error::Changed { dn: self.dn });
        }
        match response.next_range()? {
            Some(next) if next.start <= self.start => Err(Error::Malformed("range of members")),
            next => Ok(next),
        }
    }
}

/// The attribute description that requests one range of members.
pub(super) fn members_from(start: u32) -> String {
    format!("member;range={start}-{}", start.saturating_add(RANGE_SIZE - 1))
}
