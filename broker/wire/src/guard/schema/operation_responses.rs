//! Responses to the requests that operate a cluster: features, quotas, reassignments and transactions.

use super::{Api, api, array, int16, int32, int32s, int64, string, uuid};

pub(super) const APIS: &[Api] = &[
    api(21, "DeleteRecords").version_range(1, 1).of(&[
        int32("ThrottleTimeMs"),
        array("Topics").of(&[
            string("Name"),
            array("Partitions").of(&[
                int32("PartitionIndex"),
                int64("LowWatermark"),
                int16("ErrorCode"),
            ]),
        ]),
    ]),
    api(27, "WriteTxnMarkers")
        .version_range(1, 1)
        .flexible_since(1)
        .of(&[array("Markers").of(&[
            int64("ProducerId"),
            array("Topics").of(&[
                string("Name"),
                array("Partitions").of(&[int32("PartitionIndex"), int16("ErrorCode")]),
            ]),
        ])]),
    api(43, "ElectLeaders").version_range(1, 1).of(&[
        int32("ThrottleTimeMs"),
        int16("ErrorCode"),
        array("ReplicaElectionResults").of(&[
            string("Topic"),
            array("PartitionResult").of(&[
                int32("PartitionId"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
    ]),
    api(45, "AlterPartitionReassignments")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Responses").of(&[
                string("Name"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int16("ErrorCode"),
                    string("ErrorMessage").nullable(),
                ]),
            ]),
        ]),
    api(47, "OffsetDelete").version_range(0, 0).of(&[
        int16("ErrorCode"),
        int32("ThrottleTimeMs"),
        array("Topics").of(&[
            string("Name"),
            array("Partitions").of(&[int32("PartitionIndex"), int16("ErrorCode")]),
        ]),
    ]),
    api(49, "AlterClientQuotas").version_range(0, 0).of(&[
        int32("ThrottleTimeMs"),
        array("Entries").of(&[
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Entity").of(&[string("EntityType"), string("EntityName").nullable()]),
        ]),
    ]),
    api(57, "UpdateFeatures")
        .version_range(1, 1)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Results").of(&[
                string("Feature"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
    api(61, "DescribeProducers")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            array("Topics").of(&[
                string("Name"),
                array("Partitions").of(&[
                    int32("PartitionIndex"),
                    int16("ErrorCode"),
                    string("ErrorMessage").nullable(),
                    array("ActiveProducers").of(&[
                        int64("ProducerId"),
                        int32("ProducerEpoch"),
                        int32("LastSequence"),
                        int64("LastTimestamp"),
                        int32("CoordinatorEpoch"),
                        int64("CurrentTxnStartOffset"),
                    ]),
                ]),
            ]),
        ]),
    api(65, "DescribeTransactions")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            array("TransactionStates").of(&[
                int16("ErrorCode"),
                string("TransactionalId"),
                string("TransactionState"),
                int32("TransactionTimeoutMs"),
                int64("TransactionStartTimeMs"),
                int64("ProducerId"),
                int16("ProducerEpoch"),
                array("Topics").of(&[string("Topic"), int32s("Partitions")]),
            ]),
        ]),
    api(92, "DeleteShareGroupOffsets")
        .version_range(0, 0)
        .flexible_since(0)
        .of(&[
            int32("ThrottleTimeMs"),
            int16("ErrorCode"),
            string("ErrorMessage").nullable(),
            array("Responses").of(&[
                string("TopicName"),
                uuid("TopicId"),
                int16("ErrorCode"),
                string("ErrorMessage").nullable(),
            ]),
        ]),
];
