//! Revoked certificates.

use std::fs;

use openssl::asn1::{Asn1Object, Asn1OctetString};
use openssl::x509::extension::{AuthorityKeyIdentifier, CrlNumber};
use openssl::x509::{X509Crl, X509CrlBuilder, X509Extension, X509RevokedBuilder};
use tempfile::NamedTempFile;

use super::super::{CRL_LOCATION, Stores, Uses, crl};
use super::*;

/// `next_update` is in seconds from now.
fn unsigned(ca: &Identity, revoked: &[&Identity], next_update: i64) -> X509CrlBuilder {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs() as i64;
    let time = |offset| Asn1Time::from_unix(now + offset).unwrap();
    let mut crl = X509CrlBuilder::new().unwrap();
    crl.set_issuer_name(ca.certificate.subject_name()).unwrap();
    crl.set_last_update(&time(-2 * DAY)).unwrap();
    crl.set_next_update(&time(next_update)).unwrap();
    for identity in revoked {
        let mut entry = X509RevokedBuilder::new().unwrap();
        entry
            .set_serial_number(identity.certificate.serial_number())
            .unwrap();
        entry.set_revocation_date(&time(-2 * DAY)).unwrap();
        crl.add_revoked(entry.build()).unwrap();
    }
    let certificate = X509::builder().unwrap();
    let context = certificate.x509v3_context(Some(&ca.certificate), None);
    let key = AuthorityKeyIdentifier::new().issuer(true).build(&context);
    crl.append_extension(key.unwrap()).unwrap();
    let number = CrlNumber::new(BigNum::from_u32(1).unwrap()).unwrap();
    crl.append_extension(number.build().unwrap()).unwrap();
    crl
}

fn signed(ca: &Identity, mut crl: X509CrlBuilder) -> X509Crl {
    crl.sign(&ca.key, MessageDigest::sha256()).unwrap();
    crl.build().unwrap()
}

fn pem(ca: &Identity, revoked: &[&Identity]) -> Vec<u8> {
    signed(ca, unsigned(ca, revoked, DAY)).to_pem().unwrap()
}

struct Scene {
    ca: Identity,
    file: NamedTempFile,
    keys: Keys,
}

impl Scene {
    fn new() -> Scene {
        let (ca, file) = (Identity::root("ca"), NamedTempFile::new().unwrap());
        let keys = keys()
            .trusting(&ca)
            .presenting(&ca.issue("broker", &["localhost"]))
            .with("ssl.client.auth", "required")
            .with(CRL_LOCATION, file.path().display());
        Scene { ca, file, keys }
    }

    fn start(&self, crls: &[u8]) -> Acceptor {
        fs::write(&self.file, crls).unwrap();
        self.keys.acceptor().unwrap()
    }

    fn reload(&self, acceptor: &Acceptor, crls: &[u8]) {
        fs::write(&self.file, crls).unwrap();
        acceptor.0.poll();
        acceptor.0.poll();
    }

    /// The listener's error, or "accepted".
    async fn verdict(
        &self,
        acceptor: &Acceptor,
        client: &Identity,
        issuers: &[&Identity],
    ) -> String {
        let chain = [&[client], issuers].concat();
        let chain: String = chain.iter().map(|each| each.certificate_pem()).collect();
        let keys = keys().trusting(&self.ca).presenting(client);
        let connector = keys
            .with("ssl.keystore.certificate.chain", chain)
            .connector();
        let (server, _client) = handshake(acceptor, &connector, "localhost").await;
        server.map_or_else(|error| error.to_string(), |_| "accepted".to_owned())
    }
}

#[tokio::test]
async fn a_revoked_client_is_rejected_in_every_file_format() {
    let (scene, other) = (Scene::new(), Identity::root("other"));
    let [kept, revoked] = ["kept", "revoked"].map(|name| scene.ca.issue(name, &[]));
    let text = [pem(&other, &[&kept]), pem(&scene.ca, &[&revoked])].concat();
    let der = crl_der(&other, &kept)
        .into_iter()
        .chain(crl_der(&scene.ca, &revoked));
    let windows = format!(
        "\u{feff}{}",
        String::from_utf8_lossy(&text).replace('\n', "\r\n")
    );
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [text, der.collect(), windows.into_bytes(), utf16] {
        let acceptor = scene.start(&file);
        assert_eq!(scene.verdict(&acceptor, &kept, &[]).await, "accepted");
        assert_contains(
            scene.verdict(&acceptor, &revoked, &[]).await,
            "certificate revoked",
        );
    }
}

fn crl_der(ca: &Identity, revoked: &Identity) -> Vec<u8> {
    signed(ca, unsigned(ca, &[revoked], DAY)).to_der().unwrap()
}

#[tokio::test]
async fn a_client_rejects_a_revoked_server() {
    let scene = Scene::new();
    let server = scene.ca.issue("server", &["localhost"]);
    fs::write(&scene.file, pem(&scene.ca, &[&server])).unwrap();
    let acceptor = keys().presenting(&server).acceptor().unwrap();
    let (_, client) = handshake(&acceptor, &scene.keys.connector(), "localhost").await;
    assert_contains(client.err().unwrap(), "certificate revoked");
    let refused = Stores::load(&|key| scene.keys.get(key));
    assert_contains(refused.err().unwrap(), "cannot check CRLs");
}

#[tokio::test]
async fn the_issuer_needs_a_crl_with_its_own_signature() {
    let scene = Scene::new();
    let acceptor = scene.start(&pem(&Identity::root("ca"), &[]));
    let verdict = scene
        .verdict(&acceptor, &scene.ca.issue("client", &[]), &[])
        .await;
    assert_contains(verdict, "unable to get certificate CRL");
}

#[tokio::test]
async fn a_revoked_intermediate_ca_takes_its_certificates_with_it() {
    let mut scene = Scene::new();
    let issuer = scene.ca.intermediate("issuer");
    let client = issuer.issue("client", &[]);
    for trusted in [String::new(), issuer.certificate_pem()] {
        let trusted = trusted + &scene.ca.certificate_pem();
        scene.keys = scene.keys.with("ssl.truststore.certificates", trusted);
        let acceptor = scene.start(&pem(&issuer, &[]));
        assert_eq!(
            scene.verdict(&acceptor, &client, &[&issuer]).await,
            "accepted"
        );
        scene.reload(
            &acceptor,
            &[pem(&issuer, &[]), pem(&scene.ca, &[&issuer])].concat(),
        );
        assert_contains(
            scene.verdict(&acceptor, &client, &[&issuer]).await,
            "certificate revoked",
        );
    }
}

#[tokio::test]
async fn a_stale_or_unusable_file_leaves_the_revocations_in_force() {
    let scene = Scene::new();
    let [kept, revoked] = ["kept", "revoked"].map(|name| scene.ca.issue(name, &[]));
    let acceptor = scene.start(&pem(&scene.ca, &[]));
    assert_eq!(scene.verdict(&acceptor, &revoked, &[]).await, "accepted");
    assert_eq!(acceptor.warnings(), []);
    let stale = signed(&scene.ca, unsigned(&scene.ca, &[&revoked], -DAY));
    let stale = stale.to_pem().unwrap();
    for file in [
        &stale[..],
        &stale[..100],
        b"",
        &pem(&Identity::root("ca"), &[]),
    ] {
        scene.reload(&acceptor, file);
        assert_eq!(scene.verdict(&acceptor, &kept, &[]).await, "accepted");
        assert_contains(
            scene.verdict(&acceptor, &revoked, &[]).await,
            "certificate revoked",
        );
        assert_contains(
            &acceptor.warnings()[0],
            "the CRL of CN=ca was due for an update",
        );
    }
}

#[test]
fn a_node_does_not_change_to_a_revoked_certificate() {
    let scene = Scene::new();
    let revoked = scene.ca.issue("broker", &["localhost"]);
    let acceptor = scene.start(&pem(&scene.ca, &[&revoked]));
    acceptor.set_uses(Uses::between_nodes(true, true, None));
    let new = scene.keys.presenting(&revoked);
    assert_contains(
        acceptor.update(&|key| new.get(key)).unwrap_err(),
        "certificate revoked",
    );
}

#[test]
fn unusable_files_are_explained() {
    let scene = Scene::new();
    let mut delta = unsigned(&scene.ca, &[], DAY);
    let indicator = Asn1Object::from_str("2.5.29.27").unwrap();
    let base = Asn1OctetString::new_from_bytes(&[2, 1, 1]).unwrap();
    let extension = X509Extension::new_from_der(&indicator, true, &base);
    delta.append_extension(extension.unwrap()).unwrap();
    let delta = signed(&scene.ca, delta).to_der().unwrap();
    for (file, expected) in [
        (&delta[..], "CRL 1 is a delta CRL"),
        (&delta[..50], "incomplete"),
        (scene.ca.certificate_pem().as_bytes(), "contains no CRL"),
        (&scene.ca.certificate.to_der().unwrap(), "CRL 1 is corrupt"),
    ] {
        fs::write(&scene.file, file).unwrap();
        let refusal = scene.keys.refusal();
        assert_contains(&refusal, CRL_LOCATION);
        assert_contains(&refusal, expected);
    }
}

fn mutated_file() -> impl Strategy<Value = Vec<u8>> {
    let ca = Identity::root("ca");
    prop_oneof![mutated(crl_der(&ca, &ca)), mutated(pem(&ca, &[&ca]))]
}

proptest! {
    #![proptest_config(seeded(500))]

    #[test]
    fn a_mutated_file_is_an_error_or_has_a_crl(file in mutated_file()) {
        prop_assert!(crl::parse(&file).map_or(true, |lists| !lists.is_empty()));
    }
}
