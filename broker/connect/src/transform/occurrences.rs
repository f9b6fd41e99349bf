//! The log of records that a transform is configured to warn about.

use crate::data::SinkRecord;

/// Logs the 1st, 2nd, 4th, 8th... occurrence, so that a topic full of such records does not flood the log.
#[derive(Default)]
pub(super) struct Occurrences(u64);

impl Occurrences {
    pub fn warn(&mut self, record: &SinkRecord, what: &str) {
        if let Some(message) = self.count(record, what) {
            tracing::warn!("{message}");
        }
    }

    pub fn error(&mut self, record: &SinkRecord, what: &str) {
        if let Some(message) = self.count(record, what) {
            tracing::error!("{message}");
        }
    }

    fn count(&mut self, record: &SinkRecord, what: &str) -> Option<String> {
        self.0 += 1;
        self.0.is_power_of_two().then(|| {
            format!(
                "{what}: offset {} of {}-{} ({} so far)",
                record.offset, record.source, record.partition, self.0
            )
        })
    }
}
