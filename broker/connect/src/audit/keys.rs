//! Signing and verification keys, in the forms that `openssl genpkey` and `openssl pkey -pubout` write.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use super::signature::{HMAC_SHA256, HmacKey, KeyError, Signer, Verifier};
use crate::config::Secret;

const ED25519_NAME: &str = "ed25519";
/// The DER of an Ed25519 SubjectPublicKeyInfo up to the key's 32 bytes (RFC 8410, section 4).
const PUBLIC_KEY_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// How a file is signed, from the weakest scheme to the strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    #[default]
    Unsigned,
    /// Symmetric: the verification key can also sign.
    Hmac,
    Ed25519,
}

impl Scheme {
    /// The scheme of an `algorithm` member. An unknown algorithm proves nothing.
    pub fn of(algorithm: &str) -> Scheme {
        match algorithm {
            HMAC_SHA256 => Scheme::Hmac,
            ED25519_NAME => Scheme::Ed25519,
            _ => Scheme::Unsigned,
        }
    }
}

impl std::fmt::Display for Scheme {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Scheme::Unsigned => "no key",
            Scheme::Hmac => "HMAC",
            Scheme::Ed25519 => "Ed25519",
        })
    }
}

/// Why a key cannot be used. No message contains key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    #[error(transparent)]
    Short(#[from] KeyError),
    #[error(
        "the key is incomplete or corrupt: expected base64 between a BEGIN line and an END line"
    )]
    Malformed,
    #[error("the private key is encrypted; decrypt it with `openssl pkey -in FILE`")]
    Encrypted,
    #[error(
        "the key is not an Ed25519 key in PKCS #8 or SubjectPublicKeyInfo format; create one with \
         `openssl genpkey -algorithm ed25519`"
    )]
    Unsupported,
    #[error("a public key cannot sign; configure the private key")]
    Public,
}

enum Material {
    Secret(Secret),
    Private(Ed25519KeyPair),
    Public(Vec<u8>),
}

impl Material {
    /// A public key in any recognised form is never taken as an HMAC secret: everyone who has it could then sign.
    fn parse(text: &str) -> Result<Material, InvalidKey> {
        let Some((_, armored)) = text.split_once("-----BEGIN") else {
            if text.contains("-----END") {
                return Err(InvalidKey::Malformed);
            }
            if text.trim_start().starts_with("ssh-ed25519 ") {
                return Err(InvalidKey::Unsupported);
            }
            let bare = decode_base64(text).and_then(|der| Material::from_der(&der));
            return Ok(bare.unwrap_or_else(|| Material::Secret(Secret::new(text))));
        };
        let (label, rest) = armored.split_once("-----").ok_or(InvalidKey::Malformed)?;
        match label.trim() {
            "PRIVATE KEY" | "PUBLIC KEY" => {}
            "ENCRYPTED PRIVATE KEY" => return Err(InvalidKey::Encrypted),
            _ => return Err(InvalidKey::Unsupported),
        }
        let (body, _) = rest.split_once("-----END").ok_or(InvalidKey::Malformed)?;
        let der = decode_base64(body).ok_or(InvalidKey::Malformed)?;
        Material::from_der(&der).ok_or(InvalidKey::Unsupported)
    }

    fn from_der(der: &[u8]) -> Option<Material> {
        if let Some(public) = der.strip_prefix(PUBLIC_KEY_PREFIX) {
            return (public.len() == 32).then(|| Material::Public(public.to_vec()));
        }
        // OpenSSL writes PKCS #8 version 1, which has no public key to check against.
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der);
        pair.ok().map(Material::Private)
    }
}

/// Ignores line breaks, including the `\n` escapes that remain when a key is put in an environment variable.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let unescaped = text.replace("\\n", "").replace("\\r", "");
    let digits: String = unescaped.split_whitespace().collect();
    STANDARD.decode(digits).ok()
}

/// The key of a sink: Ed25519 if the text is a private key, otherwise an HMAC secret.
pub struct SigningKey(Signing);

enum Signing {
    Hmac(HmacKey),
    Ed25519 { id: String, pair: Ed25519KeyPair },
}

impl SigningKey {
    pub fn parse(id: &str, text: &Secret) -> Result<SigningKey, InvalidKey> {
        let id = id.to_owned();
        Ok(SigningKey(match Material::parse(text.reveal())? {
            Material::Secret(secret) => Signing::Hmac(HmacKey::new(id, &secret)?),
            Material::Private(pair) => Signing::Ed25519 { id, pair },
            Material::Public(_) => return Err(InvalidKey::Public),
        }))
    }

    pub fn scheme(&self) -> Scheme {
        Scheme::of(self.algorithm())
    }
}

impl Signer for SigningKey {
    fn algorithm(&self) -> &'static str {
        match &self.0 {
            Signing::Hmac(key) => key.algorithm(),
            Signing::Ed25519 { .. } => ED25519_NAME,
        }
    }

    fn key_id(&self) -> &str {
        match &self.0 {
            Signing::Hmac(key) => key.key_id(),
            Signing::Ed25519 { id, .. } => id,
        }
    }

    fn sign(&self, message: &[u8]) -> String {
        match &self.0 {
            Signing::Hmac(key) => key.sign(message),
            Signing::Ed25519 { pair, .. } => STANDARD.encode(pair.sign(message)),
        }
    }
}

impl Verifier for SigningKey {
    fn verify(
        &self,
        algorithm: &str,
        key_id: &str,
        message: &[u8],
        signature: &str,
    ) -> Option<bool> {
        match &self.0 {
            Signing::Hmac(key) => key.verify(algorithm, key_id, message, signature),
            Signing::Ed25519 { id, pair } => (algorithm == ED25519_NAME && key_id == id)
                .then(|| verify_ed25519(pair.public_key().as_ref(), message, signature)),
        }
    }
}

fn verify_ed25519(public: &[u8], message: &[u8], signature: &str) -> bool {
    let key = UnparsedPublicKey::new(&ED25519, public);
    let signature = STANDARD.decode(signature).unwrap_or_default();
    key.verify(message, &signature).is_ok()
}

/// The keys of an auditor. Each verifies only its own algorithm.
#[derive(Default)]
pub struct Keyring(Vec<(Option<String>, Verifying)>);

enum Verifying {
    Hmac(Box<HmacKey>),
    Ed25519(Vec<u8>),
}

impl Keyring {
    /// Adds the contents of a key file: an Ed25519 key in PEM or DER, or an HMAC secret. Without an id, the key
    /// applies to every id.
    pub fn add(&mut self, id: Option<&str>, file: &[u8]) -> Result<(), InvalidKey> {
        let material = match Material::from_der(file) {
            Some(material) => material,
            None => {
                let text = ottla_base::properties::decode(file);
                Material::parse(text.map_err(|_| InvalidKey::Malformed)?.trim_end())?
            }
        };
        let key = match material {
            Material::Secret(secret) => Verifying::Hmac(Box::new(HmacKey::new("", &secret)?)),
            Material::Private(pair) => Verifying::Ed25519(pair.public_key().as_ref().to_vec()),
            Material::Public(public) => Verifying::Ed25519(public),
        };
        self.0.push((id.map(str::to_owned), key));
        Ok(())
    }

    /// The scheme of the strongest key; [`Scheme::Unsigned`] if there is none.
    pub fn strongest(&self) -> Scheme {
        let schemes = self.0.iter().map(|(_, key)| match key {
            Verifying::Hmac(_) => Scheme::Hmac,
            Verifying::Ed25519(_) => Scheme::Ed25519,
        });
        schemes.max().unwrap_or_default()
    }
}

impl Verifier for Keyring {
    fn verify(
        &self,
        algorithm: &str,
        key_id: &str,
        message: &[u8],
        signature: &str,
    ) -> Option<bool> {
        let keys = self.0.iter();
        keys.filter(|(id, _)| id.as_deref().is_none_or(|id| id == key_id))
            .filter_map(|(_, key)| match key {
                Verifying::Hmac(key) => key.verify(algorithm, "", message, signature),
                Verifying::Ed25519(public) => {
                    (algorithm == ED25519_NAME).then(|| verify_ed25519(public, message, signature))
                }
            })
            .reduce(|a, b| a || b)
    }
}
