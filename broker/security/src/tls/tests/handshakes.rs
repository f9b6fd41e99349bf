//! Client certificates, host names, versions and cipher suites.

use std::io::ErrorKind;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// The settings of a server for `localhost`, and of a client that trusts it.
fn pair(authority: &Identity) -> (Keys, Keys) {
    let client = keys().trusting(authority);
    let server = authority.issue("broker", &["localhost"]);
    (client.clone().presenting(&server), client)
}

#[tokio::test]
async fn client_certificates_are_verified() {
    let authority = Identity::root("ca");
    let (server, client) = pair(&authority);
    let valid = Some(authority.issue("ann", &[]));
    let expired = Some(authority.issue_valid("ann", &[], (-2 * DAY, -DAY)));
    let foreign = Some(Identity::root("other").issue("ann", &[]));
    for version in ["TLSv1.2", "TLSv1.3"] {
        for (mode, identity, expected) in [
            ("none", &valid, Ok(None)),
            ("none", &foreign, Ok(None)),
            ("requested", &None, Ok(None)),
            ("requested", &valid, Ok(Some("CN=ann"))),
            ("requested", &foreign, Err("unable to get local issuer")),
            ("REQUIRED", &valid, Ok(Some("CN=ann"))),
            ("required", &None, Err("the client sent no certificate")),
            ("required", &expired, Err("certificate has expired")),
            ("required", &foreign, Err("unable to get local issuer")),
        ] {
            let acceptor = server.clone().with("ssl.client.auth", mode).acceptor();
            let client = client.clone().with("ssl.enabled.protocols", version);
            let client = identity.iter().fold(client, Keys::presenting).connector();
            match (
                handshake(&acceptor.unwrap(), &client, "localhost").await,
                expected,
            ) {
                ((server, _), Ok(name)) => assert_eq!(server.unwrap().1, name.map(Principal::user)),
                ((server, client), Err(cause)) => {
                    let error = server.err().unwrap();
                    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
                    assert_contains(error, cause);
                    // With TLS 1.3, the client learns of it when it reads.
                    let read = async { client?.read_u8().await };
                    assert_contains(read.await.unwrap_err(), "alert");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_subject_without_a_matching_rule_is_refused() {
    let authority = Identity::root("ca");
    let (server, client) = pair(&authority);
    let server = server
        .with("ssl.client.auth", "required")
        .with("ssl.principal.mapping.rules", "RULE:^CN=app-(.*)$/$1/U");
    let acceptor = server.acceptor().unwrap();
    let accept = async |name| {
        let connector = client
            .clone()
            .presenting(&authority.issue(name, &[]))
            .connector();
        handshake(&acceptor, &connector, "localhost").await.0
    };
    assert_eq!(
        accept("app-ann").await.unwrap().1,
        Some(Principal::user("ANN"))
    );
    assert_contains(accept("ann").await.err().unwrap(), "no rule");
}

#[tokio::test]
async fn host_names_are_verified() {
    let authority = Identity::root("ca");
    let names = ["*.kafka.test", "10.0.0.1", "::1"];
    for (hosts, host, algorithm, is_valid) in [
        (&names[..], "a.kafka.test", "https", true),
        (&names, "A.kafka.test.", "HTTPS", true),
        (&names, "a.b.kafka.test", "https", false),
        (&names, ".kafka.test", "https", false),
        (&names, "10.0.0.1", "https", true),
        (&names, "[::1]", "https", true),
        (&names, "10.0.0.2", "https", false),
        (&names, "", "https", false),
        (&names, "other", "", true),
        // The common name counts only without DNS names.
        (&names, "broker", "https", false),
        (&[], "broker", "https", true),
    ] {
        let acceptor = keys()
            .presenting(&authority.issue("broker", hosts))
            .acceptor();
        let client = keys().trusting(&authority);
        let client = client.with("ssl.endpoint.identification.algorithm", algorithm);
        let (_, client) = handshake(&acceptor.unwrap(), &client.connector(), host).await;
        assert_eq!(client.is_ok(), is_valid, "{host}");
    }
}

#[tokio::test]
async fn any_entry_of_a_trust_store_is_an_anchor() {
    let root = Identity::root("root");
    let intermediate = root.intermediate("issuing");
    let leaf = intermediate.issue("broker", &["localhost"]);
    let chain = leaf.pem() + &intermediate.certificate_pem();
    let acceptor = keys()
        .with("ssl.keystore.certificate.chain", chain)
        .acceptor()
        .unwrap();
    let sibling = root.intermediate("sibling");
    for (trusted, is_valid) in [
        (&root, true),
        (&intermediate, true),
        (&leaf, true),
        (&sibling, false),
    ] {
        let connector = keys().trusting(trusted).connector();
        let (_, client) = handshake(&acceptor, &connector, "localhost").await;
        assert_eq!(client.is_ok(), is_valid);
    }
}

#[tokio::test]
async fn versions_and_suites_follow_java_names() {
    const OLD: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    const NEW: &str = "TLS_CHACHA20_POLY1305_SHA256";
    const SUITES: &str = "ssl.cipher.suites";
    const VERSIONS: &str = "ssl.enabled.protocols";
    let unset = ("", "");
    let (server, client) = pair(&Identity::root("ca"));
    for (of_server, of_client, expected) in [
        (unset, unset, Some("TLS_AES_256_GCM_SHA384")),
        (
            ("ssl.protocol", "TLSv1.2"),
            unset,
            Some("TLS_AES_256_GCM_SHA384"),
        ),
        (
            unset,
            ("ssl.protocol", "TLSv1.2"),
            Some("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"),
        ),
        (
            (VERSIONS, "TLSv1.2, TLSv1.1,TLSv1"),
            (SUITES, OLD),
            Some(OLD),
        ),
        ((VERSIONS, "TLSv1.3"), (VERSIONS, "TLSv1.2"), None),
        ((SUITES, OLD), unset, Some(OLD)),
        ((SUITES, NEW), unset, Some(NEW)),
        ((SUITES, NEW), (VERSIONS, "TLSv1.2"), None),
        (
            unset,
            (SUITES, "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"),
            None,
        ),
        (
            (VERSIONS, "TLSv1.2"),
            (SUITES, "ECDHE-ECDSA-AES128-GCM-SHA256"),
            Some(OLD),
        ),
    ] {
        let acceptor = server
            .clone()
            .with(of_server.0, of_server.1)
            .acceptor()
            .unwrap();
        let connector = client.clone().with(of_client.0, of_client.1).connector();
        let (_, client) = handshake(&acceptor, &connector, "localhost").await;
        let suite = client
            .ok()
            .and_then(|c| c.ssl().current_cipher()?.standard_name());
        assert_eq!(suite, expected, "{of_server:?} {of_client:?}");
    }
}

#[tokio::test]
async fn a_client_without_tls_is_told_from_one_that_leaves() {
    let acceptor = pair(&Identity::root("ca")).0.acceptor().unwrap();
    let api_versions = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\xff\xff";
    for (bytes, kind, cause) in [
        (
            &api_versions[..],
            ErrorKind::InvalidData,
            "does not use TLS",
        ),
        (b"", ErrorKind::UnexpectedEof, "closed"),
    ] {
        let (server, mut client) = duplex(1 << 10);
        client.write_all(bytes).await.unwrap();
        client.shutdown().await.unwrap();
        let error = acceptor.accept(server).await.err().unwrap();
        assert_eq!(error.kind(), kind, "{error}");
        assert_contains(error, cause);
    }
}
