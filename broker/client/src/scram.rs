//! The client side of SCRAM (RFC 5802, RFC 7677), without I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::digest::{Digest, KeyInit};
use hmac::{Hmac, Mac};
use sha2::{Sha256, Sha512};

/// Limits the CPU time that a broker can demand.
const ITERATIONS_MAX: u32 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

pub struct Scram<'a> {
    hash: Hash,
    password: &'a str,
    nonce: String,
    client_first_bare: String,
}

/// The signature by which the broker proves that it has the user's credentials.
pub struct ServerSignature(String);

impl<'a> Scram<'a> {
    pub fn new(hash: Hash, user: &str, password: &'a str, nonce: String) -> Scram<'a> {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        Scram {
            hash,
            password,
            client_first_bare: format!("n={user},r={nonce}"),
            nonce,
        }
    }

    pub fn client_first(&self) -> String {
        format!("n,,{}", self.client_first_bare)
    }

    pub fn client_final(
        &self,
        server_first: &str,
    ) -> Result<(String, ServerSignature), &'static str> {
        match self.hash {
            Hash::Sha256 => self.prove::<Hmac<Sha256>, Sha256>(server_first),
            Hash::Sha512 => self.prove::<Hmac<Sha512>, Sha512>(server_first),
        }
    }

    fn prove<M: Mac + KeyInit + Clone, D: Digest>(
        &self,
        server_first: &str,
    ) -> Result<(String, ServerSignature), &'static str> {
        let nonce = attribute(server_first, "r=")
            .filter(|nonce| nonce.starts_with(&self.nonce) && nonce.len() > self.nonce.len())
            .ok_or("the SCRAM nonce does not extend the client's nonce")?;
        let salt = attribute(server_first, "s=")
            .and_then(|salt| STANDARD.decode(salt).ok())
            .ok_or("the SCRAM salt is missing or not base64")?;
        let iterations = attribute(server_first, "i=")
            .and_then(|count| count.parse().ok())
            .filter(|count| (1..=ITERATIONS_MAX).contains(count))
            .ok_or("the SCRAM iteration count is missing or out of range")?;

        let salted = pbkdf2::<M>(self.password.as_bytes(), &salt, iterations);
        let without_proof = format!("c=biws,r={nonce}");
        let message = format!("{},{server_first},{without_proof}", self.client_first_bare);
        let client_key = mac::<M>(&salted, b"Client Key");
        let mut proof = mac::<M>(&D::digest(&client_key), message.as_bytes());
        xor(&mut proof, &client_key);
        let signature = mac::<M>(&mac::<M>(&salted, b"Server Key"), message.as_bytes());
        Ok((
            format!("{without_proof},p={}", STANDARD.encode(proof)),
            ServerSignature(STANDARD.encode(signature)),
        ))
    }
}

impl ServerSignature {
    pub fn verify(&self, server_final: &str) -> Result<(), &'static str> {
        if attribute(server_final, "v=") == Some(&self.0) {
            return Ok(());
        }
        Err(
            "the SCRAM server signature is wrong, so the broker does not have this user's credentials",
        )
    }
}

fn attribute<'a>(message: &'a str, prefix: &str) -> Option<&'a str> {
    message
        .split(',')
        .find_map(|part| part.strip_prefix(prefix))
}

fn keyed<M: Mac + KeyInit>(key: &[u8]) -> M {
    <M as KeyInit>::new_from_slice(key).expect("HMAC accepts a key of any length")
}

fn mac<M: Mac + KeyInit>(key: &[u8], message: &[u8]) -> Vec<u8> {
    keyed::<M>(key)
        .chain_update(message)
        .finalize()
        .into_bytes()
        .to_vec()
}

fn xor(into: &mut [u8], other: &[u8]) {
    into.iter_mut().zip(other).for_each(|(a, b)| *a ^= b);
}

/// The first output block of PBKDF2.
fn pbkdf2<M: Mac + KeyInit + Clone>(password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
    let key = keyed::<M>(password);
    let first = key.clone().chain_update(salt).chain_update([0, 0, 0, 1]);
    let mut last = first.finalize().into_bytes();
    let mut block = last.to_vec();
    for _ in 1..iterations {
        last = key.clone().chain_update(&last).finalize().into_bytes();
        xor(&mut block, &last);
    }
    block
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::{mutated, seeded};

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_FIRST: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    /// SHA-256 is the example of RFC 7677. SHA-512 is the same exchange, computed with Python's hashlib.
    #[test]
    fn known_exchanges() {
        for (hash, proof, server_final) in [
            (
                Hash::Sha256,
                "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
                "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
            ),
            (
                Hash::Sha512,
                "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
                "v=ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
            ),
        ] {
            let scram = Scram::new(hash, "user", "pencil", NONCE.into());
            assert_eq!(scram.client_first(), format!("n,,n=user,r={NONCE}"));
            let (client_final, signature) = scram.client_final(SERVER_FIRST).unwrap();
            assert_eq!(
                client_final,
                format!("c=biws,r={NONCE}%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p={proof}")
            );
            assert_eq!(signature.verify(server_final), Ok(()));
            for wrong in [
                "",
                "v=",
                "e=other-error",
                &server_final.replace("v=", "v=A"),
            ] {
                assert!(signature.verify(wrong).is_err(), "{wrong}");
            }
        }
    }

    #[test]
    fn invalid_challenges_are_rejected() {
        let scram = Scram::new(Hash::Sha512, "a,b=c", "p", "abc".into());
        assert_eq!(scram.client_first(), "n,,n=a=2Cb=3Dc,r=abc");
        for (challenge, reason) in [
            ("", "nonce"),
            ("r=abc,s=AAAA,i=4096", "nonce"),
            ("r=xyz1,s=AAAA,i=4096", "nonce"),
            ("r=abc1,s=!,i=4096", "salt"),
            ("r=abc1,s=AAAA,i=0", "iteration"),
            ("r=abc1,s=AAAA,i=4000000000", "iteration"),
        ] {
            let error = scram.client_final(challenge).err().unwrap();
            assert!(error.contains(reason), "{challenge}: {error}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn an_accepted_challenge_extends_the_nonce(bytes in mutated(b"r=abc1,s=AAAA,i=2".to_vec())) {
            let challenge = String::from_utf8_lossy(&bytes);
            let scram = Scram::new(Hash::Sha256, "user", "pencil", "abc".into());
            if let Ok((client_final, signature)) = scram.client_final(&challenge) {
                prop_assert!(client_final.starts_with("c=biws,r=abc"));
                prop_assert!(!client_final.starts_with("c=biws,r=abc,"));
                prop_assert!(signature.verify(&challenge).is_err());
            }
        }

        #[test]
        fn only_the_expected_signature_is_accepted(bytes in mutated(b"v=c2lnbmF0dXJl".to_vec())) {
            let message = String::from_utf8_lossy(&bytes);
            if ServerSignature("c2lnbmF0dXJl".into()).verify(&message).is_ok() {
                prop_assert!(message.split(',').any(|part| part == "v=c2lnbmF0dXJl"));
            }
        }
    }
}
