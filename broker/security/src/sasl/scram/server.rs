//! The server side of a SCRAM exchange.

use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::Mutex;

use super::{
    Credential, Hash, MIN_ITERATIONS, ScramStore, base36, random_text, split_gs2_header,
    unescape_name, xor,
};
use crate::jaas::Entry;
use crate::sasl::{Failure, Login, Mechanism, Step, off_reactor, secrets_equal, settings};

/// Limits the memory that an exchange keeps between its two steps. A user name has at most 32,767 bytes.
const MAX_MESSAGE_BYTES: usize = 40 << 10;

/// Stands in for [`ScramStore::decoy_key`] while no user is stored. Every name then gets a decoy salt, so differences
/// between nodes reveal nothing.
static LOCAL_DECOY_KEY: LazyLock<String> = LazyLock::new(random_text);

pub struct Server {
    hash: Hash,
    store: Arc<dyn ScramStore>,
    node: Option<NodeUser>,
}

/// The user of this node's own JAAS entry. Other nodes log in with it before any metadata exists.
pub struct NodeUser {
    name: String,
    /// `password`, and during a rotation `alternate_password`.
    passwords: Vec<String>,
    /// One credential per password, for the salt that was last used.
    derived: Mutex<Vec<Credential>>,
}

impl NodeUser {
    pub fn new(entries: &[Entry]) -> Option<NodeUser> {
        let option = |name| settings::option(entries, name).map(str::to_owned);
        Some(NodeUser {
            name: option("username")?,
            passwords: [option("password")?]
                .into_iter()
                .chain(option("alternate_password"))
                .collect(),
            derived: Mutex::default(),
        })
    }

    async fn credentials(&self, hash: Hash, salt: &[u8], iterations: u32) -> Vec<Credential> {
        let mut derived = self.derived.lock().await;
        if derived
            .first()
            .is_none_or(|known| known.salt != salt || known.iterations != iterations)
        {
            let (passwords, salt) = (self.passwords.clone(), salt.to_vec());
            let derive = move |password: String| {
                Credential::from_password(hash, &password, salt.clone(), iterations)
            };
            *derived = off_reactor(move || passwords.into_iter().map(derive).collect()).await;
        }
        derived.clone()
    }
}

/// A server that has sent its challenge.
pub struct Challenged {
    hash: Hash,
    user: String,
    authorization_id: Option<String>,
    /// The start of the client's final message: the GS2 header in base64.
    channel_binding: String,
    nonce: String,
    /// The first two messages, which the proof covers.
    transcript: String,
    stored: Option<Credential>,
    node: Vec<Credential>,
}

impl Server {
    pub fn new(hash: Hash, store: Arc<dyn ScramStore>, node: Option<NodeUser>) -> Server {
        Server { hash, store, node }
    }

    pub fn is_stored(&self, user: &str) -> bool {
        self.store.credential(self.hash, user).is_some()
    }

    /// Answers the client's first message. An unknown user gets a challenge too, and fails at the proof.
    pub async fn challenge(
        &self,
        message: &str,
        server_nonce: &str,
    ) -> Result<(String, Challenged), Failure> {
        let hash = self.hash;
        let failed = |user, cause| Failure::generic(Mechanism::Scram(hash), user, cause);
        let first =
            First::parse(message).ok_or_else(|| failed(None, "malformed first SCRAM message"))?;
        if first
            .bare
            .split(',')
            .any(|extension| extension.eq_ignore_ascii_case("tokenauth=true"))
        {
            return Err(failed(
                Some(&first.user),
                "delegation tokens are not supported",
            ));
        }
        let stored = self.store.credential(hash, &first.user);
        let decoy_key = self.store.decoy_key();
        let decoy_key = decoy_key.as_deref().unwrap_or(LOCAL_DECOY_KEY.as_bytes());
        let decoy_salt = base36(&hash.hmac(decoy_key, first.user.as_bytes()));
        let (salt, iterations) = match &stored {
            Some(stored) => (&stored.salt[..], stored.iterations),
            None => (decoy_salt.as_bytes(), MIN_ITERATIONS),
        };
        // The challenge has room for one salt, so the node's passwords use that of the stored credential.
        let node = match self.node.as_ref().filter(|node| node.name == first.user) {
            Some(node) => node.credentials(hash, salt, iterations).await,
            None => Vec::new(),
        };
        let nonce = format!("{}{server_nonce}", first.nonce);
        let challenge = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        let challenged = Challenged {
            hash,
            channel_binding: format!(
                "c={}",
                STANDARD.encode(&message[..message.len() - first.bare.len()])
            ),
            transcript: format!("{},{challenge}", first.bare),
            user: first.user,
            authorization_id: first.authorization_id,
            nonce,
            stored,
            node,
        };
        Ok((challenge, challenged))
    }
}

struct First<'a> {
    authorization_id: Option<String>,
    /// The message without its GS2 header.
    bare: &'a str,
    user: String,
    nonce: &'a str,
}

impl<'a> First<'a> {
    fn parse(message: &'a str) -> Option<First<'a>> {
        if message.len() > MAX_MESSAGE_BYTES {
            return None;
        }
        let (authorization_id, bare) = split_gs2_header(message)?;
        let mut attributes = bare.split(',');
        let user = unescape_name(attributes.next()?.strip_prefix("n=")?)?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let is_valid = !nonce.is_empty()
            && nonce.bytes().all(|byte| byte.is_ascii_graphic())
            && attributes.all(|extension| extension.contains('='));
        is_valid.then_some(First {
            authorization_id,
            bare,
            user,
            nonce,
        })
    }
}

impl Challenged {
    /// Checks the client's final message.
    pub fn verify(&self, message: &str) -> Result<Step, Failure> {
        let (hash, mechanism) = (self.hash, Mechanism::Scram(self.hash));
        let failed = |cause| Failure::generic(mechanism, Some(&self.user), cause);
        let (without_proof, proof) = message
            .rsplit_once(",p=")
            .filter(|_| message.len() <= MAX_MESSAGE_BYTES)
            .and_then(|(rest, proof)| Some((rest, STANDARD.decode(proof).ok()?)))
            .filter(|(_, proof)| proof.len() == hash.algorithm().size())
            .ok_or_else(|| failed("malformed final SCRAM message"))?;
        let mut attributes = without_proof.split(',');
        // Kafka's Java client always sends the header of a client without an authorization id.
        if attributes
            .next()
            .is_none_or(|binding| binding != self.channel_binding && binding != "c=biws")
        {
            return Err(failed(
                "the SCRAM channel binding does not match the first message",
            ));
        }
        // librdkafka before 2.6.1 repeats its own nonce in front of the combined one.
        let nonce = attributes.next().and_then(|nonce| nonce.strip_prefix("r="));
        if !nonce.is_some_and(|nonce| nonce.ends_with(&self.nonce)) {
            return Err(failed("the SCRAM nonce does not match the challenge"));
        }

        let signed = format!("{},{without_proof}", self.transcript);
        let is_proved = |stored_key: &[u8]| {
            let client_key = xor(&proof, &hash.hmac(stored_key, signed.as_bytes()));
            secrets_equal(&hash.digest(&client_key), stored_key)
        };
        let as_node = self
            .node
            .iter()
            .find(|credential| is_proved(&credential.stored_key));
        // An unknown user costs the same time. No digest equals the empty key.
        let is_user = is_proved(
            self.stored
                .as_ref()
                .map_or(&[], |stored| &stored.stored_key),
        );
        let Some(credential) = as_node.or(self.stored.as_ref().filter(|_| is_user)) else {
            let is_known = self.stored.is_some() || !self.node.is_empty();
            return Err(failed(if is_known {
                "wrong password"
            } else {
                "unknown user"
            }));
        };
        if self
            .authorization_id
            .as_ref()
            .is_some_and(|id| *id != self.user)
        {
            return Err(Failure::impersonation(&self.user));
        }
        let signature = hash.hmac(&credential.server_key, signed.as_bytes());
        Ok(Step::Done {
            bytes: format!("v={}", STANDARD.encode(signature)).into_bytes(),
            login: Login {
                is_node: as_node.is_some(),
                ..Login::new(&self.user, mechanism)
            },
        })
    }
}
