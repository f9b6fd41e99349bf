//! Responses that `ottla-client` decodes as a producer or consumer. The client does not send a request whose
//! response is neither here nor in `admin_responses`.

use super::{
    Api, api, array, boolean, bytes, int16, int32, int32s, int64, string, strings, structure, uuid,
};

pub(super) const APIS: &[Api] = &[
    api(0, "Produce")
        .version_range(3, 9)
        .flexible_since(9)
        .of(&[
            array("Responses").of(&[
                string("Name"),
                array("PartitionResponses").of(&[
                    int32("Index"),
                    int16("ErrorCode"),
                    int64("BaseOffset"),
                    int64("LogAppendTimeMs"),
                    int64("LogStartOffset").since(5),
                    array("RecordErrors").since(8).of(&[
                        int32("BatchIndex"),
                        string("BatchIndexErrorMessage").nullable(),
                    ]),
                    string("ErrorMessage").since(8).nullable(),
                ]),
            ]),
            int32("ThrottleTimeMs"),
        ]),
    api(1, "Fetch")
        .version_range(11, 13)
        .flexible_since(12)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            int32("SessionId"),
            array("Responses").of(&[
                string("Topic").until(12),
                uuid("TopicId").since(13),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int16("ErrorCode"),
                    int64("HighWatermark"),
                    int64("LastStableOffset"),
                    int64("LogStartOffset"),
                    structure("DivergingEpoch")
                        .of(&[int32("Epoch"), int64("EndOffset")])
                        .since(12)
                        .tag(0),
                    structure("CurrentLeader")
                        .of(&[int32("LeaderId"), int32("LeaderEpoch")])
                        .since(12)
                        .tag(1),
                    structure("SnapshotId")
                        .of(&[int64("EndOffset"), int32("Epoch")])
                        .since(12)
                        .tag(2),
                    array("AbortedTransactions")
                        .nullable()
                        .of(&[int64("ProducerId"), int64("FirstOffset")]),
                    int32("PreferredReadReplica"),
                    bytes("Records").nullable(),
                ]),
            ]),
        ]),
    api(2, "ListOffsets")
        .version_range(5, 9)
        .flexible_since(6)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Topics").of(&[
                string("Name"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int16("ErrorCode"),
                    int64("Timestamp"),
                    int64("Offset"),
                    int32("LeaderEpoch"),
                ]),
            ]),
        ]),
    api(3, "Metadata")
        .version_range(0, 13)
        .flexible_since(9)
        .of(&[
            int32("ThrottleTimeMs").since(3),
            array("Brokers").of(&[
                int32("NodeId"),
                string("Host"),
                int32("Port"),
                string("Rack").since(1).nullable(),
            ]),
            string("ClusterId").since(2).nullable(),
            int32("ControllerId").since(1),
            array("Topics").of(&[
                int16("ErrorCode"),
                string("Name").nullable_since(12),
                uuid("TopicId").since(10),
                boolean("IsInternal").since(1),
                array("Partitions").of(&[
                    int16("ErrorCode"),
                    int32("PartitionIndex"),
                    int32("LeaderId"),
                    int32("LeaderEpoch").since(7),
                    int32s("ReplicaNodes"),
                    int32s("IsrNodes"),
                    int32s("OfflineReplicas").since(5),
                ]),
                int32("TopicAuthorizedOperations").since(8),
            ]),
            int32("ClusterAuthorizedOperations").since(8).until(10),
            int16("ErrorCode").since(13),
        ]),
    api(8, "OffsetCommit").version_range(2, 7).of(&[
        int32("ThrottleTimeMs").since(3),
        array("Topics").of(&[
            string("Name"),
            array("Partitions").of(&[int32("PartitionIndex"), int16("ErrorCode")]),
        ]),
    ]),
    api(9, "OffsetFetch")
        .version_range(5, 8)
        .flexible_since(6)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Topics").until(7).of(&[
                string("Name"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int64("CommittedOffset"),
                    int32("CommittedLeaderEpoch"),
                    string("Metadata").nullable(),
                    int16("ErrorCode"),
                ]),
            ]),
            int16("ErrorCode").until(7),
            array("Groups").since(8).of(&[
                string("GroupId"),
                array("Topics").of(&[
                    string("Name"),
                    array("Partitions").of(&[
                        int32("PartitionIndex"),
                        int64("CommittedOffset"),
                        int32("CommittedLeaderEpoch"),
                        string("Metadata").nullable(),
                        int16("ErrorCode"),
                    ]),
                ]),
                int16("ErrorCode"),
            ]),
        ]),
    api(10, "FindCoordinator")
        .version_range(0, 4)
        .flexible_since(3)
        .of(&[
            int32("ThrottleTimeMs").since(1),
            int16("ErrorCode").until(3),
            string("ErrorMessage").since(1).until(3).nullable(),
            int32("NodeId").until(3),
            string("Host").until(3),
            int32("Port").until(3),
            array("Coordinators").since(4).of(&[
                string("Key"),
                int32("NodeId"),
                string("Host"),
                int32("Port"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
    api(11, "JoinGroup")
        .version_range(0, 6)
        .flexible_since(6)
        .of(&[
            int32("ThrottleTimeMs").since(2),
            int16("ErrorCode"),
            int32("GenerationId"),
            // Kafka allows null from version 7; `kafka-protocol` writes and reads it in every version.
            string("ProtocolName").nullable(),
            string("Leader"),
            string("MemberId"),
            array("Members").of(&[
                string("MemberId"),
                string("GroupInstanceId").since(5).nullable(),
                bytes("Metadata"),
            ]),
        ]),
    api(12, "Heartbeat")
        .version_range(0, 4)
        .flexible_since(4)
        .of(&[int32("ThrottleTimeMs").since(1), int16("ErrorCode")]),
    api(13, "LeaveGroup")
        .version_range(0, 5)
        .flexible_since(4)
        .of(&[
            int32("ThrottleTimeMs").since(1),
            int16("ErrorCode"),
            array("Members").since(3).of(&[
                string("MemberId"),
                string("GroupInstanceId").nullable(),
                int16("ErrorCode"),
            ]),
        ]),
    api(14, "SyncGroup")
        .version_range(0, 4)
        .flexible_since(4)
        .of(&[
            int32("ThrottleTimeMs").since(1),
            int16("ErrorCode"),
            bytes("Assignment"),
        ]),
    api(17, "SaslHandshake")
        .version_range(0, 1)
        .of(&[int16("ErrorCode"), strings("Mechanisms")]),
    // Version 3 is the first flexible one, but keeps header version 0. The client adds the missing byte for the check.
    api(18, "ApiVersions")
        .version_range(0, 4)
        .flexible_since(3)
        .of(&[
            int16("ErrorCode"),
            array("ApiKeys").of(&[int16("ApiKey"), int16("MinVersion"), int16("MaxVersion")]),
            int32("ThrottleTimeMs").since(1),
            array("SupportedFeatures").since(3).tag(0).of(&[
                string("Name"),
                int16("MinVersion"),
                int16("MaxVersion"),
            ]),
            int64("FinalizedFeaturesEpoch").since(3).tag(1),
            array("FinalizedFeatures").since(3).tag(2).of(&[
                string("Name"),
                int16("MaxVersionLevel"),
                int16("MinVersionLevel"),
            ]),
            boolean("ZkMigrationReady").since(3).tag(3),
        ]),
    api(22, "InitProducerId")
        .version_range(0, 4)
        .flexible_since(2)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            int64("ProducerId"),
            int16("ProducerEpoch"),
        ]),
    api(23, "OffsetForLeaderEpoch").version_range(2, 3).of(&[
        int32("ThrottleTimeMs"),
        array("Topics").of(&[
            string("Topic"),
            array("Partitions").of(&[
                int16("ErrorCode"),
                int32("Partition"),
                int32("LeaderEpoch"),
                int64("EndOffset"),
            ]),
        ]),
    ]),
    api(36, "SaslAuthenticate")
        .version_range(0, 2)
        .flexible_since(2)
        .of(&[
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            bytes("AuthBytes"),
            int64("SessionLifetimeMs").since(1),
        ]),
];
