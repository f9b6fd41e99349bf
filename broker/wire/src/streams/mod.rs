//! The messages of streams groups (KIP-1071), which `kafka-protocol` lacks. Fields have the names of Kafka's message
//! definitions. In a heartbeat, `None` means unchanged.

#[macro_use]
mod codec;
#[doc(hidden)]
pub mod share_offsets;

use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, VersionRange,
};

pub use codec::Null;

impl Request for StreamsGroupHeartbeatRequest {
    const KEY: i16 = 88;
    type Response = StreamsGroupHeartbeatResponse;
}

impl Request for StreamsGroupDescribeRequest {
    const KEY: i16 = 89;
    type Response = StreamsGroupDescribeResponse;
}

messages! {
    StreamsGroupHeartbeatRequest, 2;
    StreamsGroupHeartbeatResponse, 1;
    StreamsGroupDescribeRequest, 2;
    StreamsGroupDescribeResponse, 1;
    DescribedGroup, 1;
}

structs! {
    StreamsGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        endpoint_information_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        /// -1 if it is unchanged.
        rebalance_timeout_ms: i32,
        topology: Option<Topology>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        process_id: Option<String>,
        user_endpoint: Option<Endpoint>,
        client_tags: Option<Vec<KeyValue>>,
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        shutdown_application: bool,
    }

    Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    Subtopology {
        subtopology_id: String,
        source_topics: Vec<String>,
        source_topic_regex: Vec<String>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_sink_topics: Vec<String>,
        repartition_source_topics: Vec<TopicInfo>,
        copartition_groups: Vec<CopartitionGroup>,
    }

    /// Indexes into the lists of its subtopology.
    CopartitionGroup {
        source_topics: Vec<i16>,
        source_topic_regex: Vec<i16>,
        repartition_source_topics: Vec<i16>,
    }

    TopicInfo {
        name: String,
        partitions: i32,
        replication_factor: i16,
        topic_configs: Vec<KeyValue>,
    }

    KeyValue {
        key: String,
        value: String,
    }

    Endpoint {
        host: String,
        port: u16,
    }

    TaskIds {
        subtopology_id: String,
        partitions: Vec<i32>,
    }

    TaskOffset {
        subtopology_id: String,
        partition: i32,
        offset: i64,
    }

    StreamsGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: String,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag_legacy: i32 = 0..1,
        task_offset_interval_ms: i32,
        acceptable_recovery_lag: i64 = 1..,
        status: Option<Vec<Status>>,
        active_tasks: Option<Vec<TaskIds>>,
        standby_tasks: Option<Vec<TaskIds>>,
        warmup_tasks: Option<Vec<TaskIds>>,
        topology_description_required: bool = 1..,
        endpoint_information_epoch: i32,
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>,
    }

    Status {
        status_code: i8,
        status_detail: String,
    }

    EndpointToPartitions {
        user_endpoint: Endpoint,
        active_partitions: Vec<TopicPartition>,
        standby_partitions: Vec<TopicPartition>,
    }

    TopicPartition {
        topic: String,
        partitions: Vec<i32>,
    }

    StreamsGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
        include_topology_description: bool = 1..,
    }

    StreamsGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedGroup>,
    }

    DescribedGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<Member>,
        authorized_operations: i32,
        topology_description: Null = 1..,
        topology_description_status: i8 = 1..,
        assignor_name: Option<String> = 1..,
    }

    DescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    DescribedSubtopology {
        subtopology_id: String,
        source_topics: Vec<String>,
        repartition_sink_topics: Vec<String>,
        state_changelog_topics: Vec<TopicInfo>,
        repartition_source_topics: Vec<TopicInfo>,
    }

    Member {
        member_id: String,
        member_epoch: i32,
        instance_id: Option<String>,
        rack_id: Option<String>,
        client_id: String,
        client_host: String,
        topology_epoch: i32,
        process_id: String,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
        task_offsets: Vec<TaskOffset>,
        task_end_offsets: Vec<TaskOffset>,
        assignment: Assignment,
        target_assignment: Assignment,
        is_classic: bool,
    }

    Assignment {
        active_tasks: Vec<TaskIds>,
        standby_tasks: Vec<TaskIds>,
        warmup_tasks: Vec<TaskIds>,
    }
}

impl Subtopology {
    /// Every topic that it names.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        let internal = self
            .repartition_source_topics
            .iter()
            .chain(&self.state_changelog_topics);
        let named = self
            .source_topics
            .iter()
            .chain(&self.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    }
}

impl DescribedSubtopology {
    /// The topics that its tasks consume.
    pub fn inputs(&self) -> impl Iterator<Item = &String> {
        let repartitioned = self.repartition_source_topics.iter();
        self.source_topics
            .iter()
            .chain(repartitioned.map(|topic| &topic.name))
    }

    /// Every topic that it names.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        let changelogs = self.state_changelog_topics.iter().map(|topic| &topic.name);
        self.inputs()
            .chain(&self.repartition_sink_topics)
            .chain(changelogs)
    }
}
