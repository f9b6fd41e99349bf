//! PEM text. Blocks are split here, because a value in a properties file has lost the line breaks that OpenSSL needs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;

use super::store::with_legacy_ciphers;

pub const BEGIN: &str = "-----BEGIN ";
pub const CRL: &str = "X509 CRL";

struct Block<'a> {
    label: &'a str,
    body: &'a str,
}

impl Block<'_> {
    fn der(&self) -> Option<Vec<u8>> {
        let base64: String = self.body.split_whitespace().collect();
        STANDARD.decode(base64).ok()
    }
}

fn blocks(mut text: &str) -> Result<Vec<Block<'_>>, String> {
    let mut blocks = Vec::new();
    while let Some((_, rest)) = text.split_once(BEGIN) {
        let cut = || "a PEM block has no END line: the text is incomplete".to_owned();
        let (label, rest) = rest.split_once("-----").ok_or_else(cut)?;
        let end = format!("-----END {label}-----");
        let (body, rest) = rest.split_once(&end).ok_or_else(cut)?;
        blocks.push(Block { label, body });
        text = rest;
    }
    Ok(blocks)
}

pub fn certificates(text: &str) -> Result<Vec<X509>, String> {
    let mut certificates = Vec::new();
    for block in blocks(text)? {
        if matches!(block.label, "CERTIFICATE" | "X509 CERTIFICATE") {
            let certificate = block.der().and_then(|der| X509::from_der(&der).ok());
            let number = certificates.len() + 1;
            certificates.push(certificate.ok_or(format!("PEM certificate {number} is corrupt"))?);
        }
    }
    Ok(certificates)
}

/// The CRLs, as DER.
pub fn crls(text: &str) -> Result<Vec<Vec<u8>>, String> {
    let blocks = blocks(text)?;
    let crls = (1..).zip(blocks.iter().filter(|block| block.label == CRL));
    crls.map(|(number, block)| block.der().ok_or(format!("CRL {number} is corrupt")))
        .collect()
}

/// The first private key: PKCS #8, PKCS #1 or SEC 1, encrypted or not.
pub fn key(text: &str, password: Option<&str>) -> Result<PKey<Private>, String> {
    let blocks = blocks(text)?;
    let Some(Block { label, body }) = blocks.iter().find(|b| b.label.ends_with("PRIVATE KEY"))
    else {
        return Err("it contains no PEM private key".into());
    };
    let words: Vec<_> = body.split_whitespace().collect();
    let (headers, base64) = match words.as_slice() {
        ["Proc-Type:", kind, "DEK-Info:", cipher, base64 @ ..] => {
            (format!("Proc-Type: {kind}\nDEK-Info: {cipher}\n\n"), base64)
        }
        base64 => (String::new(), base64),
    };
    let is_encrypted = !headers.is_empty() || label.starts_with("ENCRYPTED");
    if is_encrypted && password.is_none() {
        return Err("the private key is encrypted: set ssl.key.password".into());
    }
    let mut pem = format!("{BEGIN}{label}-----\n{headers}").into_bytes();
    for line in base64.concat().as_bytes().chunks(64) {
        pem.extend(line);
        pem.push(b'\n');
    }
    pem.extend(format!("-----END {label}-----\n").bytes());
    // Without a passphrase, OpenSSL would prompt on the terminal.
    let password = password.unwrap_or_default().as_bytes();
    let parse = || PKey::private_key_from_pem_passphrase(&pem, password);
    match is_encrypted {
        true => with_legacy_ciphers(parse)
            .map_err(|_| "cannot decrypt the private key: ssl.key.password is wrong".into()),
        false => parse().map_err(|_| "the PEM private key is corrupt".into()),
    }
}
