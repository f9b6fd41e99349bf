//! Store formats. keytool 17 made the files in `stores/`, and `java8.p12` with `-Dkeystore.pkcs12.legacy`. Each key
//! store has a key for `localhost`, its CA and an unrelated CA. The password is `changeit`.

use openssl::pkcs12::Pkcs12;
use openssl::rsa::Rsa;
use openssl::symm::Cipher;

use super::super::{KEY_LOCATION, Stores, jks, pem};
use super::*;

const KEYS_JKS: &[u8] = include_bytes!("stores/keys.jks");

fn fixture(name: &str) -> String {
    // Read at run time, because checkouts share a target directory.
    let package = std::env::var("CARGO_MANIFEST_DIR").expect("run by cargo");
    format!("{package}/src/tls/tests/stores/{name}")
}

fn key_store(name: &str) -> Keys {
    keys()
        .with("ssl.keystore.location", fixture(name))
        .with("ssl.keystore.password", "changeit")
}

fn load(keys: &Keys) -> Stores {
    Stores::load(&|key| keys.get(key)).unwrap_or_else(|error| panic!("{error}"))
}

#[tokio::test]
async fn keytool_stores_work_under_any_type() {
    for (store, key_password, trust, trust_password) in [
        ("keys.jks", "key-secret", "trust.p12", "changeit"),
        ("keys.p12", "", "trust.jks", "changeit"),
        ("java8.p12", "changeit", "trust.jks", ""),
        ("keys.p12", "", "keys.jks", "changeit"),
    ] {
        let both = key_store(store)
            .with("ssl.keystore.type", "JKS")
            .with("ssl.key.password", key_password)
            .with("ssl.truststore.location", fixture(trust))
            .with("ssl.truststore.password", trust_password)
            .with("ssl.client.auth", "required");
        let (server, client) =
            handshake(&both.acceptor().unwrap(), &both.connector(), "localhost").await;
        client.unwrap();
        assert_eq!(server.unwrap().1, Some(Principal::user("CN=broker,O=Shop")));
        // The unrelated CA is not part of the chain.
        let chain = load(&both).identity.unwrap().chain;
        assert_eq!(pem::certificates(&chain).unwrap().len(), 2, "{store}");
    }
}

#[test]
fn every_pem_key_format_is_read() {
    let identity = Identity::root("ca").issue("broker", &[]);
    let (key, cipher) = (&identity.key, Cipher::aes_256_cbc());
    let ec = key.ec_key().unwrap();
    let forms = [
        key.private_key_to_pem_pkcs8(),
        key.private_key_to_pem_pkcs8_passphrase(cipher, b"secret"),
        key.private_key_to_pem_pkcs8_passphrase(Cipher::des_ede3_cbc(), b"secret"),
        ec.private_key_to_pem(),
        ec.private_key_to_pem_passphrase(cipher, b"secret"),
    ];
    for form in forms {
        let text = String::from_utf8(form.unwrap()).unwrap() + &identity.certificate_pem();
        for text in [
            text.replace('\n', " "),
            format!("\u{feff}Bag Attributes\r\n{}", text.replace('\n', " \r\n")),
            text,
        ] {
            let keys = keys()
                .with("ssl.keystore.certificate.chain", text)
                .with("ssl.key.password", "secret");
            let loaded = load(&keys).identity.unwrap();
            assert_eq!(loaded.key, identity.key_pem());
            assert_eq!(loaded.chain, identity.certificate_pem());
        }
    }
    let rsa = Rsa::generate(1024).unwrap();
    let pkcs1 = String::from_utf8(rsa.private_key_to_pem().unwrap()).unwrap();
    assert_eq!(pem::key(&pkcs1, None).unwrap().rsa().unwrap().n(), rsa.n());
}

#[test]
fn the_leaf_comes_first_in_a_chain() {
    let authority = Identity::root("ca");
    let identity = authority.issue("broker", &[]);
    let reversed = authority.certificate_pem() + &identity.pem();
    let loaded = load(&keys().with("ssl.keystore.certificate.chain", reversed));
    let expected = identity.certificate_pem() + &authority.certificate_pem();
    assert_eq!(loaded.identity.unwrap().chain, expected);
}

#[test]
fn errors_name_the_key_and_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, contents: &[u8]| {
        let path = directory.path().join(name);
        std::fs::write(&path, contents).unwrap();
        keys().with("ssl.keystore.location", path.display())
    };
    let authority = Identity::root("ca");
    let identity = authority.issue("broker", &[]);
    let own = keys().presenting(&identity);
    let encrypted = identity
        .key
        .private_key_to_pem_pkcs8_passphrase(Cipher::aes_128_cbc(), b"right");
    let encrypted = own.clone().with(
        "ssl.keystore.key",
        String::from_utf8(encrypted.unwrap()).unwrap(),
    );
    let expired = authority.issue_valid("broker", &[], (-2 * DAY, -DAY));
    let pkcs12 = Pkcs12::builder()
        .pkey(&identity.key)
        .cert(&identity.certificate)
        .build2("right");
    let pkcs12 = pkcs12.unwrap().to_der().unwrap();
    let pem = identity.pem();
    for (keys, expected) in [
        (keys(), "a TLS listener needs a certificate"),
        (
            key_store("none.jks"),
            "none.jks: cannot read the file: No such file",
        ),
        (
            key_store("keys.jks").with("ssl.keystore.password", "hunter2"),
            "ssl.keystore.password is wrong",
        ),
        (
            key_store("keys.jks"),
            "ssl.key.password is wrong or missing",
        ),
        (key_store("trust.jks"), "no private key"),
        (key_store("trust.p12"), "no private key"),
        (
            key_store("keys.p12").with("ssl.keystore.password", "hunter2\0"),
            "NUL",
        ),
        (key_store("keys.p12").presenting(&identity), "both set"),
        (
            key_store("keys.p12").with(KEY_LOCATION, fixture("keys.jks")),
            "not a PEM file",
        ),
        (
            file("a", &pkcs12).with("ssl.keystore.password", "hunter2"),
            "ssl.keystore.password is wrong",
        ),
        (file("b", &pkcs12), "set ssl.keystore.password"),
        (file("c", &pkcs12[..500]), "not a complete"),
        (file("d", &KEYS_JKS[..500]), "corrupt or incomplete"),
        (file("e", &pem.as_bytes()[..pem.len() - 40]), "incomplete"),
        (file("f", b""), "empty"),
        (file("g", &[0xce; 8]), "JCEKS"),
        (file("h", b"text"), "not a JKS, PKCS #12 or PEM file"),
        (
            file("i", identity.certificate_pem().as_bytes()),
            KEY_LOCATION,
        ),
        (keys().with("ssl.keystore.location", &pem), "not PEM text"),
        (encrypted.clone(), "set ssl.key.password"),
        (
            encrypted.with("ssl.key.password", "hunter2"),
            "ssl.key.password is wrong",
        ),
        (
            own.clone().with("ssl.keystore.key", authority.key_pem()),
            "does not match the certificate",
        ),
        (
            keys().presenting(&expired),
            "the certificate of CN=broker expired on",
        ),
        (
            own.clone()
                .with("ssl.truststore.location", fixture("trust.p12")),
            "set ssl.truststore.password",
        ),
        (
            own.clone().with("ssl.client.auth", "yes"),
            "use none, requested or required",
        ),
        (
            own.clone().with("ssl.enabled.protocols", "TLSv1,TLSv1.1"),
            "must include",
        ),
        (
            own.clone().with("ssl.enabled.protocols", "TLS1.3"),
            "not a TLS version",
        ),
        (
            own.clone().with("ssl.cipher.suites", "TLS_NONE"),
            "TLS_NONE is not a supported",
        ),
        (
            own.clone()
                .with("ssl.cipher.suites", "TLS_RSA_WITH_NULL_SHA"),
            "no usable suite",
        ),
        (
            own.with("ssl.cipher.suites", "TLS_AES_128_GCM_SHA256")
                .with("ssl.enabled.protocols", "TLSv1.2"),
            "no suite for a version",
        ),
    ] {
        let refusal = keys.refusal();
        assert_contains(&refusal, expected);
        assert!(
            !refusal.contains("hunter2") && !refusal.contains("BEGIN"),
            "{refusal}"
        );
    }
}

proptest! {
    #![proptest_config(seeded(128))]

    #[test]
    fn a_changed_jks_file_is_rejected(file in mutated(KEYS_JKS.to_vec())) {
        let is_accepted = jks::entries(&file, Some("changeit"), "password").is_ok();
        prop_assert_eq!(is_accepted, file.starts_with(KEYS_JKS));
        for entry in jks::entries(&file, None, "password").into_iter().flatten() {
            prop_assert!(entry.protected_key.is_none_or(|key| jks::key(key, "wrong").is_err()));
        }
    }

    #[test]
    fn changed_pem_gives_no_more_than_it_had(text in mutated(Identity::root("ca").pem().into_bytes())) {
        let text = String::from_utf8_lossy(&text);
        prop_assert!(pem::certificates(&text).unwrap_or_default().len() <= 1);
        prop_assert!(pem::key(&text, None).is_err() || text.contains("PRIVATE KEY"));
    }
}
