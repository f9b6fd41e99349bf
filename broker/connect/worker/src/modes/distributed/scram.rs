//! SCRAM (RFC 5802) as a client: proves that it knows the password, and that the broker does.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::digest::{Digest, KeyInit};
use hmac::{Hmac, Mac};
use sha2::{Sha256, Sha512};

/// What a broker may ask for: each costs two hashes of a processor's time.
const ITERATIONS_MAX: u32 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

pub struct Scram<'a> {
    pub hash: Hash,
    pub user: &'a str,
    pub password: &'a str,
    pub nonce: String,
}

impl Scram<'_> {
    fn first_bare(&self) -> String {
        let user = self.user.replace('=', "=3D").replace(',', "=2C");
        format!("n={user},r={}", self.nonce)
    }

    pub fn first(&self) -> String {
        format!("n,,{}", self.first_bare())
    }

    /// The last message, and what the broker must answer to it.
    pub fn last(&self, server_first: &str) -> Result<(String, String), &'static str> {
        match self.hash {
            Hash::Sha256 => self.prove::<Hmac<Sha256>, Sha256>(server_first),
            Hash::Sha512 => self.prove::<Hmac<Sha512>, Sha512>(server_first),
        }
    }

    fn prove<M: Mac + KeyInit + Clone, D: Digest>(
        &self,
        server_first: &str,
    ) -> Result<(String, String), &'static str> {
        let field = |name: &str| server_first.split(',').find_map(|f| f.strip_prefix(name));
        let (Some(nonce), Some(salt), Some(rounds)) = (field("r="), field("s="), field("i="))
        else {
            return Err("the broker's challenge has not all its fields");
        };
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err("the broker's challenge is an answer to somebody else");
        }
        let salt = STANDARD
            .decode(salt)
            .map_err(|_| "the broker's salt is no base64")?;
        let rounds = rounds
            .parse()
            .ok()
            .filter(|r| (1..=ITERATIONS_MAX).contains(r));
        let rounds = rounds.ok_or("the broker asks for too many iterations, or none")?;
        let salted = salted::<M>(self.password.as_bytes(), &salt, rounds);
        let client_key = mac::<M>(&salted, b"Client Key");
        let without_proof = format!("c=biws,r={nonce}");
        let message = format!("{},{server_first},{without_proof}", self.first_bare());
        let mut proof = mac::<M>(&D::digest(&client_key), message.as_bytes());
        xor(&mut proof, &client_key);
        let server_key = mac::<M>(&salted, b"Server Key");
        let expected = STANDARD.encode(mac::<M>(&server_key, message.as_bytes()));
        let last = format!("{without_proof},p={}", STANDARD.encode(proof));
        Ok((last, format!("v={expected}")))
    }
}

fn keyed<M: Mac + KeyInit>(key: &[u8]) -> M {
    <M as KeyInit>::new_from_slice(key).expect("a MAC takes a key of any length")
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

/// PBKDF2, one block.
fn salted<M: Mac + KeyInit + Clone>(password: &[u8], salt: &[u8], rounds: u32) -> Vec<u8> {
    let key = keyed::<M>(password);
    let first = key.clone().chain_update(salt).chain_update([0, 0, 0, 1]);
    let mut last = first.finalize().into_bytes();
    let mut all = last.to_vec();
    for _ in 1..rounds {
        last = key.clone().chain_update(&last).finalize().into_bytes();
        xor(&mut all, &last);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    #[test]
    fn the_rfcs_example() {
        let scram = Scram {
            hash: Hash::Sha256,
            user: "user",
            password: "pencil",
            nonce: "rOprNGfwEbeRWgbNEkqO".into(),
        };
        assert_eq!(scram.first(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let challenge = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let (last, expected) = scram.last(challenge).unwrap();
        assert_eq!(
            last,
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
             p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        assert_eq!(expected, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for bad in [
            "",
            "r=other,s=AA==,i=1",
            "r=rOprNGfwEbeRWgbNEkqOx,s=AA==,i=4000000000",
        ] {
            assert!(scram.last(bad).is_err(), "{bad}");
        }
    }
}
