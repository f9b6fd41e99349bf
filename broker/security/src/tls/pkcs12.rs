//! PKCS #12 stores, as written by keytool and OpenSSL.

use openssl::error::ErrorStack;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use openssl::x509::{X509, X509VerifyResult};

use super::reasons;
use super::store::with_legacy_ciphers;

pub struct Contents {
    /// The first private key.
    pub key: Option<PKey<Private>>,
    /// The certificate of that key.
    pub leaf: Option<X509>,
    pub others: Vec<X509>,
}

pub fn open(file: &[u8], password: Option<&str>, password_key: &str) -> Result<Contents, String> {
    let store = Pkcs12::from_der(file)
        .map_err(|_| "it is not a complete JKS, PKCS #12 or PEM file".to_owned())?;
    let parse = |password| with_legacy_ciphers(|| store.parse2(password));
    // Java ignores the password of a store that has none, such as its own cacerts.
    let parsed = parse(password.unwrap_or_default())
        .or_else(|error| store.parse2("").map_err(|_| error))
        .map_err(|error| explain(&error, password.is_some(), password_key))?;
    Ok(Contents {
        key: parsed.pkey,
        leaf: parsed.cert,
        others: parsed.ca.into_iter().flatten().collect(),
    })
}

fn explain(error: &ErrorStack, has_password: bool, password_key: &str) -> String {
    let reasons = reasons(error);
    if !has_password {
        format!("the store has a password: set {password_key}")
    } else if reasons.contains("mac verify failure") {
        format!("{password_key} is wrong")
    } else if reasons.contains("unsupported") {
        "the store uses a cipher that needs OpenSSL's legacy provider, which is not installed"
            .into()
    } else {
        format!("cannot decrypt the store ({reasons}). Its key must have the store's password")
    }
}

/// The leaf and its issuers. A store does not order its certificates, and may hold unrelated ones.
pub fn chain(leaf: X509, mut others: Vec<X509>) -> Vec<X509> {
    let mut chain = vec![leaf];
    loop {
        let last = &chain[chain.len() - 1];
        let is_issuer = |other: &X509| other.issued(last) == X509VerifyResult::OK;
        let Some(issuer) = others.iter().position(is_issuer) else {
            return chain;
        };
        let issuer = others.remove(issuer);
        // keytool stores a CA twice: in the chain, and as a trusted entry.
        if !chain.contains(&issuer) {
            chain.push(issuer);
        }
    }
}
