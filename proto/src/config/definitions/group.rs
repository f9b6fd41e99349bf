//! The configs of a group (KIP-848, KIP-932).

use super::{ConfigDef, Valid, boolean, int, text};

pub struct GroupDef {
    pub def: ConfigDef,
    /// Set for numbers, and for a list that overrides a broker key.
    pub broker: Option<BrokerKeys>,
}

/// The broker key that a group config overrides, and the two that bound it.
pub struct BrokerKeys {
    pub default: &'static str,
    pub min: &'static str,
    pub max: &'static str,
}

/// Stands for a bound that no broker key sets.
pub(in crate::config) const UNBOUNDED: &str = "";

pub static ASSIGNMENT_INTERVAL: GroupDef = GroupDef {
    def: int(
        "consumer.assignment.interval.ms",
        "1000",
        "The shortest time between two assignments of the group.",
    )
    .at_least(0),
    broker: Some(BrokerKeys {
        default: "group.consumer.assignment.interval.ms",
        min: "group.consumer.min.assignment.interval.ms",
        max: "group.consumer.max.assignment.interval.ms",
    }),
};

pub static HEARTBEAT_INTERVAL: GroupDef = GroupDef {
    def: int(
        "consumer.heartbeat.interval.ms",
        "5000",
        "Heartbeat interval of the group's members.",
    )
    .at_least(1),
    broker: Some(BrokerKeys {
        default: "group.consumer.heartbeat.interval.ms",
        min: "group.consumer.min.heartbeat.interval.ms",
        max: "group.consumer.max.heartbeat.interval.ms",
    }),
};

pub static SESSION_TIMEOUT: GroupDef = GroupDef {
    def: int(
        "consumer.session.timeout.ms",
        "45000",
        "Session timeout of the group's members.",
    )
    .at_least(1),
    broker: Some(BrokerKeys {
        default: "group.consumer.session.timeout.ms",
        min: "group.consumer.min.session.timeout.ms",
        max: "group.consumer.max.session.timeout.ms",
    }),
};

pub static SHARE_ASSIGNMENT_INTERVAL: GroupDef = GroupDef {
    def: int(
        "share.assignment.interval.ms",
        "1000",
        "The shortest time between two assignments of the share group.",
    )
    .at_least(0),
    broker: Some(BrokerKeys {
        default: "group.share.assignment.interval.ms",
        min: "group.share.min.assignment.interval.ms",
        max: "group.share.max.assignment.interval.ms",
    }),
};

pub static DELIVERY_COUNT_LIMIT: GroupDef = GroupDef {
    def: int(
        "share.delivery.count.limit",
        "5",
        "Maximum number of delivery attempts for a record.",
    )
    .valid(Valid::Between(2, 25)),
    broker: Some(BrokerKeys {
        default: "group.share.delivery.count.limit",
        min: "group.share.min.delivery.count.limit",
        max: "group.share.max.delivery.count.limit",
    }),
};

pub static SHARE_HEARTBEAT_INTERVAL: GroupDef = GroupDef {
    def: int(
        "share.heartbeat.interval.ms",
        "5000",
        "Heartbeat interval of the share group's members.",
    )
    .at_least(1),
    broker: Some(BrokerKeys {
        default: "group.share.heartbeat.interval.ms",
        min: "group.share.min.heartbeat.interval.ms",
        max: "group.share.max.heartbeat.interval.ms",
    }),
};

pub static MAX_RECORD_LOCKS: GroupDef = GroupDef {
    def: int(
        "share.partition.max.record.locks",
        "2000",
        "Maximum number of records in flight per partition.",
    )
    .valid(Valid::Between(100, 10_000)),
    broker: Some(BrokerKeys {
        default: "group.share.partition.max.record.locks",
        min: "group.share.min.partition.max.record.locks",
        max: "group.share.max.partition.max.record.locks",
    }),
};

pub static RECORD_LOCK_DURATION: GroupDef = GroupDef {
    def: int(
        "share.record.lock.duration.ms",
        "30000",
        "How long a delivered record is locked.",
    )
    .valid(Valid::Between(1_000, 3_600_000)),
    broker: Some(BrokerKeys {
        default: "group.share.record.lock.duration.ms",
        min: "group.share.min.record.lock.duration.ms",
        max: "group.share.max.record.lock.duration.ms",
    }),
};

pub static SHARE_SESSION_TIMEOUT: GroupDef = GroupDef {
    def: int(
        "share.session.timeout.ms",
        "45000",
        "Session timeout of the share group's members.",
    )
    .at_least(1),
    broker: Some(BrokerKeys {
        default: "group.share.session.timeout.ms",
        min: "group.share.min.session.timeout.ms",
        max: "group.share.max.session.timeout.ms",
    }),
};

pub static AUTO_OFFSET_RESET: GroupDef = GroupDef {
    def: text(
        "share.auto.offset.reset",
        "latest",
        "Where the share group starts in a new partition: `latest`, `earliest` or `by_duration:PnDTnHnMn.nS`.",
    ),
    broker: None,
};

pub static ISOLATION_LEVEL: GroupDef = GroupDef {
    def: text(
        "share.isolation.level",
        "read_uncommitted",
        "Whether the share group receives records of open and aborted transactions.",
    )
    .valid(Valid::OneOf(&["read_committed", "read_uncommitted"])),
    broker: None,
};

pub static RENEW_ENABLE: GroupDef = GroupDef {
    def: boolean(
        "share.renew.acknowledge.enable",
        "true",
        "Whether members may renew their locks.",
    ),
    broker: None,
};

pub static DEAD_LETTER_TOPIC: GroupDef = GroupDef {
    def: text(
        "errors.deadletterqueue.topic.name",
        "",
        "The topic that gets a dead letter for each record that the share group rejects or fails to process. \
         Empty: the group has none.",
    ),
    broker: None,
};

pub static DEAD_LETTER_COPY: GroupDef = GroupDef {
    def: boolean(
        "errors.deadletterqueue.copy.record.enable",
        "false",
        "Whether a dead letter has the key and value of its record.",
    ),
    broker: None,
};

pub(in crate::config) static STREAMS_SESSION_TIMEOUT: GroupDef = GroupDef {
    def: int(
        "streams.session.timeout.ms",
        "45000",
        "Session timeout of the streams group's members.",
    )
    .at_least(1),
    broker: Some(BrokerKeys {
        default: "group.streams.session.timeout.ms",
        min: "group.streams.min.session.timeout.ms",
        max: "group.streams.max.session.timeout.ms",
    }),
};

pub(in crate::config) static STREAMS_HEARTBEAT_INTERVAL: GroupDef = GroupDef {
    def: int(
        "streams.heartbeat.interval.ms",
        "5000",
        "Heartbeat interval of the streams group's members.",
    )
    .at_least(1),
    broker: Some(BrokerKeys {
        default: "group.streams.heartbeat.interval.ms",
        min: "group.streams.min.heartbeat.interval.ms",
        max: "group.streams.max.heartbeat.interval.ms",
    }),
};

pub(in crate::config) static STREAMS_ASSIGNMENT_INTERVAL: GroupDef = GroupDef {
    def: int(
        "streams.assignment.interval.ms",
        "1000",
        "The shortest time between two assignments of the streams group.",
    )
    .at_least(0),
    broker: Some(BrokerKeys {
        default: "group.streams.assignment.interval.ms",
        min: "group.streams.min.assignment.interval.ms",
        max: "group.streams.max.assignment.interval.ms",
    }),
};

pub(in crate::config) static STREAMS_STANDBY_REPLICAS: GroupDef = GroupDef {
    def: int(
        "streams.num.standby.replicas",
        "0",
        "Number of standby replicas of each stateful task.",
    )
    .at_least(0),
    broker: Some(BrokerKeys {
        default: "group.streams.num.standby.replicas",
        min: UNBOUNDED,
        max: "group.streams.max.standby.replicas",
    }),
};

pub(in crate::config) static STREAMS_INITIAL_DELAY: GroupDef = GroupDef {
    def: int(
        "streams.initial.rebalance.delay.ms",
        "3000",
        "How long the empty streams group waits for more members before it assigns tasks.",
    )
    .at_least(0),
    broker: Some(BrokerKeys {
        default: "group.streams.initial.rebalance.delay.ms",
        min: UNBOUNDED,
        max: UNBOUNDED,
    }),
};

pub(in crate::config) static STREAMS_RACK_TAGS: GroupDef = GroupDef {
    def: super::list(
        "streams.rack.aware.assignment.tags",
        "",
        "The client tags over whose values the replicas of a task are spread.",
    ),
    broker: Some(BrokerKeys {
        default: "group.streams.rack.aware.assignment.tags",
        min: UNBOUNDED,
        max: UNBOUNDED,
    }),
};

static STREAMS_ASSIGNOR: GroupDef = GroupDef {
    def: text(
        "streams.assignor.name",
        "sticky",
        "The task assignor of the streams group.",
    )
    .valid(Valid::OneOf(&["sticky"])),
    broker: None,
};

/// The configs that need `ottla.version` 2.
pub(in crate::config) static LEVEL_2: &[&GroupDef] = &[
    &STREAMS_ASSIGNMENT_INTERVAL,
    &STREAMS_ASSIGNOR,
    &STREAMS_HEARTBEAT_INTERVAL,
    &STREAMS_INITIAL_DELAY,
    &STREAMS_RACK_TAGS,
    &STREAMS_SESSION_TIMEOUT,
    &STREAMS_STANDBY_REPLICAS,
    &DEAD_LETTER_COPY,
    &DEAD_LETTER_TOPIC,
];

/// The configs of `ottla.version` 1, sorted by name.
pub static GROUP: [&GroupDef; 12] = [
    &ASSIGNMENT_INTERVAL,
    &HEARTBEAT_INTERVAL,
    &SESSION_TIMEOUT,
    &SHARE_ASSIGNMENT_INTERVAL,
    &AUTO_OFFSET_RESET,
    &DELIVERY_COUNT_LIMIT,
    &SHARE_HEARTBEAT_INTERVAL,
    &ISOLATION_LEVEL,
    &MAX_RECORD_LOCKS,
    &RECORD_LOCK_DURATION,
    &RENEW_ENABLE,
    &SHARE_SESSION_TIMEOUT,
];

pub fn find(name: &str) -> Option<&'static ConfigDef> {
    let mut defs = GROUP.iter().chain(LEVEL_2).map(|g| &g.def);
    defs.find(|def| def.name == name)
}

/// Sorted by name.
pub fn all() -> Vec<&'static GroupDef> {
    let mut all: Vec<_> = GROUP.iter().chain(LEVEL_2).copied().collect();
    all.sort_unstable_by_key(|key| key.def.name);
    all
}
