//! Signatures by which a receiver knows who sent a request, and when, as [Standard Webhooks] has them: there are
//! libraries that check them for most languages.
//!
//! | header | what |
//! | --- | --- |
//! | `webhook-id` | the same for each try of a request, and for the same records after a crash |
//! | `webhook-timestamp` | seconds since 1970, of this try |
//! | `webhook-signature` | `v1,` and HMAC-SHA256 of `id.timestamp.body` in base64 |
//!
//! [Standard Webhooks]: https://www.standardwebhooks.com

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

const PREFIX: &str = "whsec_";
/// As the specification has it.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 24..=64;

pub struct Key(Hmac<Sha256>);

impl Key {
    pub fn parse(text: &str) -> Result<Key, String> {
        let wrong = || {
            "expected whsec_ and 24 to 64 bytes in base64: echo whsec_$(openssl rand -base64 32)"
                .to_owned()
        };
        let encoded = text.trim().strip_prefix(PREFIX).ok_or_else(wrong)?;
        let bytes = STANDARD.decode(encoded).map_err(|_| wrong())?;
        if !KEY_BYTES.contains(&bytes.len()) {
            return Err(wrong());
        }
        Hmac::new_from_slice(&bytes).map(Key).map_err(|_| wrong())
    }

    pub fn sign(&self, id: &str, seconds: i64, body: &[u8]) -> String {
        let mut mac = self.0.clone();
        mac.update(format!("{id}.{seconds}.").as_bytes());
        mac.update(body);
        format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of the specification's libraries.
    #[test]
    fn signs_as_others_do() {
        let key = Key::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let signed = key.sign(id, 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn weak_and_wrong_keys_are_refused() {
        for text in ["", "secret", "whsec_", "whsec_c2hvcnQ=", "whsec_%%%"] {
            assert!(Key::parse(text).is_err(), "{text}");
        }
    }
}
