//! Pages of matching records, in time order across partitions.

use std::time::Duration;

use ottla_connect::data::RawRecord;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::decode::Decoder;
use super::filter::Filter;
use super::merge::{Merge, Order};
use super::reader::{Event, Reader};
use super::search::Search;
use super::selection::{Bound, Ranges};
use super::view::{PREVIEW_BYTES, RecordView};
use crate::{Cluster, Result, Warnings};

pub(super) const PAGE_RECORDS: usize = 50;
pub(super) const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    pub topic: String,
    /// All if empty.
    pub partitions: Vec<i32>,
    pub order: Order,
    pub start: Bound,
    /// Text that the decoded key, the decoded value or a header must contain, in any letter case.
    pub filter: String,
    /// From the previous page.
    pub cursor: Option<Ranges>,
}

/// The records found since the previous update, and the progress since the first.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Update {
    pub records: Vec<RecordView>,
    /// Offsets for a search, records for a tail.
    pub scanned: i64,
    /// How many offsets a search scans at most.
    pub total: i64,
    /// How many matches a tail has left out.
    pub skipped: u64,
    pub warnings: Warnings,
    /// Set in the last update of a page if another may follow.
    pub cursor: Option<Ranges>,
}

/// The search for one page. Dropping it cancels the search.
pub struct Browser {
    search: Search,
    reader: Reader,
    filter: Filter,
    merge: Merge<RecordView>,
    /// What the reader is scanning, or `None` after the last update.
    windows: Option<Ranges>,
    /// The part of the cursor that belongs to unavailable partitions.
    postponed: Ranges,
    update: Update,
}

impl Browser {
    pub async fn open(cluster: &Cluster, decoder: Decoder, query: Query) -> Result<Browser> {
        Browser::search(cluster, decoder, Search::from(&query)).await
    }

    pub async fn search(
        cluster: &Cluster,
        decoder: Decoder,
        mut search: Search,
    ) -> Result<Browser> {
        let (mut reader, filter) = search.open(cluster, decoder).await?;
        let warnings = search.hidden(cluster).await;
        let mut ranges = reader.unassign();
        let mut cursor = search.cursor.take();
        if let Some(cursor) = &mut cursor {
            for (partition, range) in &mut ranges {
                let left = cursor.remove(partition).unwrap_or_default();
                *range = range.start.max(left.start)..range.end.min(left.end);
            }
        }
        ranges.retain(|_, range| !range.is_empty());
        Ok(Browser {
            reader,
            filter,
            update: Update {
                total: offset_count(&ranges),
                warnings,
                ..Update::default()
            },
            merge: Merge::new(ranges, search.order, PAGE_RECORDS),
            search,
            windows: Some(Ranges::new()),
            postponed: cursor.unwrap_or_default(),
        })
    }

    /// Scans for a moment. Returns `None` after the page is complete.
    pub async fn next(&mut self) -> Result<Option<Update>> {
        if self.windows.is_none() {
            return Ok(None);
        }
        let due = Instant::now() + UPDATE_INTERVAL;
        while Instant::now() < due
            && let Some(windows) = &self.windows
        {
            match self.reader.next().await? {
                Some(Event::Records(records)) => {
                    for record in &records {
                        let found = match self.search.is_in_time(record) {
                            true => self.filter.select(record).await,
                            false => None,
                        };
                        let view = found.map(|decoded| decoded.view(PREVIEW_BYTES));
                        offer(&mut self.merge, record, view);
                    }
                }
                Some(Event::Skipped(message)) => self.update.warnings.add(message),
                Some(Event::Failed(partition, error)) => {
                    if let Some(window) = windows.get(&partition) {
                        self.merge.abandon(partition, window);
                    }
                    self.update.warnings.add(error.message);
                }
                None => {
                    self.update.scanned += offset_count(windows);
                    self.update.records.extend(self.merge.end_round(windows));
                    self.begin_round();
                }
            }
        }
        let mut update = Update {
            records: std::mem::take(&mut self.update.records),
            ..self.update.clone()
        };
        for warning in self.filter.warnings() {
            update.warnings.add(warning);
        }
        Ok(Some(update))
    }

    fn begin_round(&mut self) {
        self.windows = self.merge.begin_round();
        if let Some(windows) = &self.windows {
            return self.reader.assign(windows.clone());
        }
        let mut cursor = self.merge.remaining();
        cursor.append(&mut self.postponed);
        cursor.retain(|_, range| !range.is_empty());
        self.update.cursor = Some(cursor).filter(|cursor| !cursor.is_empty());
    }
}

pub(super) fn offset_count(ranges: &Ranges) -> i64 {
    ranges
        .values()
        .map(|range| range.end - range.start)
        .fold(0, i64::saturating_add)
}

fn offer<T>(merge: &mut Merge<T>, record: &RawRecord, item: Option<T>) {
    let parts = record.key.iter().chain(&record.value);
    let bytes = size_of::<RawRecord>() + parts.map(|part| part.len()).sum::<usize>();
    merge.offer(
        record.partition,
        record.offset,
        record.timestamp.unwrap_or(-1),
        bytes,
        item,
    );
}

/// Narrows a reader that has not started to its `count` newest records. Compaction and transactions leave gaps in the
/// offsets, so this reads the records once.
pub async fn keep_newest(reader: &mut Reader, count: usize) -> Result<()> {
    keep_newest_matches(reader, count, None).await
}

/// Like [`keep_newest`], but counts only the records that the filter selects.
pub async fn keep_newest_matches(
    reader: &mut Reader,
    count: usize,
    mut filter: Option<&mut Filter>,
) -> Result<()> {
    let mut ranges = reader.unassign();
    let mut merge = Merge::new(ranges.clone(), Order::Newest, count);
    let mut failures = Vec::new();
    while let Some(windows) = merge.begin_round() {
        reader.assign(windows.clone());
        while let Some(event) = reader.next().await? {
            match event {
                Event::Records(records) => {
                    for record in &records {
                        let matches = match &mut filter {
                            Some(filter) => filter.select(record).await.is_some(),
                            None => true,
                        };
                        offer(&mut merge, record, matches.then_some(()));
                    }
                }
                Event::Skipped(_) => {}
                Event::Failed(partition, error) => {
                    if let Some(window) = windows.get(&partition) {
                        merge.abandon(partition, window);
                    }
                    failures.push((partition, error));
                }
            }
        }
        merge.end_round(&windows);
    }
    for (range, older) in ranges.values_mut().zip(merge.remaining().values()) {
        range.start = older.end;
    }
    for (partition, error) in failures {
        ranges.remove(&partition);
        reader.defer(Event::Failed(partition, error));
    }
    reader.assign(ranges);
    Ok(())
}
