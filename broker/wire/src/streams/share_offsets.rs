//! DescribeShareGroupOffsets for a client. `kafka-protocol` lacks version 1, which reports the lag (KIP-1226).

use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, VersionRange,
};

use super::codec;

impl Request for ShareOffsetsRequest {
    const KEY: i16 = 90;
    type Response = ShareOffsetsResponse;
}

messages! {
    ShareOffsetsRequest, 2;
    ShareOffsetsResponse, 1;
}

structs! {
    ShareOffsetsRequest {
        groups: Vec<AskedGroup>,
    }

    AskedGroup {
        group_id: String,
        /// `None` asks for all.
        topics: Option<Vec<AskedTopic>>,
    }

    AskedTopic {
        topic_name: String,
        partitions: Vec<i32>,
    }

    ShareOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<Group>,
    }

    Group {
        group_id: String,
        topics: Vec<Topic>,
        error_code: i16,
        error_message: Option<String>,
    }

    Topic {
        topic_name: String,
        topic_id: u128,
        partitions: Vec<Partition>,
    }

    Partition {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: Lag = 1..,
        error_code: i16,
        error_message: Option<String>,
    }
}

/// The offsets from the start offset on that are still to be delivered. `None` if the broker does not know them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lag(pub Option<i64>);

impl codec::Field for Lag {
    fn read(input: &mut &[u8], version: i16) -> anyhow::Result<Self> {
        Ok(Lag(
            Some(<i64 as codec::Field>::read(input, version)?).filter(|lag| *lag >= 0)
        ))
    }

    fn write(&self, out: &mut Vec<u8>, version: i16) {
        codec::Field::write(&self.0.unwrap_or(-1), out, version);
    }
}
