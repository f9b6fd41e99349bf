//! A topic's tiered storage settings, and Kafka's rules for them (KIP-405, KIP-950, KIP-1241).

use std::collections::BTreeMap;

use super::check::{self, Fault};
use super::error::ConfigError;
use super::server::ServerConfig;
use super::topic_config::Effective;

type Configs = BTreeMap<String, String>;

const ENABLE: &str = "remote.storage.enable";

/// The records that are older than `ms`, or followed by `bytes`. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Threshold {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicTiering {
    pub is_enabled: bool,
    pub is_copy_disabled: bool,
    pub deletes_on_disable: bool,
    pub local_retention: Threshold,
    /// Only these records are uploaded. `None`: all.
    pub copy_lag: Option<Threshold>,
}

impl Effective<'_> {
    fn is_true(&self, key: &str) -> bool {
        check::boolean(&self.text(key)) == Some(true)
    }

    fn signed(&self, key: &str) -> i64 {
        self.text(key).parse().unwrap_or(-1)
    }

    /// `unit` is `ms` or `bytes`. Negative: no limit.
    fn local_retention(&self, unit: &str) -> i64 {
        match self.signed(&format!("local.retention.{unit}")) {
            -2 => self.signed(&format!("retention.{unit}")),
            own => own,
        }
    }

    fn copy_lag(&self, unit: &str) -> i64 {
        match self.signed(&format!("remote.copy.lag.{unit}")) {
            -1 => self.local_retention(unit),
            own => own,
        }
    }
}

fn threshold(value: impl Fn(&str) -> i64) -> Threshold {
    Threshold {
        ms: value("ms").try_into().ok(),
        bytes: value("bytes").try_into().ok(),
    }
}

pub fn topic_tiering(server: &ServerConfig, overrides: &Configs) -> TopicTiering {
    // Most topics have none of these keys.
    if !overrides.keys().any(|key| key.starts_with("remote.")) {
        return TopicTiering::default();
    }
    let values = Effective { server, overrides };
    let lag = threshold(|unit| values.copy_lag(unit));
    let is_immediate = lag.ms == Some(0) || lag.bytes == Some(0) || lag == Threshold::default();
    TopicTiering {
        is_enabled: values.is_true(ENABLE),
        is_copy_disabled: values.is_true("remote.log.copy.disable"),
        deletes_on_disable: values.is_true("remote.log.delete.on.disable")
            || values.text("remote.log.msk.disable.policy") == "Delete",
        local_retention: threshold(|unit| values.local_retention(unit)),
        copy_lag: (!is_immediate).then_some(lag),
    }
}

/// Checks a change of a topic's configs from `before` to `after`. Without tiered storage any values are accepted, as in
/// earlier releases. `feature_level` is that of `tiered.storage.version`.
pub fn validate_tiering(
    server: &ServerConfig,
    feature_level: i16,
    before: &Configs,
    after: &Configs,
) -> Result<(), ConfigError> {
    if feature_level < 1 || server.values().get("remote.log.storage.system.enable") != Some("true")
    {
        return Ok(());
    }
    let values = Effective {
        server,
        overrides: after,
    };
    let refuse = |key: &str, fault| {
        let (key, value) = (key.to_owned(), values.text(key));
        Err(ConfigError::Invalid { key, value, fault })
    };
    let tiering = topic_tiering(server, after);
    if !tiering.is_enabled {
        let why = "disabling remote storage deletes the remote data, which needs remote.log.delete.on.disable=true. To \
                   keep it readable, set remote.storage.enable=true and remote.log.copy.disable=true";
        return match topic_tiering(server, before).is_enabled && !tiering.deletes_on_disable {
            true => refuse(ENABLE, Fault::NotBuilt(why)),
            false => Ok(()),
        };
    }
    if check::list(&values.text("cleanup.policy")).any(|policy| policy == "compact") {
        return refuse(
            ENABLE,
            Fault::NotBuilt("remote storage for a compacted topic"),
        );
    }
    for unit in ["ms", "bytes"] {
        let (total, local) = (
            values.signed(&format!("retention.{unit}")),
            values.local_retention(unit),
        );
        let local_key = format!("local.retention.{unit}");
        if total >= 0 && !(0..=total).contains(&local) {
            let most = format!("retention.{unit} ({total})");
            return refuse(&local_key, Fault::Outside("0".to_owned(), most));
        }
        if tiering.is_copy_disabled && local != total {
            let why = "with remote.log.copy.disable=true, nothing more leaves the local disk";
            return refuse(
                &local_key,
                Fault::Only(format!("-2 or retention.{unit}"), why),
            );
        }
        if local >= 0 && values.copy_lag(unit) > local {
            let most = format!("{local_key} ({local})");
            return refuse(
                &format!("remote.copy.lag.{unit}"),
                Fault::Outside("-1".to_owned(), most),
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(overrides: &[&str]) -> ServerConfig {
        let overrides = Vec::from_iter(overrides.iter().map(ToString::to_string));
        ServerConfig::load(None, [], &overrides).unwrap().0
    }

    fn configs(text: &str) -> Configs {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }

    #[test]
    fn kafkas_rules_apply_only_with_tiered_storage() {
        let (on, off) = (
            server(&["remote.log.storage.system.enable=true"]),
            server(&[]),
        );
        let before = configs("remote.storage.enable=true");
        for (after, refused) in [
            ("local.retention.ms=5 retention.ms=5", None),
            (
                "local.retention.ms=6 retention.ms=5",
                Some("local.retention.ms"),
            ),
            (
                "local.retention.bytes=-1 retention.bytes=5",
                Some("local.retention.bytes"),
            ),
            ("cleanup.policy=compact,delete", Some("compacted")),
            ("remote.log.copy.disable=true", None),
            (
                "remote.log.copy.disable=true local.retention.ms=5",
                Some("copy.disable"),
            ),
            (
                "local.retention.ms=5 remote.copy.lag.ms=6",
                Some("remote.copy.lag.ms"),
            ),
            ("remote.storage.enable=false", Some("delete.on.disable")),
            (
                "remote.storage.enable=false remote.log.delete.on.disable=true",
                None,
            ),
            (
                "remote.storage.enable=false remote.log.msk.disable.policy=Delete",
                None,
            ),
        ] {
            let after = configs(&format!("remote.storage.enable=true {after}"));
            let error = validate_tiering(&on, 1, &before, &after)
                .err()
                .map(|e| e.to_string());
            assert_eq!(error.is_some(), refused.is_some(), "{after:?}: {error:?}");
            assert!(
                error
                    .unwrap_or_default()
                    .contains(refused.unwrap_or_default())
            );
            assert_eq!(validate_tiering(&on, 0, &before, &after), Ok(()));
            assert_eq!(validate_tiering(&off, 1, &before, &after), Ok(()));
        }
    }

    #[test]
    fn unset_limits_follow_the_retention() {
        let own = configs("remote.storage.enable=TRUE retention.bytes=9 remote.copy.lag.ms=-1");
        let tiering = topic_tiering(&server(&["log.local.retention.ms=7"]), &own);
        let (ms, bytes) = (Some(7), Some(9));
        assert!(tiering.is_enabled);
        assert_eq!(tiering.local_retention, Threshold { ms, bytes });
        assert_eq!(tiering.copy_lag, Some(tiering.local_retention));
    }
}
