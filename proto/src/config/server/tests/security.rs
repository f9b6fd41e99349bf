//! Secured listeners and their own settings.

use std::collections::BTreeMap;

use super::{SAMPLE, load};
use crate::config::{Scope, SecurityProtocol, check_feature_level, describe_broker, replace};

const STORE: &str = "listener.name.ssl.ssl.keystore.location";

#[test]
fn the_inter_broker_protocol_names_the_listener() {
    let overrides = [
        "listeners=PLAINTEXT://a:1,SASL_SSL://a:2",
        "security.inter.broker.protocol=sasl_ssl",
    ];
    let (config, _) = load(None, &[], &overrides).unwrap();
    assert_eq!(
        config.listeners.broker[1].protocol,
        SecurityProtocol::SaslSsl
    );
    assert!(config.serves_peers("SASL_SSL") && !config.serves_peers("PLAINTEXT"));
    assert!(config.is_secured() && !config.has_authorizer());
}

#[test]
fn a_listeners_value_precedes_the_brokers() {
    let env = [(
        "KAFKA_LISTENER_NAME_PLAINTEXT_SCRAM___SHA___512_SASL_JAAS_CONFIG",
        "hunter2",
    )];
    let overrides = [
        "ssl.keystore.location=/shared",
        "listener.name.CONTROLLER.ssl.keystore.location=/own",
        "ssl.key.password=hunter2",
        "listener.name.controller.ssl.key.password=",
    ];
    let (config, _) = load(Some(SAMPLE), &env, &overrides).unwrap();
    assert_eq!(config.warnings(), []);
    for (listener, key, expected) in [
        ("CONTROLLER", "ssl.keystore.location", Some("/own")),
        ("PLAINTEXT", "ssl.keystore.location", Some("/shared")),
        ("CONTROLLER", "ssl.key.password", Some("")),
        ("PLAINTEXT", "ssl.keystore.type", Some("JKS")),
        (
            "PLAINTEXT",
            "scram-sha-512.sasl.jaas.config",
            Some("hunter2"),
        ),
        ("CONTROLLER", "scram-sha-512.sasl.jaas.config", None),
    ] {
        assert_eq!(
            config.listener_value(listener, key).as_deref(),
            expected,
            "{listener} {key}"
        );
    }
    let described = format!("{:?}", describe_broker(&config));
    assert!(described.contains("listener.name.plaintext.scram-sha-512.sasl.jaas.config"));
    assert!(!described.contains("hunter2"));
}

#[test]
fn only_a_brokers_own_stores_are_dynamic() {
    let set = |key: &str, scope| replace(&[(key.to_owned(), Some("/new".to_owned()))], scope);
    assert!(set(STORE, Scope::ClusterDefault).is_err());
    assert!(set("listener.name.ssl.plain.sasl.jaas.config", Scope::Broker).is_err());
    assert!(
        set(
            "listener.name.ssl.max.connections.per.ip.overrides",
            Scope::Broker
        )
        .is_err()
    );
    let own = set(STORE, Scope::Broker).unwrap();
    assert!(check_feature_level(0, Scope::Broker, &own).is_err());

    let (config, _) = load(None, &[], &["config.providers=env"]).unwrap();
    let none = BTreeMap::new();
    let changed = config.with_dynamic(&none, &own).unwrap();
    assert_eq!(
        changed
            .listener_value("SSL", "ssl.keystore.location")
            .unwrap(),
        "/new"
    );
    assert_eq!(changed.with_dynamic(&none, &none).unwrap(), config);
    let placeholder = BTreeMap::from([(STORE.to_owned(), "${env:HOME}".to_owned())]);
    assert!(config.with_dynamic(&none, &placeholder).is_err());
}
