//! The keys of changelog records, and the record that describes the others.

use std::collections::BTreeMap;

use super::error::narrow;
use super::{Rule, StateError};
use crate::value::binary::{
    put_bytes, put_signed, put_unsigned, take_bytes, take_signed, take_unsigned,
};

/// The first byte of every key. It covers the values too.
const VERSION: u8 = 1;

/// What a segment holds. It is the second byte of the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Series {
    /// History entries or panes.
    #[default]
    Entries = 1,
    /// Since format 2.
    Rows = 2,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum RecordKey {
    Header,
    /// With the segment's id and the number of the part.
    Segment(Series, u64, u32),
}

impl RecordKey {
    pub fn encode(self) -> Vec<u8> {
        match self {
            RecordKey::Header => vec![VERSION, 0],
            RecordKey::Segment(series, id, part) => [
                &[VERSION, series as u8][..],
                &id.to_be_bytes(),
                &part.to_be_bytes(),
            ]
            .concat(),
        }
    }

    pub fn decode(key: &[u8]) -> Result<RecordKey, StateError> {
        match *key {
            [VERSION, 0] => Ok(RecordKey::Header),
            // An id is below 2^63, so the next one cannot overflow.
            [VERSION, series @ (1 | 2), ref id @ .., a, b, c, d]
                if id.len() == 8 && id[0] < 0x80 =>
            {
                Ok(RecordKey::Segment(
                    if series == 1 {
                        Series::Entries
                    } else {
                        Series::Rows
                    },
                    u64::from_be_bytes(std::array::from_fn(|index| id[index])),
                    u32::from_be_bytes([a, b, c, d]),
                ))
            }
            [VERSION, ..] | [] => Err(StateError::damaged("a changelog record has an unknown key")),
            [version, ..] => Err(StateError::Version(version)),
        }
    }
}

/// How much of each key's past a state keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Retention {
    /// Every event of this many milliseconds before the watermark.
    pub range: i64,
    /// This many events before the watermark, unless they are older than `ttl`.
    pub rows: u64,
    pub ttl: i64,
}

impl Retention {
    pub fn of(rule: &Rule) -> Retention {
        let history = rule.plan().history;
        Retention {
            range: history.millis,
            rows: history.rows,
            ttl: match history.rows {
                0 => 0,
                _ => rule.settings().ttl_ms,
            },
        }
    }

    pub fn covers(self, needed: Retention) -> bool {
        // Without a time to live, a rule continues with the events that it still has.
        let ttl = needed.ttl <= self.ttl || needed.ttl == i64::MAX;
        let rows = needed.rows <= self.rows && ttl;
        needed.range <= self.range && (rows || needed.ttl <= self.range)
    }
}

#[derive(Debug)]
pub(super) struct Header {
    pub state_id: Vec<u8>,
    pub retention: Retention,
    /// The number of segment records, which reveals lost ones.
    pub records: u64,
    /// The watermark of each upstream partition.
    pub upstreams: BTreeMap<i32, i64>,
    /// Since format 2: the horizon of the rows, and the latest time of an expired entry.
    pub expiry: Option<(i64, i64)>,
}

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let out = &mut bytes;
        put_bytes(out, &self.state_id);
        put_signed(out, self.retention.range);
        put_unsigned(out, self.retention.rows);
        put_signed(out, self.retention.ttl);
        put_unsigned(out, self.records);
        put_unsigned(out, self.upstreams.len() as u64);
        for (&partition, &watermark) in &self.upstreams {
            put_signed(out, partition.into());
            put_signed(out, watermark);
        }
        if let Some((horizon, expired)) = self.expiry {
            put_signed(out, horizon);
            put_signed(out, expired);
        }
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Header, StateError> {
        let input = &mut bytes;
        let mut header = Header {
            state_id: take_bytes(input)?.to_vec(),
            retention: Retention {
                range: take_signed(input)?,
                rows: take_unsigned(input)?,
                ttl: take_signed(input)?,
            },
            records: take_unsigned(input)?,
            upstreams: BTreeMap::new(),
            expiry: None,
        };
        for _ in 0..take_unsigned(input)? {
            let partition = narrow(take_signed(input)?)?;
            header.upstreams.insert(partition, take_signed(input)?);
        }
        if !input.is_empty() {
            header.expiry = Some((take_signed(input)?, take_signed(input)?));
        }
        if !input.is_empty() {
            return Err(StateError::damaged("the changelog's header is too long"));
        }
        Ok(header)
    }
}
