//! Signed JSON Web Tokens and the key sets that verify them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openssl::bn::{BigNum, BigNumContext, BigNumRef};
use openssl::ec::{EcGroup, EcKey};
use openssl::ecdsa::EcdsaSig;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private};
use openssl::rsa::Rsa;
use openssl::sign::Signer;
use serde_json::{Value, json};

use super::certificates::{ec_key, unix_seconds};

pub const ISSUER: &str = "https://issuer.test";
pub const AUDIENCE: &str = "ottla";

/// Claims that a secured broker accepts, expiring `seconds` from now. Negative for an expired token.
pub fn claims(subject: &str, seconds: i64) -> Value {
    let now = unix_seconds();
    json!({
        "iss": ISSUER,
        "aud": AUDIENCE,
        "sub": subject,
        "iat": now + seconds.min(0) - 1,
        "exp": now + seconds,
    })
}

/// The text of a JWKS file.
pub fn jwks(keys: &[&SigningKey]) -> String {
    let keys: Vec<Value> = keys.iter().map(|key| key.jwk()).collect();
    json!({ "keys": keys }).to_string()
}

/// A key of an identity provider.
#[derive(Clone)]
pub struct SigningKey {
    id: String,
    key: PKey<Private>,
}

impl SigningKey {
    pub fn es256(id: &str) -> SigningKey {
        SigningKey {
            id: id.to_owned(),
            key: ec_key(),
        }
    }

    pub fn es384(id: &str) -> SigningKey {
        let curve = EcGroup::from_curve_name(Nid::SECP384R1).expect("P-384");
        SigningKey {
            id: id.to_owned(),
            key: PKey::from_ec_key(EcKey::generate(&curve).expect("a key")).expect("a key"),
        }
    }

    /// Slow to generate.
    pub fn rs256(id: &str) -> SigningKey {
        SigningKey {
            id: id.to_owned(),
            key: PKey::from_rsa(Rsa::generate(2048).expect("a key")).expect("a key"),
        }
    }

    /// A token for `subject` that is valid for an hour.
    pub fn token(&self, subject: &str) -> String {
        self.sign(&claims(subject, 3600))
    }

    pub fn sign(&self, claims: &Value) -> String {
        let header = json!({"alg": self.algorithm(), "typ": "JWT", "kid": self.id});
        self.sign_with_header(&header, claims)
    }

    /// Signs with this key's algorithm, whatever the header says.
    pub fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let [header, claims] =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = format!("{header}.{claims}");
        let digest = match self.algorithm() {
            "ES384" => MessageDigest::sha384(),
            _ => MessageDigest::sha256(),
        };
        let mut signer = Signer::new(digest, &self.key).expect("a signer");
        let signature = signer.sign_oneshot_to_vec(signed.as_bytes());
        let mut signature = signature.expect("a signature");
        if self.key.id() == Id::EC {
            let pair = EcdsaSig::from_der(&signature).expect("DER");
            signature = [self.padded(pair.r()), self.padded(pair.s())].concat();
        }
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    fn algorithm(&self) -> &'static str {
        match self.key.id() {
            Id::EC if self.key.bits() == 384 => "ES384",
            Id::EC => "ES256",
            _ => "RS256",
        }
    }

    /// The public key.
    pub fn jwk(&self) -> Value {
        let text = |bytes: Vec<u8>| URL_SAFE_NO_PAD.encode(bytes);
        let mut jwk = match self.key.ec_key() {
            Ok(key) => {
                let [mut x, mut y] = [(); 2].map(|()| BigNum::new().expect("a number"));
                let mut context = BigNumContext::new().expect("a context");
                key.public_key()
                    .affine_coordinates(key.group(), &mut x, &mut y, &mut context)
                    .expect("a point");
                let (curve, [x, y]) = (
                    format!("P-{}", self.key.bits()),
                    [x, y].map(|n| text(self.padded(&n))),
                );
                json!({"kty": "EC", "crv": curve, "x": x, "y": y})
            }
            Err(_) => {
                let key = self.key.rsa().expect("an RSA key");
                json!({"kty": "RSA", "n": text(key.n().to_vec()), "e": text(key.e().to_vec())})
            }
        };
        jwk["kid"] = self.id.as_str().into();
        jwk["alg"] = self.algorithm().into();
        jwk["use"] = "sig".into();
        jwk
    }

    fn padded(&self, number: &BigNumRef) -> Vec<u8> {
        let bytes = number.to_vec_padded(self.key.bits() as i32 / 8);
        bytes.expect("a number of the curve")
    }
}
