//! Writes a state to its changelog, and fills it from there.

use super::{Content, State};
use crate::engine::changelog::StoredSegment;
use crate::engine::header::{Header, RecordKey, Retention, Series};
use crate::engine::over::Stores;
use crate::engine::{Change, Format, StateError};

impl State {
    /// The changelog records since the last call. They must be written atomically and in order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = match &mut self.content {
            Content::Stateless => return Vec::new(),
            Content::Over(over) => self.log.take(over),
            Content::Windows(windows) => self.log.take(windows),
            Content::Flow(runner) => runner.take_changes(&mut self.log),
        };
        let stores_rows = self.rule.format() >= Format::V2;
        if stores_rows {
            changes.extend(self.rows.take_changes());
        }
        let expiry = match &self.content {
            Content::Over(over) if stores_rows => Some((self.rows.horizon(), over.expired)),
            _ => None,
        };
        let header = Header {
            expiry,
            state_id: self.rule.plan().state_id.clone().into_bytes(),
            retention: Retention::of(&self.rule),
            records: self.log.records() + self.rows.log.records(),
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
            Series::Rows => self.rows.log.delete_record(id, part),
        }
    }

    /// Takes over from the rows of another statement, as `reset` does for a replay.
    pub(in crate::engine) fn load_foreign_rows(
        &mut self,
        segments: Vec<StoredSegment>,
        horizon: i64,
    ) -> Result<(), StateError> {
        self.rule = self.rule.clone().with_format(Format::V2);
        self.rows.load(segments, horizon, true)?;
        self.reset(&Vec::from_iter(self.upstreams()), true);
        Ok(())
    }

    /// Fills an empty state from segments, oldest first.
    pub(in crate::engine) fn load(
        &mut self,
        header: Header,
        segments: impl Iterator<Item = Result<StoredSegment, StateError>>,
        row_segments: Vec<StoredSegment>,
    ) -> Result<(), StateError> {
        self.header = header.encode();
        self.upstreams = header.upstreams;
        self.watermark = self.least_watermark();
        let (log, rows) = (&mut self.log, &mut self.rows);
        log.resume();
        if let Content::Flow(runner) = &mut self.content {
            return runner.load(segments, self.watermark, log);
        }
        if header.expiry.is_some() {
            // Format 1 would not record what becomes of the rows.
            self.rule = self.rule.clone().with_format(Format::V2);
            self.content = Content::new(&self.rule);
            rows.log.resume();
        }
        let oldest = self.watermark.saturating_sub(header.retention.range);
        let (horizon, expired) =
            (header.expiry).unwrap_or((self.watermark, oldest.saturating_sub(1)));
        rows.load(row_segments, horizon, false)?;
        for segment in segments {
            let StoredSegment { id, parts, bytes } = segment?;
            let location = log.adopt(id, parts);
            let input = &mut bytes.as_slice();
            loop {
                match &mut self.content {
                    Content::Stateless | Content::Flow(_) => return Err(StateError::OtherRule),
                    Content::Over(over) => over.load(input, location, log)?,
                    Content::Windows(windows) => windows.load(input, location, log)?,
                }
                if input.is_empty() {
                    break;
                }
            }
            log.seal(location);
        }
        match &mut self.content {
            Content::Stateless | Content::Flow(_) => {}
            Content::Over(over) => {
                over.expired = expired;
                over.loaded(&mut Stores { log, rows })?;
            }
            Content::Windows(windows) => windows.loaded(self.watermark, log),
        }
        Ok(())
    }
}
