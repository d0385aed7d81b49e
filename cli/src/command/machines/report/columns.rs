//! What the columns of an export mean.
//!
//! **Source** Microsoft Graph's `managedDevice`, Intune's list of devices, and Jamf Pro's computer inventory.

use std::collections::BTreeMap;
use std::str::FromStr;

use anyhow::{Context as _, bail, ensure};
use selvedge_domain::Id;
use selvedge_domain::posture::SERIAL;

use super::Reading;
use super::table::Table;

const ID: &str = "id";
const AT: &str = "at";

/// The columns that device management systems have for each name, the best first.
const KNOWN: [(&str, &[&str]); 9] = [
    (SERIAL, &["Serial number", "hardware.serialNumber", "general.serial_number"]),
    (
        AT,
        &[
            "Last Inventory Update",
            "general.reportDate",
            "report_date_utc",
            "lastSyncDateTime",
            "Last check-in",
            "Last contact",
        ],
    ),
    ("compliant", &["Compliance", "complianceState", "isCompliant"]),
    (
        "disk_encrypted",
        &[
            "Encrypted",
            "isEncrypted",
            "diskEncryption.bootPartitionEncryptionDetails.partitionFileVault2State",
            "FileVault 2 Partition Encryption State",
            "FileVault 2 Status",
            "operatingSystem.fileVault2Status",
        ],
    ),
    ("firewall", &["Firewall Enabled", "security.firewallEnabled"]),
    ("jailbroken", &[]),
    ("managed", &["isManaged", "general.remoteManagement.managed"]),
    ("os", &["operatingSystem", "operatingSystem.name"]),
    ("os_version", &["operatingSystem.version"]),
];
/// The facts among them that are `true` or `false`.
const FLAGS: [&str; 5] = ["compliant", "disk_encrypted", "firewall", "jailbroken", "managed"];
const TRUE: &str = "true yes 1 on enabled compliant managed encrypted allencrypted bootencrypted \
    allpartitionsencrypted bootpartitionsencrypted";
const FALSE: &str = "false no 0 off disabled notenabled noncompliant notcompliant ingraceperiod conflict error unmanaged \
    notencrypted unencrypted nopartitionsencrypted someencrypted somepartitionsencrypted encrypting decrypting \
    decrypted ineligible";

/// `NAME=COLUMN`.
#[derive(Clone, Debug)]
pub(super) struct Mapping {
    name: String,
    column: String,
}

/// The positions of the columns that are used.
#[derive(Debug)]
pub(super) struct Columns {
    pub key: Key,
    pub at: Option<usize>,
    pub facts: BTreeMap<String, Fact>,
}

/// The column that identifies devices.
#[derive(Clone, Copy, Debug)]
pub(super) enum Key {
    Id(usize),
    Serial(usize),
}

#[derive(Debug)]
pub(super) struct Fact {
    pub column: usize,
    /// Its words stand for `true` or `false`.
    pub is_flag: bool,
}

impl FromStr for Mapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('=').map(|(name, column)| (name.trim(), column.trim())) {
            Some((name, column)) if !name.is_empty() && !column.is_empty() => {
                Ok(Self { name: name.to_owned(), column: column.to_owned() })
            }
            _ => Err("expected a name and a column, such as `serial='Serial number'`"),
        }
    }
}

impl Columns {
    pub fn of(table: &Table, reading: &Reading) -> anyhow::Result<Self> {
        let names = &table.names;
        if names.is_empty() && table.rows.is_empty() {
            return Ok(Self { key: Key::Id(0), at: None, facts: BTreeMap::new() });
        }
        let mut chosen = mapped(names, &reading.column)?;
        let key = key(table, &chosen)?;
        let (Key::Id(key_column) | Key::Serial(key_column)) = key;
        let is_own =
            [ID, SERIAL].iter().any(|own| names[key_column].eq_ignore_ascii_case(own) && !chosen.contains_key(*own));
        let mut verbatim = Vec::new();
        if is_own {
            let free = |(column, _): &(usize, &String)| *column != key_column && !chosen.values().any(|c| c == column);
            let others: Vec<_> = names.iter().enumerate().filter(free).filter(|(_, name)| !name.is_empty()).collect();
            for (column, name) in others {
                let name = if name.eq_ignore_ascii_case(AT) { AT } else { name.as_str() };
                verbatim.push(column);
                chosen.entry(name.to_owned()).or_insert(column);
            }
        } else {
            // The many other columns are personal, or change with every export.
            for (name, _) in KNOWN {
                if let Some(column) = known(names, name) {
                    chosen.entry(name.to_owned()).or_insert(column);
                }
            }
        }
        for name in chosen.values().chain([&key_column]).map(|column| &names[*column]) {
            let count = names.iter().filter(|other| other.eq_ignore_ascii_case(name)).count();
            ensure!(count == 1, "{count} columns are named `{name}`: remove or rename all but one");
        }
        let at = chosen.remove(AT).or_else(|| known(names, AT));
        match (at, reading.at) {
            (Some(at), Some(_)) => bail!("column `{}` already provides the timestamp: omit `--at`", names[at]),
            (None, None) if !is_own => {
                bail!("no timestamp column found: add `--column at=COLUMN` or `--at TIME`; {}", list(names))
            }
            _ => {}
        }
        chosen.retain(|name, column| name != ID && *column != key_column);
        ensure!(
            is_own || !chosen.is_empty(),
            "no column matches a known posture fact: add `--column NAME=COLUMN`; {}",
            list(names)
        );
        let fact = |(name, column): (String, usize)| {
            let is_flag = FLAGS.contains(&name.as_str()) && !verbatim.contains(&column);
            (name, Fact { column, is_flag })
        };
        Ok(Self { key, at, facts: chosen.into_iter().map(fact).collect() })
    }
}

/// Returns true if one of these columns may identify devices.
pub(super) fn has_key(names: &[String], mappings: &[Mapping]) -> bool {
    let mapped = mappings.iter().filter(|one| [ID, SERIAL].contains(&one.name.as_str())).map(|one| one.column.as_str());
    known(names, SERIAL).is_some() || mapped.chain([ID]).any(|wanted| find(names, wanted).is_some())
}

/// Reads the ID of a device. `client status` shows the whole SPIFFE ID.
pub(super) fn id(text: &str) -> Option<Id> {
    text.rsplit('/').next()?.parse().ok()
}

/// Reads a word for `true` or `false`. Any other, such as `Not evaluated`, is neither.
pub(super) fn flag(text: &str) -> Option<bool> {
    let word = folded(text).filter(|_| !text.starts_with('-'))?;
    [(TRUE, true), (FALSE, false)]
        .into_iter()
        .find(|(words, _)| words.split(' ').any(|one| one == word))
        .map(|(_, is)| is)
}

fn mapped(names: &[String], mappings: &[Mapping]) -> anyhow::Result<BTreeMap<String, usize>> {
    let mut chosen = BTreeMap::new();
    for Mapping { name, column } in mappings {
        let found = find(names, column).with_context(|| format!("column `{column}` not found; {}", list(names)))?;
        let own = [ID, SERIAL, AT].into_iter().find(|own| name.eq_ignore_ascii_case(own));
        let name = own.unwrap_or(name);
        ensure!(chosen.insert(name.to_owned(), found).is_none(), "`--column` names `{name}` twice");
    }
    Ok(chosen)
}

fn key(table: &Table, chosen: &BTreeMap<String, usize>) -> anyhow::Result<Key> {
    let names = &table.names;
    let own = names.iter().position(|name| name.eq_ignore_ascii_case(ID));
    // Other systems call their own IDs `id`, too.
    let has_ids = |column: usize| table.rows.iter().any(|row| id(row.cell(column)).is_some());
    Ok(match (chosen.get(ID), chosen.get(SERIAL), own, known(names, SERIAL)) {
        (Some(column), ..) => Key::Id(*column),
        (None, None, Some(column), _) if has_ids(column) => Key::Id(column),
        (None, Some(&column), ..) | (None, None, _, Some(column)) => Key::Serial(column),
        (None, None, Some(column), None) => Key::Id(column),
        (None, None, None, None) => {
            bail!("no column identifies devices: add `--column serial=COLUMN` or `--column id=COLUMN`; {}", list(names))
        }
    })
}

fn known(names: &[String], name: &str) -> Option<usize> {
    let others = KNOWN.iter().filter(|(known, _)| *known == name).flat_map(|(_, columns)| columns.iter().copied());
    [name].into_iter().chain(others).find_map(|wanted| find(names, wanted))
}

/// Finds a column, if need be without regard to case, spaces and punctuation.
fn find(names: &[String], wanted: &str) -> Option<usize> {
    let like =
        || folded(wanted).and_then(|wanted| names.iter().position(|name| folded(name).as_ref() == Some(&wanted)));
    names.iter().position(|name| name == wanted).or_else(like)
}

fn folded(text: &str) -> Option<String> {
    Some(text.replace(|c: char| !c.is_alphanumeric(), "").to_lowercase()).filter(|text| !text.is_empty())
}

fn list(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| name.chars().take(100).collect()).take(200).collect();
    format!("the columns are `{}`", names.join("`, `"))
}
