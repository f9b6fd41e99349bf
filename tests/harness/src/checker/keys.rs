//! The rules about keys, for topics that are compacted or expire: what a key shows last is what was last written
//! to it, on every replica, and what was deleted stays deleted.

use std::collections::BTreeMap;

use super::{Findings, Rule, Violation};

/// An acknowledged write. Each key has one writer, which counts its writes and waits for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyWrite {
    pub key: u32,
    pub number: u64,
    /// It was a tombstone.
    pub deletes: bool,
    pub offset: i64,
}

/// What a complete read of one replica shows, after all writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyView {
    pub node: u32,
    pub log_start_offset: i64,
    /// The last record of each key: offset and number.
    pub last: BTreeMap<u32, (i64, u64)>,
}

pub fn check_keys(writes: &[KeyWrite], views: &[KeyView]) -> Vec<Violation> {
    let mut found = Findings::default();
    let mut newest: BTreeMap<u32, KeyWrite> = BTreeMap::new();
    for write in writes {
        let known = newest.entry(write.key).or_insert(*write);
        if write.number > known.number {
            *known = *write;
        }
    }
    for view in views {
        for (key, write) in &newest {
            check_key(view, view.last.get(key), write, &mut found);
        }
    }
    found.list
}

fn check_key(view: &KeyView, shown: Option<&(i64, u64)>, write: &KeyWrite, found: &mut Findings) {
    let node = view.node;
    match shown {
        Some(shown) if *shown == (write.offset, write.number) => {}
        Some(shown) => found.add(Rule::CameBack, || {
            format!("node {node} ends with {shown:?} (offset, number), after {write:?}")
        }),
        // Tombstones go in time, and so does all that lies before the log's start.
        None if write.deletes || write.offset < view.log_start_offset => {}
        None => found.add(Rule::LostWrite, || {
            let start = view.log_start_offset;
            format!("node {node} lacks {write:?}, its log starts at {start}")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: KeyWrite = KeyWrite {
        key: 1,
        number: 4,
        deletes: false,
        offset: 10,
    };
    const DELETE: KeyWrite = KeyWrite {
        number: 5,
        deletes: true,
        offset: 20,
        ..PUT
    };

    fn rules(writes: &[KeyWrite], log_start_offset: i64, last: Option<(i64, u64)>) -> Vec<Rule> {
        let view = KeyView {
            node: 2,
            log_start_offset,
            last: last.into_iter().map(|last| (1, last)).collect(),
        };
        let found = check_keys(writes, &[KeyView::default(), view]);
        let of_view = found.into_iter().filter(|v| v.text.contains("node 2"));
        of_view.map(|violation| violation.rule).collect()
    }

    #[test]
    fn the_last_write_is_what_is_shown() {
        assert_eq!(rules(&[PUT], 0, Some((10, 4))), []);
        assert_eq!(rules(&[PUT], 0, None), [Rule::LostWrite]);
        assert_eq!(rules(&[PUT], 11, None), [], "it has expired");
        assert_eq!(rules(&[PUT], 0, Some((3, 2))), [Rule::CameBack]);
    }

    #[test]
    fn what_was_deleted_stays_deleted() {
        assert_eq!(rules(&[PUT, DELETE], 0, None), []);
        assert_eq!(rules(&[DELETE, PUT], 0, Some((20, 5))), []);
        assert_eq!(rules(&[PUT, DELETE], 0, Some((10, 4))), [Rule::CameBack]);
    }
}
