//! Responses to the administrative requests of `ottla-client`.

use super::{
    Api, api, array, boolean, bytes, float64, int8, int16, int32, int32s, int64, string, strings,
    structure, uint16, uuid,
};

pub(super) const APIS: &[Api] = &[
    api(15, "DescribeGroups").version_range(0, 4).of(&[
        int32("ThrottleTimeMs").since(1),
        array("Groups").of(&[
            int16("ErrorCode"),
            string("GroupId"),
            string("GroupState"),
            string("ProtocolType"),
            string("ProtocolData"),
            array("Members").of(&[
                string("MemberId"),
                string("GroupInstanceId").since(4).nullable(),
                string("ClientId"),
                string("ClientHost"),
                bytes("MemberMetadata"),
                bytes("MemberAssignment"),
            ]),
            int32("AuthorizedOperations").since(3),
        ]),
    ]),
    api(16, "ListGroups")
        .version_range(4, 5)
        .flexible_since(3)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            array("Groups").of(&[
                string("GroupId"),
                string("ProtocolType"),
                string("GroupState"),
                string("GroupType").since(5),
            ]),
        ]),
    api(19, "CreateTopics")
        .version_range(2, 7)
        .flexible_since(5)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Topics").of(&[
                string("Name"),
                uuid("TopicId").since(7),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                int16("TopicConfigErrorCode").since(5).tag(0),
                int32("NumPartitions").since(5),
                int16("ReplicationFactor").since(5),
                array("Configs").since(5).nullable().of(&[
                    string("Name"),
                    string("Value").nullable(),
                    boolean("ReadOnly"),
                    int8("ConfigSource"),
                    boolean("IsSensitive"),
                ]),
            ]),
        ]),
    api(20, "DeleteTopics")
        .version_range(4, 5)
        .flexible_since(4)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Responses").of(&[
                string("Name"),
                int16("ErrorCode"),
                string("ErrorMessage").since(5).nullable(),
            ]),
        ]),
    api(29, "DescribeAcls").version_range(1, 1).of(&[
        int32("ThrottleTimeMs"),
        int16("ErrorCode"),
        string("ErrorMessage").nullable(),
        array("Resources").of(&[
            int8("ResourceType"),
            string("ResourceName"),
            int8("PatternType"),
            array("Acls").of(&[
                string("Principal"),
                string("Host"),
                int8("Operation"),
                int8("PermissionType"),
            ]),
        ]),
    ]),
    api(30, "CreateAcls").version_range(1, 1).of(&[
        int32("ThrottleTimeMs"),
        array("Results").of(&[int16("ErrorCode"), string("ErrorMessage").nullable()]),
    ]),
    api(31, "DeleteAcls").version_range(1, 1).of(&[
        int32("ThrottleTimeMs"),
        array("FilterResults").of(&[
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("MatchingAcls").of(&[
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                int8("ResourceType"),
                string("ResourceName"),
                int8("PatternType"),
                string("Principal"),
                string("Host"),
                int8("Operation"),
                int8("PermissionType"),
            ]),
        ]),
    ]),
    api(32, "DescribeConfigs")
        .version_range(1, 4)
        .flexible_since(4)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Results").of(&[
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                int8("ResourceType"),
                string("ResourceName"),
                array("Configs").of(&[
                    string("Name"),
                    string("Value").nullable(),
                    boolean("ReadOnly"),
                    int8("ConfigSource"),
                    boolean("IsSensitive"),
                    array("Synonyms").of(&[
                        string("Name"),
                        string("Value").nullable(),
                        int8("Source"),
                    ]),
                    int8("ConfigType").since(3),
                    string("Documentation").since(3).nullable(),
                ]),
            ]),
        ]),
    api(35, "DescribeLogDirs")
        .version_range(2, 4)
        .flexible_since(2)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode").since(3),
            array("Results").of(&[
                int16("ErrorCode"),
                string("LogDir"),
                array("Topics").of(&[
                    string("Name"),
                    array("Partitions").of(&[
                        int32("PartitionIndex"),
                        int64("PartitionSize"),
                        int64("OffsetLag"),
                        boolean("IsFutureKey"),
                    ]),
                ]),
                int64("TotalBytes").since(4),
                int64("UsableBytes").since(4),
            ]),
        ]),
    api(37, "CreatePartitions")
        .version_range(2, 3)
        .flexible_since(2)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Results").of(&[
                string("Name"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
    api(42, "DeleteGroups")
        .version_range(1, 2)
        .flexible_since(2)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Results").of(&[string("GroupId"), int16("ErrorCode")]),
        ]),
    api(44, "IncrementalAlterConfigs")
        .version_range(0, 1)
        .flexible_since(1)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Responses").of(&[
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                int8("ResourceType"),
                string("ResourceName"),
            ]),
        ]),
    api(46, "ListPartitionReassignments")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Topics").of(&[
                string("Name"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int32s("Replicas"),
                    int32s("AddingReplicas"),
                    int32s("RemovingReplicas"),
                ]),
            ]),
        ]),
    api(48, "DescribeClientQuotas").version_range(0, 0).of(&[
        int32("ThrottleTimeMs"),
        int16("ErrorCode"),
        string("ErrorMessage").nullable(),
        array("Entries").nullable().of(&[
            array("Entity").of(&[string("EntityType"), string("EntityName").nullable()]),
            array("Values").of(&[string("Key"), float64("Value")]),
        ]),
    ]),
    api(50, "DescribeUserScramCredentials")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Results").of(&[
                string("User"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                array("CredentialInfos").of(&[int8("Mechanism"), int32("Iterations")]),
            ]),
        ]),
    api(51, "AlterUserScramCredentials")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Results").of(&[
                string("User"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
    api(55, "DescribeQuorum")
        .version_range(0, 2)
        .flexible_since(0)
        .of(&[
            int16("ErrorCode"),
            string("ErrorMessage").since(2).nullable(),
            array("Topics").of(&[
                string("TopicName"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int16("ErrorCode"),
                    string("ErrorMessage").since(2).nullable(),
                    int32("LeaderId"),
                    int32("LeaderEpoch"),
                    int64("HighWatermark"),
                    array("CurrentVoters").of(&[
                        int32("ReplicaId"),
                        uuid("ReplicaDirectoryId").since(2),
                        int64("LogEndOffset"),
                        int64("LastFetchTimestamp").since(1),
                        int64("LastCaughtUpTimestamp").since(1),
                    ]),
                    array("Observers").of(&[
                        int32("ReplicaId"),
                        uuid("ReplicaDirectoryId").since(2),
                        int64("LogEndOffset"),
                        int64("LastFetchTimestamp").since(1),
                        int64("LastCaughtUpTimestamp").since(1),
                    ]),
                ]),
            ]),
            array("Nodes").since(2).of(&[
                int32("NodeId"),
                array("Listeners").of(&[string("Name"), string("Host"), uint16("Port")]),
            ]),
        ]),
    api(60, "DescribeCluster")
        .version_range(0, 2)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            int8("EndpointType").since(1),
            string("ClusterId"),
            int32("ControllerId"),
            array("Brokers").of(&[
                int32("BrokerId"),
                string("Host"),
                int32("Port"),
                string("Rack").nullable(),
                boolean("IsFenced").since(2),
            ]),
            int32("ClusterAuthorizedOperations"),
        ]),
    api(80, "AddRaftVoter")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
        ]),
    api(81, "RemoveRaftVoter")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
        ]),
    api(64, "UnregisterBroker")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
        ]),
    api(66, "ListTransactions")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            strings("UnknownStateFilters"),
            array("TransactionStates").of(&[
                string("TransactionalId"),
                int64("ProducerId"),
                string("TransactionState"),
            ]),
        ]),
    api(69, "ConsumerGroupDescribe")
        .version_range(0, 1)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Groups").of(&[
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                string("GroupId"),
                string("GroupState"),
                int32("GroupEpoch"),
                int32("AssignmentEpoch"),
                string("AssignorName"),
                array("Members").of(&[
                    string("MemberId"),
                    string("InstanceId").nullable(),
                    string("RackId").nullable(),
                    int32("MemberEpoch"),
                    string("ClientId"),
                    string("ClientHost"),
                    strings("SubscribedTopicNames"),
                    string("SubscribedTopicRegex").nullable(),
                    structure("Assignment").of(&[array("TopicPartitions").of(&[
                        uuid("TopicId"),
                        string("TopicName"),
                        int32s("Partitions"),
                    ])]),
                    structure("TargetAssignment").of(&[array("TopicPartitions").of(&[
                        uuid("TopicId"),
                        string("TopicName"),
                        int32s("Partitions"),
                    ])]),
                    int8("MemberType").since(1),
                ]),
                int32("AuthorizedOperations"),
            ]),
        ]),
    api(77, "ShareGroupDescribe")
        .version_range(1, 1)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Groups").of(&[
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
                string("GroupId"),
                string("GroupState"),
                int32("GroupEpoch"),
                int32("AssignmentEpoch"),
                string("AssignorName"),
                array("Members").of(&[
                    string("MemberId"),
                    string("RackId").nullable(),
                    int32("MemberEpoch"),
                    string("ClientId"),
                    string("ClientHost"),
                    strings("SubscribedTopicNames"),
                    structure("Assignment").of(&[array("TopicPartitions").of(&[
                        uuid("TopicId"),
                        string("TopicName"),
                        int32s("Partitions"),
                    ])]),
                ]),
                int32("AuthorizedOperations"),
            ]),
        ]),
    api(90, "DescribeShareGroupOffsets")
        .version_range(0, 1)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Groups").of(&[
                string("GroupId"),
                array("Topics").of(&[
                    string("TopicName"),
                    uuid("TopicId"),
                    array("Partitions").of(&[
                        int32("PartitionIndex"),
                        int64("StartOffset"),
                        int32("LeaderEpoch"),
                        int64("Lag").since(1),
                        int16("ErrorCode"),
                        string("ErrorMessage").nullable(),
                    ]),
                ]),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
    api(91, "AlterShareGroupOffsets")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Responses").of(&[
                string("TopicName"),
                uuid("TopicId"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int16("ErrorCode"),
                    string("ErrorMessage").nullable(),
                ]),
            ]),
        ]),
];
