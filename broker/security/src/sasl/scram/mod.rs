//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677).
//!
//! As in Kafka, there is no channel binding, and a password is used as its UTF-8 bytes, without SASLprep.

mod client;
mod server;
#[cfg(test)]
mod tests;
mod users;

use openssl::hash::{self, MessageDigest};
use openssl::pkey::PKey;
use openssl::sign::Signer;

pub(super) use client::{ClientFirst, ServerSignature};
pub(super) use server::{Challenged, NodeUser, Server};
pub use users::{NewUser, parse_users};

/// The iteration counts that Kafka accepts for a stored credential. The lowest is also its default.
pub const MIN_ITERATIONS: u32 = 4096;
pub const MAX_ITERATIONS: u32 = 16384;

const INFALLIBLE: &str = "OpenSSL provides SHA-2, HMAC, PBKDF2 and random numbers";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    /// From the mechanism's number in Kafka's admin requests.
    pub fn from_code(code: i8) -> Option<Hash> {
        [Hash::Sha256, Hash::Sha512]
            .into_iter()
            .find(|hash| hash.code() == code)
    }

    pub fn code(self) -> i8 {
        match self {
            Hash::Sha256 => 1,
            Hash::Sha512 => 2,
        }
    }

    /// PBKDF2. It takes milliseconds, so async code must call it on a blocking thread.
    ///
    /// # Panics
    /// If `iterations` is 0 or above `i32::MAX`.
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let mut salted = vec![0; self.algorithm().size()];
        openssl::pkcs5::pbkdf2_hmac(
            password.as_bytes(),
            salt,
            iterations as usize,
            self.algorithm(),
            &mut salted,
        )
        .expect(INFALLIBLE);
        salted
    }

    fn algorithm(self) -> MessageDigest {
        match self {
            Hash::Sha256 => MessageDigest::sha256(),
            Hash::Sha512 => MessageDigest::sha512(),
        }
    }

    fn digest(self, data: &[u8]) -> Vec<u8> {
        hash::hash(self.algorithm(), data)
            .expect(INFALLIBLE)
            .to_vec()
    }

    fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        // HMAC pads its key with zeros, and OpenSSL rejects an empty one.
        let key = PKey::hmac(if key.is_empty() { &[0] } else { key }).expect(INFALLIBLE);
        let mut signer = Signer::new(self.algorithm(), &key).expect(INFALLIBLE);
        signer.sign_oneshot_to_vec(data).expect(INFALLIBLE)
    }

    fn client_key(self, salted_password: &[u8]) -> Vec<u8> {
        self.hmac(salted_password, b"Client Key")
    }
}

/// What a server stores for one user and one hash function.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    pub salt: Vec<u8>,
    pub iterations: u32,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

impl Credential {
    pub fn new(hash: Hash, salted_password: &[u8], salt: Vec<u8>, iterations: u32) -> Credential {
        Credential {
            salt,
            iterations,
            stored_key: hash.digest(&hash.client_key(salted_password)),
            server_key: hash.hmac(salted_password, b"Server Key"),
        }
    }

    /// Blocks, like [`Hash::salted_password`].
    pub fn from_password(hash: Hash, password: &str, salt: Vec<u8>, iterations: u32) -> Credential {
        Credential::new(
            hash,
            &hash.salted_password(password, &salt, iterations),
            salt,
            iterations,
        )
    }
}

/// The stored credentials of a cluster.
pub trait ScramStore: Send + Sync {
    fn credential(&self, hash: Hash, user: &str) -> Option<Credential>;

    /// The cluster's secret for the salts of unknown users. A store that has a credential must have one.
    fn decoy_key(&self) -> Option<Vec<u8>>;
}

pub fn random_salt() -> Vec<u8> {
    random_text().into_bytes()
}

/// About 128 random bits, for a nonce or a salt.
pub(super) fn random_text() -> String {
    let mut bytes = [0; 32];
    openssl::rand::rand_bytes(&mut bytes).expect(INFALLIBLE);
    base36(&bytes)
}

/// 25 digits in base 36, which is how the salts of Kafka's tools look.
fn base36(random: &[u8]) -> String {
    let digits = random.iter().take(25);
    digits
        .filter_map(|byte| char::from_digit(u32::from(byte % 36), 36))
        .collect()
}

fn xor(a: &[u8], b: &[u8]) -> Vec<u8> {
    a.iter().zip(b).map(|(a, b)| a ^ b).collect()
}

/// Decodes a `saslname`. `None` if it is empty or malformed.
pub(super) fn unescape_name(escaped: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.starts_with("2C") || rest.starts_with("3D");
    let is_valid =
        !escaped.is_empty() && !escaped.contains('\0') && escaped.split('=').skip(1).all(is_escape);
    is_valid.then(|| escaped.replace("=2C", ",").replace("=3D", "="))
}

/// Splits a message into the authorization id of its GS2 header (RFC 5801) and the rest.
/// `None` if the header is malformed or asks for channel binding.
pub(super) fn split_gs2_header(message: &str) -> Option<(Option<String>, &str)> {
    let (authorization_id, rest) = message.strip_prefix("n,")?.split_once(',')?;
    match authorization_id {
        "" => Some((None, rest)),
        given => Some((Some(unescape_name(given.strip_prefix("a=")?)?), rest)),
    }
}
