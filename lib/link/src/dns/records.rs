//! The DNS records that connectors look up for clients, and their form on control streams.

use hickory_proto::rr::rdata::{PTR, SRV, TXT};
use hickory_proto::rr::{self, Name, RData};
use selvedge_proto::control::{Record, RecordType};

/// The type on control streams; none for types whose queries are not passed to connectors as they are.
pub fn kind(kind: rr::RecordType) -> Option<RecordType> {
    RecordType::try_from(i32::from(u16::from(kind)))
        .ok()
        .filter(|kind| matches!(kind, RecordType::Srv | RecordType::Txt | RecordType::Ptr))
}

/// A record for a control stream.
pub fn record(data: &RData) -> Option<Record> {
    Some(match data {
        RData::SRV(srv) => Record {
            target: srv.target.to_ascii(),
            priority: srv.priority.into(),
            weight: srv.weight.into(),
            port: srv.port.into(),
            text: Vec::new(),
        },
        RData::PTR(PTR(target)) => Record { target: target.to_ascii(), ..Record::default() },
        RData::TXT(txt) => {
            Record { text: txt.txt_data.iter().map(|text| text.to_vec()).collect(), ..Record::default() }
        }
        _ => return None,
    })
}

/// A record for a program; none if it is malformed.
pub fn data(kind: RecordType, record: &Record) -> Option<RData> {
    let target = || Name::from_ascii(&record.target).ok();
    let short = |number: u32| u16::try_from(number).ok();
    Some(match kind {
        RecordType::Srv => {
            RData::SRV(SRV::new(short(record.priority)?, short(record.weight)?, short(record.port)?, target()?))
        }
        RecordType::Ptr | RecordType::Reverse => RData::PTR(PTR(target()?)),
        RecordType::Txt => RData::TXT(TXT::try_new(record.text.iter().cloned()).ok()?),
        RecordType::Unspecified | RecordType::A | RecordType::Cname => return None,
    })
}
