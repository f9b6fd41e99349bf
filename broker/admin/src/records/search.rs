//! What the console's record browser asks for.

use ottla_connect::data::RawRecord;
use serde::{Deserialize, Serialize};

use super::browse::Query;
use super::decode::Decoder;
use super::filter::Filter;
use super::format::DataFormat;
use super::merge::Order;
use super::reader::{Isolation, Reader};
use super::selection::{Bound, Ranges, Selection};
use super::transactions::open_transactions;
use crate::{Cluster, Error, Result, Warnings};

/// A [`Query`] with further options.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Search {
    pub topic: String,
    /// All if empty.
    pub partitions: Vec<i32>,
    pub order: Order,
    pub start: Bound,
    /// Only records with an earlier timestamp match.
    pub until: Option<i64>,
    /// Text that the decoded key, the decoded value or a header must contain, in any letter case.
    pub filter: String,
    /// The condition of a SQL WHERE clause.
    #[serde(rename = "where")]
    pub condition: String,
    pub key_format: DataFormat,
    pub value_format: DataFormat,
    pub isolation: Isolation,
    /// From the previous page.
    pub cursor: Option<Ranges>,
}

impl From<&Query> for Search {
    fn from(query: &Query) -> Search {
        Search {
            topic: query.topic.clone(),
            partitions: query.partitions.clone(),
            order: query.order,
            start: query.start,
            filter: query.filter.clone(),
            cursor: query.cursor.clone(),
            ..Search::default()
        }
    }
}

impl Search {
    fn selection(&self) -> Selection {
        Selection {
            partitions: self.partitions.clone(),
            start: self.start,
            ..Selection::all(&self.topic)
        }
    }

    /// The reader also returns the records after `until`, so that they count as progress.
    pub(super) async fn open(
        &self,
        cluster: &Cluster,
        decoder: Decoder,
    ) -> Result<(Reader, Filter)> {
        if matches!((self.start, self.until), (Bound::Time(since), Some(until)) if since > until) {
            return Err(Error::invalid("the time range must end after it starts"));
        }
        let decoder = decoder.with_formats(self.key_format, self.value_format);
        let filter = Filter::new(decoder, &self.filter, &self.condition)?;
        let reader = Reader::open_with(cluster, self.selection(), self.isolation).await?;
        Ok((reader, filter))
    }

    pub(super) fn is_in_time(&self, record: &RawRecord) -> bool {
        self.until.is_none() || record.timestamp.is_some() && record.timestamp < self.until
    }

    /// A warning for each open transaction at which the search ends.
    pub(super) async fn hidden(&self, cluster: &Cluster) -> Warnings {
        let mut warnings = Warnings::default();
        if self.isolation == Isolation::Committed {
            for open in open_transactions(cluster, &self.selection()).await {
                warnings.add(format!("{open}. Select Uncommitted to read them"));
            }
        }
        warnings
    }
}
