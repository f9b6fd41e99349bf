use ottla_node::security::credentials::InitialUsers;
use ottla_proto::config::ServerConfig;
use ottla_security::jaas;

use super::*;

const SASL: &str = "KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092 KAFKA_CFG_INTER_BROKER_LISTENER_NAME=SASL_PLAINTEXT";
const TLS: &str = "KAFKA_CFG_LISTENERS=SSL://:9092 KAFKA_CFG_INTER_BROKER_LISTENER_NAME=SSL";

/// `variables` are separated by spaces.
fn load(variables: &str) -> Result<(ServerConfig, Vec<String>), String> {
    let variables = variables.split(' ').filter_map(|each| each.split_once('='));
    let mut environment =
        Map::from_iter(variables.map(|(name, value)| (name.into(), value.into())));
    let warnings = expand(&mut environment, "", &[])?;
    let (config, _) = ServerConfig::load(None, environment, &[]).unwrap();
    assert_eq!(config.warnings(), []);
    Ok((config, warnings))
}

#[test]
fn passwords_keep_their_characters_and_may_be_in_files() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}a\"b\\c; é]=$\r\n").unwrap();
    let path = file.path().display();
    let (config, _) = load(&format!(
        "{SASL} {CLIENT_USERS}=ann,b@x {CLIENT_PASSWORDS}_FILE={path}"
    ))
    .unwrap();
    let entry = config.listener_value("SASL_PLAINTEXT", "plain.sasl.jaas.config");
    let entries = jaas::parse(&entry.unwrap()).unwrap();
    assert_eq!(
        Vec::from_iter(entries[0].options()),
        [("user_ann", "a\"b\\c"), ("user_b@x", "é]=$")]
    );
    let users = InitialUsers::parse(&config).unwrap();
    assert_eq!(
        Vec::from_iter(users.iter().map(|user| &user.name)),
        ["ann", "b@x", "ann", "b@x"]
    );
}

#[test]
fn there_are_no_default_passwords() {
    for (variables, expected) in [
        (
            format!("{SASL} {CLIENT_USERS}=a,b {CLIENT_PASSWORDS}=hunter2"),
            "one password for each of the 2",
        ),
        (
            format!("{SASL} KAFKA_INTER_BROKER_USER=node"),
            "no default password",
        ),
        (
            format!("{CLIENT_USERS}=a {CLIENT_PASSWORDS}=hunter2"),
            "no listener uses SASL",
        ),
        (
            format!("{SASL} {CLIENT_PASSWORDS}_FILE=/no/such"),
            "No such file",
        ),
        (format!("{TLS} {TLS_TYPE}=P12"), "JKS or PEM"),
        (
            format!("{SASL} {CLIENT_AUTH}=required"),
            "no listener uses SSL",
        ),
        (
            format!(
                "KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,SASL_PLAINTEXT://:9093 KAFKA_CFG_CONTROLLER_LISTENER_NAMES=SASL_PLAINTEXT \
                 {CLIENT_PASSWORDS}=hunter2"
            ),
            "no listener uses SASL",
        ),
    ] {
        let error = load(&variables).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn keys_take_precedence() {
    let own = "KAFKA_CFG_LISTENER_NAME_SASL_PLAINTEXT_PLAIN_SASL_JAAS_CONFIG=own";
    let (config, warnings) = load(&format!("{SASL} {own} {CLIENT_PASSWORDS}=p")).unwrap();
    assert_eq!(
        config
            .listener_value("SASL_PLAINTEXT", "plain.sasl.jaas.config")
            .unwrap(),
        "own"
    );
    assert!(warnings[0].contains("is ignored for PLAIN"), "{warnings:?}");
    let (_, warnings) = load("KAFKA_CONTROLLER_PASSWORD=p").unwrap();
    assert!(warnings[0].contains("does not use SASL"), "{warnings:?}");
}

#[test]
fn the_images_key_store_requires_client_certificates_by_default() {
    for (variables, key_store, client_auth) in [
        (
            "",
            "/opt/bitnami/kafka/config/certs/kafka.keystore.pem",
            "required",
        ),
        (
            "KAFKA_TLS_SSL_CLIENT_AUTH=none",
            "/opt/bitnami/kafka/config/certs/kafka.keystore.pem",
            "none",
        ),
        ("KAFKA_CFG_SSL_KEYSTORE_LOCATION=own", "own", "none"),
        (
            "KAFKA_CFG_SSL_KEYSTORE_LOCATION=own KAFKA_TLS_CLIENT_AUTH=requested",
            "own",
            "requested",
        ),
    ] {
        let (config, _) = load(&format!("{TLS} {TLS_TYPE}=PEM {variables}")).unwrap();
        let value = |key| config.listener_value("SSL", key).unwrap();
        assert_eq!(
            [value("ssl.keystore.location"), value("ssl.client.auth")],
            [key_store, client_auth]
        );
    }
}

#[test]
fn the_images_key_store_requires_client_certificates_without_any_variable() {
    let mount = tempfile::tempdir().unwrap();
    let client_auth = || {
        let mut environment = Map::from([("KAFKA_CFG_LISTENERS".into(), "SSL://:9092".into())]);
        expand_with_mount(mount.path().to_str().unwrap(), &mut environment, "", &[]).unwrap();
        environment.remove(&variable_of("ssl.client.auth"))
    };
    assert_eq!(client_auth(), None);
    std::fs::create_dir(mount.path().join("certs")).unwrap();
    std::fs::write(mount.path().join("certs/kafka.keystore.jks"), "").unwrap();
    assert_eq!(client_auth().as_deref(), Some("required"));
}
