//! Java's JKS key store format: a list of entries followed by a SHA-1 digest that is keyed with the password.

use openssl::memcmp;
use openssl::pkey::{PKey, Private};
use openssl::sha::Sha1;
use openssl::x509::X509;

use super::der;

pub const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const KEY_ENTRY: u32 = 1;
const TRUSTED_ENTRY: u32 = 2;
const DIGEST_BYTES: usize = 20;
/// The format hashes this text between the password and the entries.
const DIGEST_SALT: &[u8] = b"Mighty Aphrodite";
const KEY_PROTECTOR: &str = "1.3.6.1.4.1.42.2.17.1.1";
const DAMAGED: &str = "the JKS file is corrupt or incomplete";

pub struct Entry<'a> {
    /// `None` for a trusted certificate.
    pub protected_key: Option<&'a [u8]>,
    pub chain: Vec<X509>,
}

/// As in Java, the integrity check is skipped without a password.
pub fn entries<'a>(
    file: &'a [u8],
    password: Option<&str>,
    password_key: &str,
) -> Result<Vec<Entry<'a>>, String> {
    let mut reader = Reader(file);
    let entries = reader.entries().ok_or(DAMAGED)?;
    let signed = &file[..file.len() - reader.0.len()];
    let digest = reader.take(DIGEST_BYTES).ok_or(DAMAGED)?;
    let is_intact = |password| memcmp::eq(&keyed_sha1(password, &[DIGEST_SALT, signed]), digest);
    match password.is_none_or(is_intact) {
        true => Ok(entries),
        false => Err(format!("{password_key} is wrong, or the file is corrupt")),
    }
}

/// Decrypts the key of an entry: a salt, the key XORed with a chain of digests, and a digest of the key.
pub fn key(protected: &[u8], password: &str) -> Result<PKey<Private>, String> {
    let (salt, rest) = encrypted_data(protected)
        .and_then(<[u8]>::split_first_chunk::<DIGEST_BYTES>)
        .ok_or(DAMAGED)?;
    let (encrypted, check) = rest.split_last_chunk::<DIGEST_BYTES>().ok_or(DAMAGED)?;
    let mut pad = *salt;
    let mut plain = Vec::with_capacity(encrypted.len());
    for chunk in encrypted.chunks(DIGEST_BYTES) {
        pad = keyed_sha1(password, &[&pad]);
        plain.extend(chunk.iter().zip(pad).map(|(byte, pad)| byte ^ pad));
    }
    if !memcmp::eq(&keyed_sha1(password, &[&plain]), check) {
        return Err("cannot decrypt the private key: ssl.key.password is wrong or missing".into());
    }
    PKey::private_key_from_pkcs8(&plain).map_err(|_| DAMAGED.into())
}

/// The data of a PKCS #8 `EncryptedPrivateKeyInfo` that uses JKS's algorithm.
fn encrypted_data(protected: &[u8]) -> Option<&[u8]> {
    let [info] = der::exactly(protected)?;
    let [algorithm, data] = der::exactly(info.content)?;
    let algorithm = der::object_identifier(*der::elements(algorithm.content)?.first()?)?;
    (algorithm == KEY_PROTECTOR && data.tag == der::OCTET_STRING).then_some(data.content)
}

fn keyed_sha1(password: &str, parts: &[&[u8]]) -> [u8; DIGEST_BYTES] {
    let mut sha1 = Sha1::new();
    for unit in password.encode_utf16() {
        sha1.update(&unit.to_be_bytes());
    }
    parts.iter().for_each(|part| sha1.update(part));
    sha1.finish()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn entries(&mut self) -> Option<Vec<Entry<'a>>> {
        self.take(MAGIC.len())?;
        let version = self.number().filter(|version| matches!(version, 1 | 2))?;
        let mut entries = Vec::new();
        for _ in 0..self.number()? {
            let kind = self.number()?;
            let _alias = self.text()?;
            let _created = self.take(8)?;
            let (protected_key, certificates) = match kind {
                KEY_ENTRY => (Some(self.bytes()?), self.number()?),
                TRUSTED_ENTRY => (None, 1),
                _ => return None,
            };
            let mut chain = Vec::new();
            for _ in 0..certificates {
                if version == 2 {
                    let _certificate_type = self.text()?;
                }
                chain.push(X509::from_der(self.bytes()?).ok()?);
            }
            entries.push(Entry {
                protected_key,
                chain,
            });
        }
        Some(entries)
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn number(&mut self) -> Option<u32> {
        Some(u32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = u16::from_be_bytes(self.take(2)?.try_into().ok()?);
        self.take(length.into())
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?;
        self.take(length.try_into().ok()?)
    }
}
