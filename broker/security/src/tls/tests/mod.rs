//! Tests of the TLS module, and their certificates.

mod crls;
mod handshakes;
mod jvm;
mod names;
mod reloads;
mod stores;
mod streams;
mod trials;

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{BasicConstraints, ExtendedKeyUsage, SubjectAlternativeName};
use openssl::x509::{X509, X509Name};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use tokio::io::{DuplexStream, duplex};

use super::{Acceptor, Connector, TlsStream};
use crate::{Principal, SettingsError};

const DAY: i64 = 86_400;

#[derive(Clone)]
struct Identity {
    certificate: X509,
    key: PKey<Private>,
}

impl Identity {
    fn root(name: &str) -> Identity {
        certify(None, name, None, (-DAY, 365 * DAY))
    }

    fn intermediate(&self, name: &str) -> Identity {
        certify(Some(self), name, None, (-DAY, 365 * DAY))
    }

    fn issue(&self, name: &str, hosts: &[&str]) -> Identity {
        self.issue_valid(name, hosts, (-DAY, 30 * DAY))
    }

    /// `validity` is in seconds from now.
    fn issue_valid(&self, name: &str, hosts: &[&str], validity: (i64, i64)) -> Identity {
        certify(Some(self), name, Some(hosts), validity)
    }

    /// `usage` is the only extended key usage, such as `serverAuth`.
    fn issue_for(&self, usage: &str, name: &str, hosts: &[&str]) -> Identity {
        certify_for(Some(usage), Some(self), name, Some(hosts), (-DAY, 30 * DAY))
    }

    fn certificate_pem(&self) -> String {
        String::from_utf8(self.certificate.to_pem().unwrap()).unwrap()
    }

    fn key_pem(&self) -> String {
        String::from_utf8(self.key.private_key_to_pem_pkcs8().unwrap()).unwrap()
    }

    fn pem(&self) -> String {
        self.key_pem() + &self.certificate_pem()
    }
}

/// Without `hosts`, makes a CA.
fn certify(
    issuer: Option<&Identity>,
    name: &str,
    hosts: Option<&[&str]>,
    validity: (i64, i64),
) -> Identity {
    certify_for(None, issuer, name, hosts, validity)
}

fn certify_for(
    usage: Option<&str>,
    issuer: Option<&Identity>,
    name: &str,
    hosts: Option<&[&str]>,
    (from, until): (i64, i64),
) -> Identity {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
    let key = PKey::from_ec_key(EcKey::generate(&curve).unwrap()).unwrap();
    let mut subject = X509Name::builder().unwrap();
    subject.append_entry_by_text("CN", name).unwrap();
    let subject = subject.build();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let time = |offset| Asn1Time::from_unix(now.as_secs() as i64 + offset).unwrap();
    let mut builder = X509::builder().unwrap();
    builder.set_version(2).unwrap();
    let mut serial = BigNum::new().unwrap();
    serial.rand(63, MsbOption::ONE, false).unwrap();
    builder
        .set_serial_number(&serial.to_asn1_integer().unwrap())
        .unwrap();
    if let Some(usage) = usage {
        let usage = ExtendedKeyUsage::new().other(usage).build();
        builder.append_extension(usage.unwrap()).unwrap();
    }
    builder.set_subject_name(&subject).unwrap();
    let issuer_name = issuer.map_or(&*subject, |issuer| issuer.certificate.subject_name());
    builder.set_issuer_name(issuer_name).unwrap();
    builder.set_pubkey(&key).unwrap();
    builder.set_not_before(&time(from)).unwrap();
    builder.set_not_after(&time(until)).unwrap();
    let extension = match hosts {
        None => Some(BasicConstraints::new().critical().ca().build()),
        Some([]) => None,
        Some(hosts) => {
            let mut names = SubjectAlternativeName::new();
            for host in hosts {
                match host.parse::<std::net::IpAddr>() {
                    Ok(_) => names.ip(host),
                    Err(_) => names.dns(host),
                };
            }
            Some(names.build(&builder.x509v3_context(None, None)))
        }
    };
    if let Some(extension) = extension {
        builder.append_extension(extension.unwrap()).unwrap();
    }
    let signer = issuer.map_or(&key, |issuer| &issuer.key);
    builder.sign(signer, MessageDigest::sha256()).unwrap();
    Identity {
        certificate: builder.build(),
        key,
    }
}

/// Settings. Of two values for a key, the later one counts.
#[derive(Clone, Default)]
struct Keys(Vec<(String, String)>);

impl Keys {
    fn with(mut self, key: &str, value: impl ToString) -> Keys {
        self.0.push((key.to_owned(), value.to_string()));
        self
    }

    fn presenting(self, identity: &Identity) -> Keys {
        self.with("ssl.keystore.certificate.chain", identity.certificate_pem())
            .with("ssl.keystore.key", identity.key_pem())
    }

    fn trusting(self, authority: &Identity) -> Keys {
        self.with("ssl.truststore.certificates", authority.certificate_pem())
    }

    fn get(&self, key: &str) -> Option<String> {
        let found = self.0.iter().rfind(|(name, _)| name == key);
        found.map(|(_, value)| value.clone())
    }

    fn acceptor(&self) -> Result<Acceptor, SettingsError> {
        Acceptor::new(&|key| self.get(key))
    }

    fn connector(&self) -> Connector {
        Connector::new(&|key| self.get(key)).unwrap()
    }

    /// The error of a listener with these settings.
    fn refusal(&self) -> String {
        self.acceptor().err().expect("the settings are refused").0
    }
}

fn keys() -> Keys {
    Keys::default()
}

type Accepted = io::Result<(TlsStream<DuplexStream>, Option<Principal>)>;

async fn handshake(
    acceptor: &Acceptor,
    connector: &Connector,
    host: &str,
) -> (Accepted, io::Result<TlsStream<DuplexStream>>) {
    let (server, client) = duplex(1 << 16);
    tokio::join!(acceptor.accept(server), connector.connect(host, client))
}

#[track_caller]
fn assert_contains(text: impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}

fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Arbitrary bytes, or `valid` after a few edits.
fn mutated(valid: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    let edited = vec((any::<Index>(), any::<u8>(), 0..3usize), 1..4).prop_map(move |edits| {
        let mut bytes = valid.clone();
        for (index, byte, removed) in edits {
            let at = index.index(bytes.len());
            bytes.splice(at..bytes.len().min(at + removed), [byte]);
        }
        bytes
    });
    prop_oneof![1 => vec(any::<u8>(), 0..64), 4 => edited]
}
