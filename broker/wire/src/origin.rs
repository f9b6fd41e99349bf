//! The tagged field of Metadata by which a topic names the cluster that first had it.

use bytes::Bytes;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

/// Empty in a request. In the response, each topic that has been part of a link has it.
pub const ORIGIN_TAG: i32 = 20_331;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster_id: String,
    /// Whether the topic's records are now written on the cluster that answers.
    pub is_writable: bool,
}

impl Origin {
    pub fn encode(&self) -> Bytes {
        let flag = [u8::from(self.is_writable)];
        [&flag, self.cluster_id.as_bytes()].concat().into()
    }

    pub fn of(topic: &MetadataResponseTopic) -> Option<Origin> {
        let field = topic.unknown_tagged_fields.get(&ORIGIN_TAG)?;
        let (flag, cluster_id) = field.split_first()?;
        Some(Origin {
            cluster_id: str::from_utf8(cluster_id).ok()?.to_owned(),
            is_writable: *flag == 1,
        })
    }
}
