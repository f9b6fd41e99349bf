//! JVM options in the environment.

use super::super::settings::{Role, Settings};
use super::super::{CRL_LOCATION, jvm};
use super::*;

#[test]
fn an_option_is_refused_unless_a_key_gives_its_protection() {
    const REVOCATION: &str = "-Xmx1G -Dcom.sun.net.ssl.checkRevocation=true";
    let mutual = keys().with("ssl.client.auth", "required");
    let check = |role, keys: &Keys, variable: &str, options: &str| {
        let lookup = |key: &str| keys.get(key);
        let settings = Settings::read(role, &lookup).unwrap();
        jvm::check(&settings, &lookup, &|name| {
            (name == variable).then(|| options.to_owned())
        })
    };
    for (role, variable, options, key) in [
        (Role::Server, "KAFKA_OPTS", REVOCATION, CRL_LOCATION),
        (Role::Client, "JAVA_TOOL_OPTIONS", REVOCATION, CRL_LOCATION),
        (
            Role::Server,
            "EXTRA_ARGS",
            "'-Djavax.net.ssl.trustStore=a.jks'",
            "ssl.truststore.location",
        ),
        (
            Role::Server,
            "KAFKA_JMX_OPTS",
            "-Djdk.tls.server.cipherSuites=A",
            "ssl.cipher.suites",
        ),
    ] {
        let refusal = check(role, &mutual, variable, options).unwrap_err();
        assert_contains(&refusal, variable);
        assert_contains(&refusal, key);
        let honoured = mutual.clone().with(key, "TLS_AES_128_GCM_SHA256");
        assert_eq!(check(role, &honoured, variable, options), Ok(()));
    }
    let turned_off = format!("{REVOCATION} -Dcom.sun.net.ssl.checkRevocation=false");
    assert_eq!(
        check(Role::Server, &mutual, "KAFKA_OPTS", &turned_off),
        Ok(())
    );
    // This listener sees no certificate.
    assert_eq!(
        check(Role::Server, &keys(), "KAFKA_OPTS", REVOCATION),
        Ok(())
    );
    assert!(
        check(
            Role::Server,
            &keys(),
            "KAFKA_OPTS",
            "-Djdk.tls.namedGroups=secp384r1"
        )
        .is_err()
    );
}
