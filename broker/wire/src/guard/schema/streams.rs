//! Requests of streams groups (KIP-1071), and the response that `ottla-client` decodes.

use super::{
    Api, Field, api, array, boolean, int16, int16s, int32, int32s, int64, string, strings,
    structure, uint16,
};

const KEY_VALUE: &[Field] = &[string("Key"), string("Value")];
const ENDPOINT: &[Field] = &[string("Host"), uint16("Port")];
const TASK_IDS: &[Field] = &[string("SubtopologyId"), int32s("Partitions")];
const TASK_OFFSET: &[Field] = &[string("SubtopologyId"), int32("Partition"), int64("Offset")];

const TOPIC_INFO: &[Field] = &[
    string("Name"),
    int32("Partitions"),
    int16("ReplicationFactor"),
    array("TopicConfigs").of(KEY_VALUE),
];

const SUBTOPOLOGY: &[Field] = &[
    string("SubtopologyId"),
    strings("SourceTopics"),
    strings("SourceTopicRegex"),
    array("StateChangelogTopics").of(TOPIC_INFO),
    strings("RepartitionSinkTopics"),
    array("RepartitionSourceTopics").of(TOPIC_INFO),
    array("CopartitionGroups").of(&[
        int16s("SourceTopics"),
        int16s("SourceTopicRegex"),
        int16s("RepartitionSourceTopics"),
    ]),
];

pub(super) const APIS: &[Api] = &[
    api(88, "StreamsGroupHeartbeat")
        .version_range(0, 1)
        .flexible_since(0)
        .of(&[
            string("GroupId"),
            string("MemberId"),
            int32("MemberEpoch"),
            int32("EndpointInformationEpoch"),
            string("InstanceId").nullable(),
            string("RackId").nullable(),
            int32("RebalanceTimeoutMs"),
            structure("Topology")
                .of(&[int32("Epoch"), array("Subtopologies").of(SUBTOPOLOGY)])
                .nullable(),
            array("ActiveTasks").of(TASK_IDS).nullable(),
            array("StandbyTasks").of(TASK_IDS).nullable(),
            array("WarmupTasks").of(TASK_IDS).nullable(),
            string("ProcessId").nullable(),
            structure("UserEndpoint").of(ENDPOINT).nullable(),
            array("ClientTags").of(KEY_VALUE).nullable(),
            array("TaskOffsets").of(TASK_OFFSET).nullable(),
            array("TaskEndOffsets").of(TASK_OFFSET).nullable(),
            boolean("ShutdownApplication"),
        ]),
    api(89, "StreamsGroupDescribe")
        .version_range(0, 1)
        .flexible_since(0)
        .of(&[
            strings("GroupIds"),
            boolean("IncludeAuthorizedOperations"),
            boolean("IncludeTopologyDescription").since(1),
        ]),
];

const DESCRIBED_SUBTOPOLOGY: &[Field] = &[
    string("SubtopologyId"),
    strings("SourceTopics"),
    strings("RepartitionSinkTopics"),
    array("StateChangelogTopics").of(TOPIC_INFO),
    array("RepartitionSourceTopics").of(TOPIC_INFO),
];

const ASSIGNMENT: &[Field] = &[
    array("ActiveTasks").of(TASK_IDS),
    array("StandbyTasks").of(TASK_IDS),
    array("WarmupTasks").of(TASK_IDS),
];

const MEMBER: &[Field] = &[
    string("MemberId"),
    int32("MemberEpoch"),
    string("InstanceId").nullable(),
    string("RackId").nullable(),
    string("ClientId"),
    string("ClientHost"),
    int32("TopologyEpoch"),
    string("ProcessId"),
    structure("UserEndpoint").of(ENDPOINT).nullable(),
    array("ClientTags").of(KEY_VALUE),
    array("TaskOffsets").of(TASK_OFFSET),
    array("TaskEndOffsets").of(TASK_OFFSET),
    structure("Assignment").of(ASSIGNMENT),
    structure("TargetAssignment").of(ASSIGNMENT),
    boolean("IsClassic"),
];

pub(super) const RESPONSES: &[Api] = &[api(89, "StreamsGroupDescribe").flexible_since(0).of(&[
    int32("ThrottleTimeMs"),
    array("Groups").of(&[
        int16("ErrorCode"),
        string("ErrorMessage").nullable(),
        string("GroupId"),
        string("GroupState"),
        int32("GroupEpoch"),
        int32("AssignmentEpoch"),
        structure("Topology")
            .of(&[
                int32("Epoch"),
                array("Subtopologies").of(DESCRIBED_SUBTOPOLOGY).nullable(),
            ])
            .nullable(),
        array("Members").of(MEMBER),
        int32("AuthorizedOperations"),
    ]),
])];
