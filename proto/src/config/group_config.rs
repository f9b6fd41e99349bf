//! The settings in force for one group: its own configs over the broker's.

use std::collections::BTreeMap;

use super::check::Fault;
use super::definitions::Valid;
use super::definitions::group::*;
use super::error::ConfigError;
use super::server::ServerConfig;

type Configs = BTreeMap<String, String>;

/// The keys of the session timeout, the heartbeat interval and the assignment interval.
type Timers = [&'static GroupDef; 3];

static CONSUMER_TIMERS: Timers = [&SESSION_TIMEOUT, &HEARTBEAT_INTERVAL, &ASSIGNMENT_INTERVAL];
static SHARE_TIMERS: Timers = [
    &SHARE_SESSION_TIMEOUT,
    &SHARE_HEARTBEAT_INTERVAL,
    &SHARE_ASSIGNMENT_INTERVAL,
];

static STREAMS_TIMERS: Timers = [
    &STREAMS_SESSION_TIMEOUT,
    &STREAMS_HEARTBEAT_INTERVAL,
    &STREAMS_ASSIGNMENT_INTERVAL,
];

/// The settings of a streams group (KIP-1071).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsSettings {
    pub timers: GroupSettings,
    pub initial_rebalance_delay_ms: i32,
    pub standby_replicas: i32,
    pub rack_tags: Vec<String>,
    pub max_size: i32,
}

impl StreamsSettings {
    pub fn of(server: &ServerConfig, configs: &Configs) -> StreamsSettings {
        StreamsSettings {
            timers: timers(server, configs, STREAMS_TIMERS),
            initial_rebalance_delay_ms: number(server, configs, &STREAMS_INITIAL_DELAY),
            standby_replicas: number(server, configs, &STREAMS_STANDBY_REPLICAS),
            rack_tags: list(server, configs, &STREAMS_RACK_TAGS),
            max_size: server.values().int("group.streams.max.size").max(1),
        }
    }

    /// Whether the broker's configuration allows streams groups.
    pub fn is_enabled(server: &ServerConfig) -> bool {
        let protocols = server
            .values()
            .list("group.coordinator.rebalance.protocols");
        protocols.iter().any(|protocol| protocol == "streams")
    }
}

/// The timers of a group of the consumer protocol, or of a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
}

/// How records are delivered to a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    pub lock_duration_ms: i32,
    pub delivery_count_limit: i32,
    pub max_record_locks: i32,
    pub may_renew: bool,
    pub read_committed: bool,
    pub reset: OffsetReset,
}

/// Where a share group's dead letters go (KIP-1191).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetterQueue<'a> {
    pub topic: &'a str,
    pub copies_records: bool,
}

impl DeadLetterQueue<'_> {
    /// The topic config that lets share groups write to a topic.
    pub const ENABLE_KEY: &'static str = "errors.deadletterqueue.group.enable";

    /// `None` if a group with these configs has none.
    pub fn of(configs: &Configs) -> Option<DeadLetterQueue<'_>> {
        let topic = text(configs, &DEAD_LETTER_TOPIC);
        (!topic.is_empty()).then(|| DeadLetterQueue {
            topic,
            copies_records: text(configs, &DEAD_LETTER_COPY).eq_ignore_ascii_case("true"),
        })
    }
}

/// `share.auto.offset.reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Latest,
    Earliest,
    /// The first record that is at most this old.
    ByDuration {
        ms: i64,
    },
}

impl OffsetReset {
    fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "latest" => Some(OffsetReset::Latest),
            "earliest" => Some(OffsetReset::Earliest),
            _ => duration_ms(text.strip_prefix("by_duration:")?)
                .map(|ms| OffsetReset::ByDuration { ms }),
        }
    }
}

/// An ISO 8601 duration of the form `PnDTnHnMn.nS`.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let text = text
        .strip_prefix('P')
        .filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    let parts: [(&str, &[(char, f64)]); 2] = [
        (days, &[('D', 86_400e3)]),
        (time, &[('H', 3_600e3), ('M', 60e3), ('S', 1e3)]),
    ];
    let mut total_ms = 0.0;
    for (mut rest, units) in parts {
        for &(unit, unit_ms) in units {
            if let Some((number, after)) = rest.split_once(unit) {
                let is_allowed = |c: char| c.is_ascii_digit() || (c == '.' && unit == 'S');
                total_ms += number
                    .parse::<f64>()
                    .ok()
                    .filter(|_| number.chars().all(is_allowed))?
                    * unit_ms;
                rest = after;
            }
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Some(total_ms as i64)
}

/// The timers of a consumer group. `configs` are the group's own, from `Image::group_configs`.
pub fn group_settings(server: &ServerConfig, configs: &Configs) -> GroupSettings {
    timers(server, configs, CONSUMER_TIMERS)
}

/// The timers of a share group.
pub fn share_group_settings(server: &ServerConfig, configs: &Configs) -> GroupSettings {
    timers(server, configs, SHARE_TIMERS)
}

fn timers(server: &ServerConfig, configs: &Configs, keys: Timers) -> GroupSettings {
    let [
        session_timeout_ms,
        heartbeat_interval_ms,
        assignment_interval_ms,
    ] = keys.map(|key| number(server, configs, key));
    GroupSettings {
        session_timeout_ms,
        heartbeat_interval_ms,
        assignment_interval_ms,
    }
}

pub fn share_settings(server: &ServerConfig, configs: &Configs) -> ShareSettings {
    ShareSettings {
        lock_duration_ms: number(server, configs, &RECORD_LOCK_DURATION),
        delivery_count_limit: number(server, configs, &DELIVERY_COUNT_LIMIT),
        max_record_locks: number(server, configs, &MAX_RECORD_LOCKS),
        may_renew: text(configs, &RENEW_ENABLE).eq_ignore_ascii_case("true"),
        read_committed: text(configs, &ISOLATION_LEVEL) == "read_committed",
        reset: OffsetReset::parse(text(configs, &AUTO_OFFSET_RESET)).unwrap_or(OffsetReset::Latest),
    }
}

/// A stored value is clamped, because the broker's bounds may have changed since it was validated. The broker's own
/// value is clamped to the range of the group config.
pub(super) fn number(server: &ServerConfig, configs: &Configs, key: &GroupDef) -> i32 {
    let (broker, values) = (
        key.broker.as_ref().expect("a number has broker keys"),
        server.values(),
    );
    let value = match own(configs, key) {
        Some(value) => {
            let (min, max) = bounds(server, broker);
            value.max(min).min(max)
        }
        None => values.int(broker.default),
    };
    match key.def.valid {
        Valid::AtLeast(min) => value.max(min as i32),
        Valid::Between(min, max) => value.clamp(min as i32, max as i32),
        _ => value,
    }
}

fn bounds(server: &ServerConfig, broker: &BrokerKeys) -> (i32, i32) {
    let bound = |key: &str, none| match key {
        UNBOUNDED => none,
        key => server.values().int(key),
    };
    (bound(broker.min, 0), bound(broker.max, i32::MAX))
}

/// The value of a list that overrides a broker key.
pub(super) fn list(server: &ServerConfig, configs: &Configs, key: &GroupDef) -> Vec<String> {
    match (configs.get(key.def.name), &key.broker) {
        (None, Some(broker)) => server.values().list(broker.default).to_vec(),
        _ => {
            let items = text(configs, key).split(',').map(str::trim);
            items
                .filter(|item| !item.is_empty())
                .map(str::to_owned)
                .collect()
        }
    }
}

/// The value of a config that has no broker key.
pub(super) fn text<'a>(configs: &'a Configs, key: &GroupDef) -> &'a str {
    let own = configs.get(key.def.name).map(|value| value.trim());
    own.or(key.def.default).unwrap_or_default()
}

fn own(configs: &Configs, key: &GroupDef) -> Option<i32> {
    configs.get(key.def.name)?.trim().parse().ok()
}

/// Checks well-formed configs against the broker's bounds and against each other.
pub fn validate_group_configs(server: &ServerConfig, configs: &Configs) -> Result<(), ConfigError> {
    for key in all() {
        let (Some(broker), Some(value)) = (&key.broker, own(configs, key)) else {
            continue;
        };
        let (min, max) = bounds(server, broker);
        if !(min..=max).contains(&value) {
            let fault = Fault::Outside(
                match broker.min {
                    UNBOUNDED => min.to_string(),
                    key => format!("{min} ({key})"),
                },
                format!("{max} ({})", broker.max),
            );
            return Err(ConfigError::invalid(&key.def, &value.to_string(), fault));
        }
    }
    for keys @ [session_timeout, ..] in [CONSUMER_TIMERS, SHARE_TIMERS, STREAMS_TIMERS] {
        let settings = timers(server, configs, keys);
        let is_overridden = keys.iter().any(|key| configs.contains_key(key.def.name));
        if is_overridden && settings.session_timeout_ms <= settings.heartbeat_interval_ms {
            let fault = Fault::TooSmall(i64::from(settings.heartbeat_interval_ms) + 1);
            let value = settings.session_timeout_ms.to_string();
            return Err(ConfigError::invalid(&session_timeout.def, &value, fault));
        }
    }
    let topic = text(configs, &DEAD_LETTER_TOPIC);
    if topic.starts_with("__") {
        let fault = Fault::NotBuilt("the name of a dead-letter topic must not start with __");
        return Err(ConfigError::invalid(&DEAD_LETTER_TOPIC.def, topic, fault));
    }
    let reset = text(configs, &AUTO_OFFSET_RESET);
    if OffsetReset::parse(reset).is_none() {
        let fault = Fault::NotOneOf("latest, earliest, by_duration:PnDTnHnMn.nS".to_owned());
        return Err(ConfigError::invalid(&AUTO_OFFSET_RESET.def, reset, fault));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::duration_ms;

    #[test]
    fn durations_are_iso_8601() {
        for (text, ms) in [
            ("P2D", 172_800_000),
            ("pt1h30m", 5_400_000),
            ("P1DT0.5S", 86_400_500),
        ] {
            assert_eq!(duration_ms(text), Some(ms), "{text}");
        }
        for text in [
            "", "P", "PT", "P1DT", "P1H", "PT1D", "PT-1S", "PT1.5H", "PT1S1M", "PTS", "1D",
        ] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_rejected_or_not_negative(text in "P[0-9DTHMS.eé-]{0,24}") {
            prop_assert!(duration_ms(&text).is_none_or(|ms| ms >= 0));
        }
    }
}
