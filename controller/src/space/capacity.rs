//! How many bytes of records a broker's disk can hold.
use std::time::Duration;

use ottla_proto::limits::DISK_RECLAIM_MS;
use ottla_proto::peer::DiskUsage;
use tokio::time::Instant;

/// The stored records plus the free space. Deleted records free their space only later, so they keep counting for up to
/// [`DISK_RECLAIM_MS`]. Otherwise a disk would seem to shrink with each replica that leaves it, and lose them all.
#[derive(Clone, Copy)]
pub(super) struct Capacity {
    pub bytes: u64,
    /// The most that was stored recently, and when.
    most_stored: u64,
    at: Instant,
}

impl Capacity {
    /// `None`: the store has no known limit.
    pub fn after(
        earlier: Option<Capacity>,
        usage: &DiskUsage,
        is_full: bool,
        now: Instant,
    ) -> Option<Capacity> {
        let room = if is_full { 0 } else { usage.room_bytes? };
        let sizes = usage.groups.values().map(|size| size.bytes);
        let stored = sizes.fold(0, u64::saturating_add);
        let measured = Capacity {
            bytes: stored.saturating_add(room),
            most_stored: stored,
            at: now,
        };
        let reclaim = Duration::from_millis(DISK_RECLAIM_MS);
        let held = earlier.filter(|e| e.most_stored > stored && now < e.at + reclaim);
        Some(held.map_or(measured, |earlier| {
            let at_most = earlier.most_stored.saturating_add(room);
            Capacity {
                bytes: earlier.bytes.clamp(measured.bytes, at_most),
                ..earlier
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use ottla_proto::peer::DataSize;

    use super::*;

    #[test]
    fn deleted_records_count_until_their_space_should_be_free() {
        let (mut now, mut capacity) = (Instant::now(), None);
        for (ms, bytes, room, expected) in [
            (0, 60, 40, 100),
            // Something else fills the disk.
            (1, 60, 0, 60),
            (1, 40, 0, 60),
            (1, 40, 20, 60),
            (1, 40, 50, 90),
            (1, 30, 0, 60),
            (DISK_RECLAIM_MS, 30, 0, 30),
        ] {
            now += Duration::from_millis(ms);
            let size = DataSize {
                bytes,
                ..DataSize::default()
            };
            let usage = DiskUsage {
                room_bytes: Some(room),
                groups: [(1, size)].into(),
                ..DiskUsage::default()
            };
            capacity = Capacity::after(capacity, &usage, false, now);
            assert_eq!(capacity.unwrap().bytes, expected, "{bytes} and {room}");
        }
    }
}
