//! Records that wait for their dead letters (KIP-1191), and how a [`Span`](super::Span) stores that.

use std::ops::Range;

/// Flags in a span's delivery count, which is at most 25. They need `ottla.version` 2.
const REJECTED: u8 = 0x40;
const EXHAUSTED: u8 = 0x80;
const COUNT: u8 = 0x3f;

/// Why a record gets a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Rejected,
    /// It has reached the delivery limit.
    Exhausted,
}

/// Records that are not delivered again, and are finished once their dead letters are written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Archiving {
    pub offsets: Range<i64>,
    pub deliveries: u8,
    pub cause: Cause,
}

pub(super) fn encode(deliveries: u8, cause: Cause) -> u8 {
    let flag = match cause {
        Cause::Rejected => REJECTED,
        Cause::Exhausted => EXHAUSTED,
    };
    flag | deliveries.min(COUNT)
}

/// The delivery count, and the cause if the records wait for their dead letters.
pub(super) fn decode(stored: u8) -> (u8, Option<Cause>) {
    let cause = match stored & !COUNT {
        0 => None,
        REJECTED => Some(Cause::Rejected),
        _ => Some(Cause::Exhausted),
    };
    (stored & COUNT, cause)
}
