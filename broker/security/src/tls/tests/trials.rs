//! Test handshakes before a certificate or a trust store replaces a working one.

use std::fs;

use super::super::Uses;
use super::reloads::serves;
use super::*;

const HOSTS: &[&str] = &["node1"];

/// Why a listener with these uses refuses the update. Its connector must agree.
fn refusal(uses: Option<Uses>, old: &Keys, new: &Keys) -> Option<String> {
    let (acceptor, lookup) = (old.acceptor().unwrap(), |key: &str| new.get(key));
    let Some(uses) = uses else {
        return acceptor.update(&lookup).err().map(|error| error.0);
    };
    let connector = old.connector();
    acceptor.set_uses(uses.clone());
    connector.set_uses(uses);
    let outcome = acceptor.update(&lookup);
    assert_eq!(connector.update(&lookup), outcome);
    outcome.err().map(|error| error.0)
}

fn between_nodes(is_mutual: bool) -> Option<Uses> {
    Some(Uses::between_nodes(true, is_mutual, Some("node1")))
}

#[test]
fn a_certificate_is_tried_in_each_of_its_uses() {
    let (ca, public) = (Identity::root("ca"), Identity::root("public"));
    let old = keys().trusting(&ca).presenting(&ca.issue("node", HOSTS));
    let old = old.with("ssl.allow.san.changes", true);
    let untrusted = Some("nodes with this trust store would reject");
    // The result on a client listener, between nodes, and between nodes with mutual TLS.
    for (new, expected) in [
        (ca.issue("node", HOSTS), [None; 3]),
        (
            ca.issue_for("serverAuth", "node", HOSTS),
            [None, None, Some("clientAuth")],
        ),
        (
            ca.issue_for("clientAuth", "node", HOSTS),
            [Some("serverAuth"); 3],
        ),
        (public.issue("node", HOSTS), [None, untrusted, untrusted]),
        (
            ca.issue("node", &["other"]),
            [None, Some("at node1"), Some("at node1")],
        ),
    ] {
        let new = old.clone().presenting(&new);
        for (uses, expected) in [None, between_nodes(false), between_nodes(true)]
            .into_iter()
            .zip(expected)
        {
            let refusal = refusal(uses, &old, &new);
            assert_eq!(
                refusal.is_some(),
                expected.is_some(),
                "{refusal:?} {expected:?}"
            );
            assert_contains(refusal.unwrap_or_default(), expected.unwrap_or_default());
        }
    }
}

#[test]
fn a_key_must_fit_the_cipher_suites() {
    let ca = Identity::root("ca");
    let old = keys().presenting(&ca.issue("node", HOSTS));
    let new = old
        .clone()
        .with("ssl.cipher.suites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256");
    assert_contains(refusal(None, &old, &new).unwrap(), "no shared cipher");
    assert_eq!(new.acceptor().unwrap().warnings().len(), 1);
    assert_eq!(old.acceptor().unwrap().warnings(), []);
}

#[test]
fn a_ca_is_replaced_in_three_steps() {
    let [old, new] = ["old", "new"].map(Identity::root);
    let both = old.certificate_pem() + &new.certificate_pem();
    let first = keys().trusting(&old).presenting(&old.issue("node", HOSTS));
    let second = first.clone().with("ssl.truststore.certificates", both);
    let third = second.clone().presenting(&new.issue("node", HOSTS));
    let last = third.clone().trusting(&new);
    for (from, to) in [
        (&first, &second),
        (&second, &third),
        (&third, &last),
        (&second, &last),
    ] {
        assert_eq!(refusal(between_nodes(true), from, to), None);
    }
    assert_contains(
        refusal(between_nodes(true), &first, &last).unwrap(),
        "previous stores",
    );
    let early = second.clone().trusting(&new);
    assert_contains(
        refusal(between_nodes(true), &second, &early).unwrap(),
        "trust store",
    );
    assert_eq!(refusal(None, &second, &early), None);
}

#[test]
fn a_node_that_does_not_trust_itself_can_renew() {
    let [own, others] = ["own", "others"].map(Identity::root);
    let old = keys()
        .trusting(&others)
        .presenting(&own.issue("node", HOSTS));
    let renewed = old.clone().presenting(&own.issue("node", HOSTS));
    assert_eq!(refusal(between_nodes(true), &old, &renewed), None);
    let unfit = old
        .clone()
        .presenting(&own.issue_for("serverAuth", "node", HOSTS));
    assert_contains(
        refusal(between_nodes(true), &old, &unfit).unwrap(),
        "clientAuth",
    );
}

#[test]
fn a_renewal_keeps_its_intermediate_ca() {
    let issuer = Identity::root("root").intermediate("issuer");
    let [old, new] = [(); 2].map(|()| issuer.issue("node", HOSTS));
    let chained = |leaf: &Identity| {
        let chain = leaf.certificate_pem() + &issuer.certificate_pem();
        keys()
            .presenting(leaf)
            .with("ssl.keystore.certificate.chain", chain)
    };
    assert_eq!(refusal(None, &chained(&old), &chained(&new)), None);
    let refused = refusal(None, &chained(&old), &keys().presenting(&new));
    assert_contains(refused.unwrap(), "lacks the intermediate CA CN=issuer");
}

#[test]
fn a_client_keeps_a_certificate_that_can_log_in() {
    let ca = Identity::root("ca");
    let connector = keys()
        .presenting(&ca.issue_for("clientAuth", "a", &[]))
        .connector();
    let update = |usage| {
        let new = keys().presenting(&ca.issue_for(usage, "b", &[]));
        connector.update(&|key| new.get(key))
    };
    assert_contains(update("serverAuth").unwrap_err(), "clientAuth");
    assert_eq!(update("clientAuth"), Ok(()));
}

#[test]
fn a_refused_key_store_does_not_keep_a_removed_ca() {
    let [ca, removed] = ["ca", "removed"].map(Identity::root);
    let [key_store, trust_store] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    let old = ca.issue("node", HOSTS);
    fs::write(&key_store, old.pem()).unwrap();
    fs::write(
        &trust_store,
        ca.certificate_pem() + &removed.certificate_pem(),
    )
    .unwrap();
    let keys = keys()
        .with("ssl.keystore.location", key_store.path().display())
        .with("ssl.truststore.location", trust_store.path().display());
    let acceptor = keys.acceptor().unwrap();
    fs::write(&key_store, ca.issue_for("clientAuth", "node", HOSTS).pem()).unwrap();
    fs::write(&trust_store, ca.certificate_pem()).unwrap();
    assert!(serves(&acceptor, &old));
    assert_eq!(
        acceptor.0.current().material.trusted,
        Some(vec![ca.certificate])
    );
}
