//! Warnings about records that were sent as asked, but probably not as meant. A failed check gives no warning.

use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_base::time::{now_ms, utc_text};

use super::decode::{id_header, unframe};
use super::reader::{Event, Reader};
use super::selection::Selection;
use crate::metadata::topic_name;
use crate::{Cluster, topics};

/// The bit of Read in a set of authorized operations.
const READ: i32 = 1 << 3;
/// The last offsets of a partition may be transaction markers.
const SAMPLED_OFFSETS: i64 = 3;

/// Warns if retention will delete a record with this timestamp at once.
pub async fn retention_warning(cluster: &Cluster, topic: &str, oldest: i64) -> Option<String> {
    let configs = topics::configs(cluster, topic).await.ok()?;
    let value = |name: &str| {
        configs
            .iter()
            .find(|entry| entry.name == name)?
            .value
            .as_deref()
    };
    let retention: i64 = value("retention.ms")?.parse().ok()?;
    let applies = retention >= 0
        && value("cleanup.policy")?.contains("delete")
        && value("message.timestamp.type")? == "CreateTime";
    (applies && oldest < now_ms().saturating_sub(retention)).then(|| {
        format!(
            "the timestamps go back to {}, which is beyond the retention.ms of topic {topic}, so those records may \
             be deleted within minutes. Raise retention.ms, or import with new timestamps",
            utc_text(oldest)
        )
    })
}

/// Whether one of the latest values names a schema. It reads nothing without Read on the topic, so that the attempt is
/// not logged as a denial.
pub async fn has_schema_values(cluster: &Cluster, topic: &str) -> bool {
    sample(cluster, topic).await.is_some()
}

async fn sample(cluster: &Cluster, topic: &str) -> Option<()> {
    let name = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![name]))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    let response = cluster.call_any(8..=12, &request).await.ok()?;
    if response.topics.first()?.topic_authorized_operations & READ == 0 {
        return None;
    }
    let selection = Selection {
        retry_time: Default::default(),
        ..Selection::all(topic)
    };
    let mut reader = Reader::open(cluster, selection).await.ok()?;
    let ranges = reader.unassign();
    let (partition, range) = ranges.into_iter().find(|(_, range)| !range.is_empty())?;
    let latest = range.start.max(range.end - SAMPLED_OFFSETS)..range.end;
    reader.assign([(partition, latest)].into());
    while let Some(event) = reader.next().await.ok()? {
        let Event::Records(records) = event else {
            continue;
        };
        for record in records {
            let header = id_header(&record.headers, "__value_schema_id");
            if record
                .value
                .as_ref()
                .is_some_and(|value| unframe(header, value).is_some())
            {
                return Some(());
            }
        }
    }
    None
}
