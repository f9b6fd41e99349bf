//! Streams groups (KIP-1071). Earlier releases accept any number for these keys, so they have no ranges: values are
//! clamped when they are read.

use super::super::{ConfigDef, class_unset, int, list};

pub(super) static DEFS: &[ConfigDef] = &[
    int(
        "group.streams.session.timeout.ms",
        "45000",
        "Session timeout of streams group members.",
    ),
    int(
        "group.streams.min.session.timeout.ms",
        "45000",
        "Minimum session timeout of streams group members.",
    ),
    int(
        "group.streams.max.session.timeout.ms",
        "60000",
        "Maximum session timeout of streams group members.",
    ),
    int(
        "group.streams.heartbeat.interval.ms",
        "5000",
        "Heartbeat interval of streams group members.",
    ),
    int(
        "group.streams.min.heartbeat.interval.ms",
        "5000",
        "Minimum heartbeat interval of streams group members.",
    ),
    int(
        "group.streams.max.heartbeat.interval.ms",
        "15000",
        "Maximum heartbeat interval of streams group members.",
    ),
    int(
        "group.streams.max.size",
        "2147483647",
        "Maximum number of members in a streams group.",
    ),
    int(
        "group.streams.num.standby.replicas",
        "0",
        "Number of standby replicas of each stateful task.",
    ),
    int(
        "group.streams.max.standby.replicas",
        "2",
        "Maximum number of standby replicas that a group may set.",
    ),
    int(
        "group.streams.initial.rebalance.delay.ms",
        "3000",
        "How long an empty streams group waits for more members before it assigns tasks.",
    ),
    int(
        "group.streams.assignment.interval.ms",
        "1000",
        "The interval between two assignments of a streams group.",
    )
    .cluster_wide(),
    int(
        "group.streams.min.assignment.interval.ms",
        "0",
        "The shortest interval between two assignments of a streams group.",
    ),
    int(
        "group.streams.max.assignment.interval.ms",
        "15000",
        "The longest interval between two assignments of a streams group.",
    ),
    list(
        "group.streams.rack.aware.assignment.tags",
        "",
        "The client tags over whose values the replicas of a task are spread.",
    ),
    list(
        "group.streams.assignors",
        "sticky",
        "The available task assignors; the first is the default.",
    )
    .no_effect("only the sticky assignor exists"),
    class_unset(
        "group.streams.topology.description.plugin.class",
        "The Java class that stores descriptions of topologies (KIP-1331).",
    )
    .no_effect("descriptions of topologies are not stored"),
];
