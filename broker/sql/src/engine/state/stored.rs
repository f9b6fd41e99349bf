//! Writes a state to its changelog, and fills it from there.

use super::{State, new_engine};
use crate::engine::changelog::StoredSegment;
use crate::engine::header::{Header, RecordKey, Retention, Series};
use crate::engine::interface::Segments;
use crate::engine::{Change, Format, StateError};

impl State {
    /// The changelog records since the last call. They must be written atomically and in order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let Some(commit) = self.engine.take_changes(&mut self.log) else {
            return Vec::new();
        };
        let mut changes = commit.changes;
        if self.rule.format() >= Format::V2 {
            changes.extend(std::mem::take(&mut self.row_tombstones));
        }
        let header = Header {
            expiry: commit.expiry,
            state_id: self.rule.plan().state_id.clone().into_bytes(),
            retention: Retention::of(&self.rule),
            records: self.log.records() + commit.row_records,
            upstreams: self.upstreams.clone(),
        };
        let header = header.encode();
        if header != self.header {
            self.header.clone_from(&header);
            changes.push(Change {
                key: RecordKey::Header.encode(),
                value: Some(header),
            });
        }
        changes
    }

    /// Schedules the deletion of a record that is of no use to this rule.
    pub(in crate::engine) fn delete_record(&mut self, series: Series, id: u64, part: u32) {
        match series {
            Series::Entries => self.log.delete_record(id, part),
            Series::Rows => self
                .engine
                .delete_row_record(id, part, &mut self.row_tombstones),
        }
    }

    /// For an empty state whose changelog has rows. Format 1 would not record what becomes of them.
    fn use_format_2(&mut self) {
        self.rule = self.rule.clone().with_format(Format::V2);
        self.engine = new_engine(&self.rule);
    }

    /// Gives an empty state the rows of another statement.
    pub(in crate::engine) fn load_foreign_rows(
        &mut self,
        segments: Vec<StoredSegment>,
        horizon: i64,
    ) -> Result<(), StateError> {
        self.use_format_2();
        self.engine
            .load_foreign_rows(segments, horizon, &mut self.row_tombstones)
    }

    /// Fills an empty state from segments, oldest first.
    pub(in crate::engine) fn load(
        &mut self,
        header: &Header,
        entries: &mut Segments,
        rows: Vec<StoredSegment>,
    ) -> Result<(), StateError> {
        self.header = header.encode();
        self.upstreams.clone_from(&header.upstreams);
        self.watermark = self.least_watermark();
        self.log.resume();
        if header.expiry.is_some() {
            self.use_format_2();
        }
        self.engine
            .load(header, self.watermark, entries, rows, &mut self.log)
    }
}
