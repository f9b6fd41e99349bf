//! Configurations that Kafka starts with although some of their keys do nothing.

use std::collections::BTreeMap;

use super::{SAMPLE, errors, load};
use crate::config::{ConfigProblem, ServerConfig, notices_line};

#[test]
fn each_ignored_key_gives_one_warning() {
    for (setting, expected) in [
        ("num.partitons=2", "did you mean num.partitions?"),
        ("Num.Partitions=2", "did you mean num.partitions?"),
        ("KAFKA_NUM_PARTITIONS=2", "did you mean num.partitions?"),
        ("kafka.num.partitions=2", "did you mean num.partitions?"),
        ("cluster.id=c", "the variable CLUSTER_ID"),
        ("retention.ms=1", "log.retention.ms"),
        ("security.protocol=PLAINTEXT", "not a configuration key"),
        ("inter.broker.protocol.version=3.9", "removed from Kafka"),
        ("zookeeper.set.acl=false", "there is no ZooKeeper"),
        ("ssl.enabled=false", "not a configuration key"),
        ("rsm.config.dir=/r", "has no plug-ins"),
        ("listener.name.plaintext.max.connections=1", "per listener"),
        ("listener.name.other.max.connections=1", "no listener other"),
        ("listener.name.plaintext.x=1", "not a configuration key"),
    ] {
        let (config, _) = load(Some(SAMPLE), &[], &[setting, setting]).unwrap();
        let [warning] = config.warnings() else {
            panic!("{setting}: {:?}", config.warnings());
        };
        assert!(warning.text.contains(expected), "{setting}: {warning}");
        assert_eq!(config.topic_creation.num_partitions, 1);
    }
    assert_eq!(load(Some(SAMPLE), &[], &[]).unwrap().0.warnings(), []);
}

#[test]
fn a_misspelt_protection_or_data_directory_is_an_error() {
    for setting in [
        "listener.security.protocol.maps=PLAINTEXT:SASL_SSL",
        "Listeners=SSL://:9092",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=A:PLAINTEXT, B:ssl",
        "authorizer.class=x",
        "client.passwords=x",
        "log.dris=/data",
    ] {
        assert!(load(Some(SAMPLE), &[], &[setting]).is_err(), "{setting}");
    }
    for setting in [
        "Listeners=PLAINTEXT://ssl-host:9092",
        "authorizer.class=",
        "kafka.logs.dir=/logs",
    ] {
        assert!(load(Some(SAMPLE), &[], &[setting]).is_ok(), "{setting}");
    }
}

#[test]
fn share_settings_that_release_0_1_0_accepts_are_clamped() {
    let overrides = [
        "group.share.record.lock.duration.ms=120000",
        "group.share.partition.max.record.locks=-1",
        "group.share.max.size=0",
    ];
    let (config, _) = load(None, &[], &overrides).unwrap();
    let settings = crate::config::share_settings(&config, &Default::default());
    assert_eq!(settings.lock_duration_ms, 120_000);
    assert_eq!(settings.max_record_locks, 100);
    assert_eq!(config.groups.share.max_size, 1);
}

#[test]
fn settings_that_ask_for_no_protection_are_accepted_with_a_notice() {
    for (setting, expected) in [
        (
            "unclean.leader.election.enable=true",
            "never elects an unclean",
        ),
        ("ssl.provider=SunJSSE", "OpenSSL provides TLS"),
        ("remote.log.storage.manager.class.name=x", "has no plug-ins"),
        ("remote.log.reader.threads=1", "sizes its cache and tasks"),
        ("group.share.enable=true", "share.version"),
        ("offsets.topic.compression.codec=3", "stored uncompressed"),
    ] {
        let (config, notices) = load(None, &[], &[setting]).unwrap();
        assert_eq!(config.warnings(), [], "{setting}");
        let line = notices_line(&notices).unwrap();
        assert!(line.contains(expected), "{setting}: {line}");
    }
}

#[test]
fn variables_of_other_images_are_read() {
    let env = [
        ("KAFKA_CFG_NUM_PARTITIONS", "3"),
        ("KAFKA_NUM_PARTITIONS", "2"),
        ("KAFKA_KRAFT_CLUSTER_ID", "bitnami"),
        ("KAFKA_TOPIC", "caf\u{fffd}"),
    ];
    let (config, _) = load(Some(SAMPLE), &env, &[]).unwrap();
    assert_eq!(config.topic_creation.num_partitions, 3);
    assert_eq!(config.cluster_id.as_deref(), Some("bitnami"));
    assert_eq!(config.warnings().len(), 1);
    let found = errors(Some(SAMPLE), &[("KAFKA_LOG_DIRS", "/caf\u{fffd}")], &[]);
    assert!(found[0].ends_with("its value is not UTF-8"), "{found:?}");
}

#[test]
fn a_listener_named_internal_is_the_inter_broker_listener_if_none_is_named_plaintext() {
    let overrides = [
        "listeners=EXTERNAL://a:1,INTERNAL://a:2",
        "listener.security.protocol.map=EXTERNAL:PLAINTEXT,INTERNAL:PLAINTEXT",
    ];
    let (config, _) = load(None, &[], &overrides).unwrap();
    assert!(config.serves_peers("INTERNAL") && !config.serves_peers("EXTERNAL"));
}

#[test]
fn a_cluster_id_must_fit_a_properties_file() {
    let long = "x".repeat(256);
    for (value, id, warnings) in [
        (
            " 4L6g3nShT-eMCtK--X86sw\n",
            Some("4L6g3nShT-eMCtK--X86sw"),
            0,
        ),
        ("", None, 0),
        ("a\nnode.id=2", None, 1),
        ("a\\", None, 1),
        (long.as_str(), None, 1),
    ] {
        let (config, _) = load(None, &[("CLUSTER_ID", value)], &[]).unwrap();
        assert_eq!(config.cluster_id.as_deref(), id);
        assert_eq!(config.warnings().len(), warnings, "{value:?}");
    }
}

#[test]
fn dynamic_configs_keep_the_chosen_data_directory() {
    let (mut config, _) = load(None, &[], &["log.dirs=/a, /b"]).unwrap();
    assert_eq!(config.log_dir, config.log_dirs()[0]);
    config.log_dir = "/b".into();
    let none = BTreeMap::new();
    assert_eq!(config.with_dynamic(&none, &none).unwrap(), config);
}

#[test]
fn client_keys_are_ignored_beside_the_security_settings_of_the_broker() {
    let mut overrides = ["security.protocol=SASL_SSL", "sasl.mechanism=PLAIN"]
        .map(String::from)
        .to_vec();
    assert_eq!(
        ServerConfig::load(None, [], &overrides)
            .unwrap_err()
            .0
            .len(),
        2
    );
    overrides.push("sasl.enabled.mechanisms=PLAIN".into());
    let (config, _) = ServerConfig::load(None, [], &overrides).unwrap();
    let is_ignored = |warning: &&ConfigProblem| warning.text.contains("a client setting");
    assert_eq!(config.warnings().iter().filter(is_ignored).count(), 2);
}
