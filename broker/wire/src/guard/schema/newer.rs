//! The request versions in [`crate::newer`]. Each schema describes one version.

use super::{
    Api, Field, api, array, boolean, int8, int16, int32, int32s, int64, share, string, strings,
    uuid,
};

const COMMITTED_TOPICS: Field = array("Topics").of(&[
    uuid("TopicId"),
    array("Partitions").of(&[
        int32("PartitionIndex"),
        int64("CommittedOffset"),
        int32("CommittedLeaderEpoch"),
        string("CommittedMetadata").nullable(),
    ]),
]);

pub(super) const APIS: &[Api] = &[
    api(2, "ListOffsets")
        .version_range(11, 11)
        .flexible_since(0)
        .of(&[
            int32("ReplicaId"),
            int8("IsolationLevel"),
            array("Topics").of(&[
                string("Name"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int32("CurrentLeaderEpoch"),
                    int64("Timestamp"),
                ]),
            ]),
            int32("TimeoutMs"),
        ]),
    api(8, "OffsetCommit")
        .version_range(10, 10)
        .flexible_since(0)
        .of(&[
            string("GroupId"),
            int32("GenerationIdOrMemberEpoch"),
            string("MemberId"),
            string("GroupInstanceId").nullable(),
            COMMITTED_TOPICS,
        ]),
    api(9, "OffsetFetch")
        .version_range(10, 10)
        .flexible_since(0)
        .of(&[
            array("Groups").of(&[
                string("GroupId"),
                string("MemberId").nullable(),
                int32("MemberEpoch"),
                array("Topics")
                    .of(&[uuid("TopicId"), int32s("PartitionIndexes")])
                    .nullable(),
            ]),
            boolean("RequireStable"),
        ]),
    api(18, "ApiVersions")
        .version_range(5, 5)
        .flexible_since(0)
        .of(&[
            string("ClientSoftwareName"),
            string("ClientSoftwareVersion"),
            string("ClusterId").nullable(),
            int32("NodeId"),
        ]),
    api(27, "WriteTxnMarkers")
        .version_range(2, 2)
        .flexible_since(0)
        .of(&[array("Markers").of(&[
            int64("ProducerId"),
            int16("ProducerEpoch"),
            boolean("TransactionResult"),
            array("Topics").of(&[string("Name"), int32s("PartitionIndexes")]),
            int32("CoordinatorEpoch"),
            int8("TransactionVersion"),
        ])]),
    api(28, "TxnOffsetCommit")
        .version_range(6, 6)
        .flexible_since(0)
        .of(&[
            string("TransactionalId"),
            string("GroupId"),
            int64("ProducerId"),
            int16("ProducerEpoch"),
            int32("GenerationIdOrMemberEpoch"),
            string("MemberId"),
            string("GroupInstanceId").nullable(),
            COMMITTED_TOPICS,
        ]),
    api(35, "DescribeLogDirs")
        .version_range(5, 5)
        .flexible_since(0)
        .of(&[array("Topics")
            .of(&[string("Topic"), int32s("Partitions")])
            .nullable()]),
    api(42, "DeleteGroups")
        .version_range(3, 3)
        .flexible_since(0)
        .of(&[strings("GroupsNames")]),
    api(78, "ShareFetch")
        .version_range(2, 2)
        .flexible_since(0)
        .of(share::FETCH),
    api(79, "ShareAcknowledge")
        .version_range(2, 2)
        .flexible_since(0)
        .of(share::ACKNOWLEDGE),
    api(90, "DescribeShareGroupOffsets")
        .version_range(1, 1)
        .flexible_since(0)
        .of(share::DESCRIBE_OFFSETS),
];
