//! Changed files and settings.

use std::fs;
use std::os::unix::fs::symlink;

use super::super::KEY_LOCATION;
use super::*;

/// Polls until the files count as stable, and tells whether the listener then presents `identity`.
pub(super) fn serves(acceptor: &Acceptor, identity: &Identity) -> bool {
    acceptor.0.poll();
    acceptor.0.poll();
    let context = acceptor.0.current();
    context.openssl.certificate() == Some(&*identity.certificate)
}

#[test]
fn a_half_written_file_leaves_the_old_certificate() {
    let authority = Identity::root("ca");
    let [old, new] = [(); 2].map(|()| authority.issue("broker", &["localhost"]));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, old.pem()).unwrap();
    let keys = keys().with("ssl.keystore.location", file.path().display());
    let acceptor = keys.acceptor().unwrap();
    let pem = new.pem();
    for length in [0, 100, new.key_pem().len(), pem.len() - 30] {
        fs::write(&file, &pem[..length]).unwrap();
        assert!(serves(&acceptor, &old));
    }
    fs::write(&file, pem).unwrap();
    assert!(serves(&acceptor, &new));
    file.close().unwrap();
    assert!(serves(&acceptor, &new));
}

/// The kubelet writes a new directory and renames the link `..data`, to which the files link.
#[tokio::test]
async fn a_kubernetes_secret_is_reloaded() {
    let volume = tempfile::tempdir().unwrap();
    let path = |name: &str| volume.path().join(name);
    let publish = |version: &str| {
        let authority = Identity::root(version);
        let identity = authority.issue("broker", &["localhost"]);
        fs::create_dir(path(version)).unwrap();
        fs::write(path(version).join("ca.crt"), authority.certificate_pem()).unwrap();
        fs::write(path(version).join("tls.crt"), identity.certificate_pem()).unwrap();
        fs::write(path(version).join("tls.key"), identity.key_pem()).unwrap();
        symlink(version, path("..data_tmp")).unwrap();
        fs::rename(path("..data_tmp"), path("..data")).unwrap();
        identity
    };
    publish("first");
    let mut keys = keys().with("ssl.client.auth", "required");
    for (key, name) in [
        ("ssl.truststore.location", "ca.crt"),
        ("ssl.keystore.location", "tls.crt"),
        (KEY_LOCATION, "tls.key"),
    ] {
        symlink(format!("..data/{name}"), path(name)).unwrap();
        keys = keys.with(key, path(name).display());
    }
    let (acceptor, connector) = (keys.acceptor().unwrap(), keys.connector());
    assert!(serves(&acceptor, &publish("second")));
    connector.0.poll();
    connector.0.poll();
    let (server, client) = handshake(&acceptor, &connector, "localhost").await;
    assert!(server.is_ok() && client.is_ok());
}

#[test]
fn an_update_that_would_lock_out_clients_is_refused() {
    let authority = Identity::root("ca");
    let old = authority.issue("broker", &["a", "b"]);
    let valid = |validity| authority.issue_valid("broker", &["a", "b"], validity);
    for (new, allowed, refusal) in [
        (authority.issue("broker", &["a", "b", "c"]), "", None),
        (
            authority.issue("broker", &["a"]),
            "",
            Some("ssl.allow.san.changes"),
        ),
        (
            authority.issue("broker", &["a"]),
            "ssl.allow.san.changes",
            None,
        ),
        (
            authority.issue("other", &["a", "b"]),
            "",
            Some("from CN=broker to CN=other"),
        ),
        (
            authority.issue("other", &["a", "b"]),
            "ssl.allow.dn.changes",
            None,
        ),
        (valid((-2 * DAY, -DAY)), "", Some("expired")),
        (valid((DAY, 2 * DAY)), "", Some("not valid before")),
    ] {
        let acceptor = keys().presenting(&old).acceptor().unwrap();
        let keys = keys().presenting(&new).with(allowed, "true");
        let checked = acceptor.check_update(&|key| keys.get(key));
        assert!(serves(&acceptor, &old));
        assert_eq!(acceptor.update(&|key| keys.get(key)), checked);
        assert_eq!(serves(&acceptor, &new), refusal.is_none());
        if let Some(expected) = refusal {
            assert_contains(checked.unwrap_err(), expected);
        }
    }
}
