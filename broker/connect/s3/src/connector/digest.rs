//! SHA-256 for the client of S3. An object's is known before it is put, because the request names it; the client would
//! compute it again, for the signature and the checksum.

use hmac::{Hmac, KeyInit, Mac};
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use object_store::{Error, PutPayload, Result};
use sha2::{Digest, Sha256};

type Hash = [u8; 32];

#[derive(Clone)]
struct Known {
    payload: PutPayload,
    hash: Hash,
}

tokio::task_local! {
    static KNOWN: Known;
}

pub fn sha256(payload: &PutPayload) -> Hash {
    let mut hash = Sha256::new();
    payload.iter().for_each(|piece| hash.update(piece));
    hash.finalize().into()
}

/// Does work that asks for the payload's hash.
pub async fn knowing<W: Future>(payload: PutPayload, hash: Hash, work: W) -> W::Output {
    KNOWN.scope(Known { payload, hash }, work).await
}

#[derive(Debug)]
pub struct Provider;

impl CryptoProvider for Provider {
    fn digest(&self, _: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        Ok(Box::new(Hashing {
            known: KNOWN.try_with(Known::clone).ok(),
            seen: 0,
            own: Sha256::new(),
            done: Hash::default(),
        }))
    }

    fn hmac(&self, _: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        Ok(Box::new(Keyed {
            mac: Hmac::new_from_slice(secret).expect("a key of any length does"),
            done: Hash::default(),
        }))
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>> {
        Err(Error::NotImplemented {
            operation: "RSA".into(),
            implementer: "S3".into(),
        })
    }
}

struct Hashing {
    /// While it is nothing but this payload that comes.
    known: Option<Known>,
    /// Its pieces that have come.
    seen: usize,
    own: Sha256,
    done: Hash,
}

impl Hashing {
    /// It is something else: what has come is hashed after all.
    fn give_up(&mut self) {
        if let Some(known) = self.known.take() {
            let seen = known.payload.iter().take(self.seen);
            seen.for_each(|piece| self.own.update(piece));
        }
    }
}

impl DigestContext for Hashing {
    fn update(&mut self, data: &[u8]) {
        let next = self
            .known
            .as_ref()
            .and_then(|k| k.payload.iter().nth(self.seen));
        // The same memory, which does not change while the payload is there.
        if next.is_some_and(|piece| std::ptr::eq(&piece[..], data)) {
            self.seen += 1;
            return;
        }
        self.give_up();
        self.own.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let whole = |known: &Known| known.payload.iter().count() == self.seen;
        if let Some(known) = self.known.as_ref().filter(|known| whole(known)) {
            self.done = known.hash;
            return Ok(&self.done);
        }
        self.give_up();
        self.done = self.own.finalize_reset().into();
        Ok(&self.done)
    }
}

struct Keyed {
    mac: Hmac<Sha256>,
    done: Hash,
}

impl HmacContext for Keyed {
    fn update(&mut self, data: &[u8]) {
        self.mac.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.done = self.mac.clone().finalize().into_bytes().into();
        Ok(&self.done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(pieces: &[&[u8]]) -> Hash {
        let mut hashing = Provider.digest(DigestAlgorithm::Sha256).unwrap();
        pieces.iter().for_each(|piece| hashing.update(piece));
        hashing.finish().unwrap().try_into().unwrap()
    }

    #[tokio::test]
    async fn a_payload_that_is_known_is_not_hashed_and_all_else_is() {
        let pieces = ["one", "two"].map(bytes::Bytes::from);
        let payload: PutPayload = pieces.clone().into_iter().collect();
        let right: Hash = Sha256::digest("onetwo").into();
        assert_eq!((sha256(&payload), hash(&[b"one", b"two"])), (right, right));
        // Elsewhere in memory: literals of the same text may be one.
        let copy = b"two".to_vec();
        let mark = [7; 32];
        knowing(payload, mark, async {
            let [one, two] = &pieces;
            assert_eq!(hash(&[one, two]), mark);
            assert_eq!(hash(&[one]), Hash::from(Sha256::digest("one")));
            assert_eq!(hash(&[one, &copy]), right);
            assert_eq!(hash(&[b"x"]), Hash::from(Sha256::digest("x")));
        })
        .await;
    }
}
