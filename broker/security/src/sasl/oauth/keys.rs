//! JSON Web Keys (RFC 7517) and the signature algorithms that use them (RFC 7518).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use openssl::hash::{MessageDigest, hash};
use openssl::nid::Nid;
use openssl::pkey::{PKey, Public};
use openssl::rsa::{Padding, Rsa};
use openssl::sign::{RsaPssSaltlen, Verifier};
use serde_json::Value;

const MIN_RSA_BITS: u32 = 2048;

/// Only public-key algorithms exist here, so a token cannot choose `none` or HMAC.
#[derive(Clone, Copy)]
pub struct Algorithm {
    name: &'static str,
    digest: Nid,
    scheme: Scheme,
}

#[derive(Clone, Copy)]
enum Scheme {
    Pkcs1,
    Pss,
    Ecdsa(Nid),
}

impl Algorithm {
    pub fn from_name(wanted: &str) -> Option<Algorithm> {
        let all = [
            ("RS256", Nid::SHA256, Scheme::Pkcs1),
            ("RS384", Nid::SHA384, Scheme::Pkcs1),
            ("RS512", Nid::SHA512, Scheme::Pkcs1),
            ("PS256", Nid::SHA256, Scheme::Pss),
            ("PS384", Nid::SHA384, Scheme::Pss),
            ("PS512", Nid::SHA512, Scheme::Pss),
            ("ES256", Nid::SHA256, Scheme::Ecdsa(Nid::X9_62_PRIME256V1)),
            ("ES384", Nid::SHA384, Scheme::Ecdsa(Nid::SECP384R1)),
            ("ES512", Nid::SHA512, Scheme::Ecdsa(Nid::SECP521R1)),
        ];
        let (name, digest, scheme) = all.into_iter().find(|(name, ..)| *name == wanted)?;
        Some(Algorithm {
            name,
            digest,
            scheme,
        })
    }
}

pub struct Key {
    id: Option<String>,
    /// The only algorithm that the provider allows for this key.
    algorithm: Option<String>,
    material: Material,
}

enum Material {
    Rsa(PKey<Public>),
    Ec(EcKey<Public>),
}

pub fn decode(base64url: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(base64url).ok()
}

/// The signature keys of a JWKS document. Keys of other types and uses are skipped, as RFC 7517 requires.
pub fn parse_set(document: &[u8]) -> Result<Vec<Key>, String> {
    let document: Value = serde_json::from_slice(document)
        .map_err(|error| format!("the JWKS is not JSON: {error}"))?;
    let keys = document["keys"]
        .as_array()
        .ok_or("the JWKS has no \"keys\" array")?;
    Ok(keys.iter().filter_map(Key::parse).collect())
}

impl Key {
    fn parse(key: &Value) -> Option<Key> {
        let allows_verify =
            |operations: &Vec<Value>| operations.iter().any(|operation| operation == "verify");
        if key["use"].as_str().is_some_and(|usage| usage != "sig")
            || !key["key_ops"].as_array().is_none_or(allows_verify)
        {
            return None;
        }
        // Some providers pad these values.
        let number = |name: &str| {
            BigNum::from_slice(&decode(key[name].as_str()?.trim_end_matches('='))?).ok()
        };
        let material = match key["kty"].as_str()? {
            "RSA" => {
                let rsa =
                    PKey::from_rsa(Rsa::from_public_components(number("n")?, number("e")?).ok()?)
                        .ok()?;
                (rsa.bits() >= MIN_RSA_BITS).then_some(Material::Rsa(rsa))?
            }
            "EC" => {
                let curve = match key["crv"].as_str()? {
                    "P-256" => Nid::X9_62_PRIME256V1,
                    "P-384" => Nid::SECP384R1,
                    "P-521" => Nid::SECP521R1,
                    _ => return None,
                };
                let (group, x, y) = (
                    EcGroup::from_curve_name(curve).ok()?,
                    number("x")?,
                    number("y")?,
                );
                Material::Ec(EcKey::from_public_key_affine_coordinates(&group, &x, &y).ok()?)
            }
            _ => return None,
        };
        let text = |name: &str| key[name].as_str().map(str::to_owned);
        Some(Key {
            id: text("kid"),
            algorithm: text("alg"),
            material,
        })
    }

    /// Whether a token with this key id may have been signed with this key.
    pub fn matches(&self, id: Option<&str>) -> bool {
        id.is_none() || self.id.as_deref() == id
    }

    /// False also if the algorithm does not suit the key.
    pub fn verifies(&self, algorithm: Algorithm, signed: &[u8], signature: &[u8]) -> bool {
        self.algorithm
            .as_ref()
            .is_none_or(|only| only == algorithm.name)
            && self
                .try_verify(algorithm, signed, signature)
                .unwrap_or(false)
    }

    fn try_verify(
        &self,
        algorithm: Algorithm,
        signed: &[u8],
        signature: &[u8],
    ) -> Result<bool, ErrorStack> {
        let Some(digest) = MessageDigest::from_nid(algorithm.digest) else {
            return Ok(false);
        };
        match (&self.material, algorithm.scheme) {
            (Material::Rsa(key), Scheme::Pkcs1) => {
                Verifier::new(digest, key)?.verify_oneshot(signature, signed)
            }
            (Material::Rsa(key), Scheme::Pss) => {
                let mut verifier = Verifier::new(digest, key)?;
                verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
                verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
                verifier.verify_oneshot(signature, signed)
            }
            (Material::Ec(key), Scheme::Ecdsa(curve))
                if key.group().curve_name() == Some(curve) =>
            {
                let half = key.group().degree().div_ceil(8) as usize;
                if signature.len() != 2 * half {
                    return Ok(false);
                }
                let (r, s) = (
                    BigNum::from_slice(&signature[..half])?,
                    BigNum::from_slice(&signature[half..])?,
                );
                EcdsaSig::from_private_components(r, s)?.verify(&hash(digest, signed)?, key)
            }
            _ => Ok(false),
        }
        .inspect(|_| {
            crate::tls::clear_errors();
        })
    }
}
