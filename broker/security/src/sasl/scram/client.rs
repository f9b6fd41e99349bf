//! The client side of a SCRAM exchange.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Credential, Hash, xor};
use crate::sasl::secrets_equal;

/// Limits the CPU time that a server can demand.
const ACCEPTED_ITERATIONS_MAX: u32 = 1_000_000;

/// A client that has sent its first message.
pub struct ClientFirst {
    hash: Hash,
    nonce: String,
    bare: String,
}

/// The signature by which the server proves that it has the user's credential.
pub struct ServerSignature(String);

impl ClientFirst {
    pub fn new(hash: Hash, user: &str, nonce: String) -> ClientFirst {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        ClientFirst {
            hash,
            bare: format!("n={user},r={nonce}"),
            nonce,
        }
    }

    pub fn message(&self) -> String {
        format!("n,,{}", self.bare)
    }

    /// The client's final message. Blocks while it derives the key.
    pub fn prove(
        &self,
        password: &str,
        challenge: &str,
    ) -> Result<(String, ServerSignature), &'static str> {
        let nonce = attribute(challenge, "r=")
            .filter(|nonce| nonce.starts_with(&self.nonce) && nonce.len() > self.nonce.len())
            .ok_or("the SCRAM nonce does not extend the client's nonce")?;
        let salt = attribute(challenge, "s=")
            .and_then(|salt| STANDARD.decode(salt).ok())
            .ok_or("the SCRAM salt is missing or not base64")?;
        let iterations = attribute(challenge, "i=")
            .and_then(|count| count.parse().ok())
            .filter(|count| (super::MIN_ITERATIONS..=ACCEPTED_ITERATIONS_MAX).contains(count))
            .ok_or("the SCRAM iteration count is missing or out of range")?;

        let hash = self.hash;
        let salted = hash.salted_password(password, &salt, iterations);
        let credential = Credential::new(hash, &salted, salt, iterations);
        let without_proof = format!("c=biws,r={nonce}");
        let signed = format!("{},{challenge},{without_proof}", self.bare);
        let proof = xor(
            &hash.client_key(&salted),
            &hash.hmac(&credential.stored_key, signed.as_bytes()),
        );
        let signature = hash.hmac(&credential.server_key, signed.as_bytes());
        Ok((
            format!("{without_proof},p={}", STANDARD.encode(proof)),
            ServerSignature(STANDARD.encode(signature)),
        ))
    }
}

impl ServerSignature {
    pub fn verify(&self, server_final: &str) -> Result<(), &'static str> {
        match attribute(server_final, "v=") {
            Some(signature) if secrets_equal(signature.as_bytes(), self.0.as_bytes()) => Ok(()),
            _ => Err(
                "the SCRAM server signature is wrong, so the broker does not have this user's credentials",
            ),
        }
    }
}

fn attribute<'a>(message: &'a str, prefix: &str) -> Option<&'a str> {
    message
        .split(',')
        .find_map(|part| part.strip_prefix(prefix))
}
