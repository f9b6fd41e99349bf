//! A certificate authority for one test. Keys are P-256, which is quick to generate.

use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, CrlNumber, ExtendedKeyUsage, KeyUsage,
    SubjectAlternativeName, SubjectKeyIdentifier,
};
use openssl::x509::{X509, X509CrlBuilder, X509Name, X509RevokedBuilder};

const DAY: i64 = 86_400;

/// A certificate with its private key, usable by a server and by a client.
#[derive(Clone)]
pub struct Identity {
    pub certificate: X509,
    pub key: PKey<Private>,
}

impl Identity {
    pub fn certificate_pem(&self) -> String {
        String::from_utf8(self.certificate.to_pem().expect("PEM")).expect("ASCII")
    }

    /// Unencrypted PKCS#8.
    pub fn key_pem(&self) -> String {
        String::from_utf8(self.key.private_key_to_pem_pkcs8().expect("PEM")).expect("ASCII")
    }

    /// A PEM key store: the key, then the certificate.
    pub fn pem(&self) -> String {
        self.key_pem() + &self.certificate_pem()
    }

    pub fn pkcs12(&self, password: &str) -> Vec<u8> {
        let mut store = Pkcs12::builder();
        store.name("key").pkey(&self.key).cert(&self.certificate);
        let store = store.build2(password).expect("a PKCS#12 store");
        store.to_der().expect("DER")
    }
}

/// A self-signed root. Certificates of a second authority are foreign to those who trust the first.
#[derive(Clone)]
pub struct Authority {
    pub root: Identity,
}

impl Authority {
    pub fn new(name: &str) -> Authority {
        let root = certify(
            None,
            &format!("CN={name}"),
            &[],
            (-30 * DAY, 365 * DAY),
            false,
        );
        Authority {
            root: root.expect("a root certificate"),
        }
    }

    /// A PEM trust store.
    pub fn pem(&self) -> String {
        self.root.certificate_pem()
    }

    /// A certificate valid for 30 days. `subject` is written as in RFC 2253, without escapes: `CN=alice,O=Shop`.
    /// `hosts` are DNS names or IP addresses; a client needs none.
    pub fn issue(&self, subject: &str, hosts: &[&str]) -> Identity {
        self.issue_valid(subject, hosts, (-DAY, 30 * DAY))
    }

    /// A certificate that expired yesterday.
    pub fn issue_expired(&self, subject: &str, hosts: &[&str]) -> Identity {
        self.issue_valid(subject, hosts, (-2 * DAY, -DAY))
    }

    /// A certificate whose validity starts and ends this many seconds from now.
    pub fn issue_valid(&self, subject: &str, hosts: &[&str], validity: (i64, i64)) -> Identity {
        certify(Some(&self.root), subject, hosts, validity, false).expect("a certificate")
    }

    /// As [`Authority::issue`], but without the extended key usage `clientAuth`.
    pub fn issue_for_server(&self, subject: &str, hosts: &[&str]) -> Identity {
        certify(Some(&self.root), subject, hosts, (-DAY, 30 * DAY), true).expect("a certificate")
    }

    /// A PEM CRL whose next update is due this many seconds from now.
    pub fn crl(&self, revoked: &[&Identity], next_update: i64) -> Vec<u8> {
        let build = || {
            let (ca, time) = (&self.root.certificate, |offset| {
                Asn1Time::from_unix(unix_seconds() + offset)
            });
            let mut crl = X509CrlBuilder::new()?;
            crl.set_issuer_name(ca.subject_name())?;
            crl.set_last_update(&*time(-DAY)?)?;
            crl.set_next_update(&*time(next_update)?)?;
            for identity in revoked {
                let mut entry = X509RevokedBuilder::new()?;
                entry.set_serial_number(identity.certificate.serial_number())?;
                entry.set_revocation_date(&*time(-DAY)?)?;
                crl.add_revoked(entry.build())?;
            }
            let certificate = X509::builder()?;
            let context = certificate.x509v3_context(Some(ca), None);
            crl.append_extension(AuthorityKeyIdentifier::new().keyid(true).build(&context)?)?;
            crl.append_extension(CrlNumber::new(BigNum::from_u32(1)?)?.build()?)?;
            crl.sign(&self.root.key, MessageDigest::sha256())?;
            crl.build()?.to_pem()
        };
        build().expect("a CRL")
    }
}

pub(super) fn ec_key() -> PKey<Private> {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).expect("P-256");
    PKey::from_ec_key(EcKey::generate(&curve).expect("a key")).expect("a key")
}

pub(super) fn unix_seconds() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.expect("after 1970").as_secs() as i64
}

/// Without an issuer, makes a root.
fn certify(
    issuer: Option<&Identity>,
    subject: &str,
    hosts: &[&str],
    (from, until): (i64, i64),
    is_for_server: bool,
) -> Result<Identity, ErrorStack> {
    let key = ec_key();
    let mut name = X509Name::builder()?;
    // RFC 2253 prints the last attribute first.
    for attribute in subject.rsplit(',') {
        let (field, value) = attribute.split_once('=').expect("FIELD=value");
        name.append_entry_by_text(field.trim(), value)?;
    }
    let name = name.build();
    let mut serial = BigNum::new()?;
    serial.rand(63, MsbOption::ONE, false)?;

    let mut builder = X509::builder()?;
    builder.set_version(2)?;
    builder.set_serial_number(&*serial.to_asn1_integer()?)?;
    builder.set_subject_name(&name)?;
    builder.set_issuer_name(issuer.map_or(&*name, |issuer| issuer.certificate.subject_name()))?;
    builder.set_pubkey(&key)?;
    builder.set_not_before(&*Asn1Time::from_unix(unix_seconds() + from)?)?;
    builder.set_not_after(&*Asn1Time::from_unix(unix_seconds() + until)?)?;

    let context = builder.x509v3_context(issuer.map(|issuer| &*issuer.certificate), None);
    let mut extensions = vec![SubjectKeyIdentifier::new().build(&context)?];
    if issuer.is_some() {
        extensions.push(AuthorityKeyIdentifier::new().keyid(true).build(&context)?);
    } else {
        extensions.push(BasicConstraints::new().critical().ca().build()?);
        extensions.push(KeyUsage::new().critical().key_cert_sign().build()?);
    }
    if is_for_server {
        extensions.push(ExtendedKeyUsage::new().server_auth().build()?);
    }
    if !hosts.is_empty() {
        let mut names = SubjectAlternativeName::new();
        for host in hosts {
            match host.parse::<IpAddr>() {
                Ok(_) => names.ip(host),
                Err(_) => names.dns(host),
            };
        }
        extensions.push(names.build(&context)?);
    }
    for extension in extensions {
        builder.append_extension(extension)?;
    }
    let signer = issuer.map_or(&key, |issuer| &issuer.key);
    builder.sign(signer, MessageDigest::sha256())?;
    Ok(Identity {
        certificate: builder.build(),
        key,
    })
}
