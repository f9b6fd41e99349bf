//! Secrets reach the bucket only encrypted. Without a key, backups leave them out.

use bytes::Bytes;
use openssl::error::ErrorStack;
use openssl::symm;
use ottla_proto::config::ServerConfig;
use ottla_proto::config::definitions::broker::find_with_prefix;
use ottla_proto::limits::BACKUP_PART_BYTES;
use ottla_proto::metadata::records::ConfigResource;
use ottla_proto::metadata::{ANCESTORS_RESOURCE, MetadataRecord, QUORUM_RESOURCE, is_link_secret};
use ottla_wire::batch;

pub const ENCRYPTION_KEY: &str = "ottla.remote.backup.encryption.key";
/// The key is only hashed, so it must be too long to guess.
const KEY_CHARS_MIN: usize = 32;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// AES-256-GCM with random nonces.
pub struct Cipher([u8; 32]);

impl Cipher {
    /// `None` if no key is configured.
    pub fn of(config: &ServerConfig) -> Result<Option<Cipher>, String> {
        match config.values().get(ENCRYPTION_KEY).unwrap_or_default() {
            "" => Ok(None),
            key if key.len() >= KEY_CHARS_MIN => Ok(Some(Cipher::new(key))),
            _ => Err(format!(
                "{ENCRYPTION_KEY}: use at least {KEY_CHARS_MIN} random characters, such as the output of \
                 `openssl rand -base64 32`"
            )),
        }
    }

    pub(crate) fn new(key: &str) -> Cipher {
        Cipher(openssl::sha::sha256(key.as_bytes()))
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> Result<Bytes, ErrorStack> {
        let (mut nonce, mut tag) = ([0; NONCE_BYTES], [0; TAG_BYTES]);
        openssl::rand::rand_bytes(&mut nonce)?;
        let cipher = symm::Cipher::aes_256_gcm();
        let body = symm::encrypt_aead(cipher, &self.0, Some(&nonce), &[], plain, &mut tag)?;
        Ok([&nonce[..], &tag, &body].concat().into())
    }

    pub(crate) fn decrypt(&self, bytes: &[u8]) -> Option<Bytes> {
        let (nonce, rest) = bytes.split_at_checked(NONCE_BYTES)?;
        let (tag, body) = rest.split_at_checked(TAG_BYTES)?;
        let cipher = symm::Cipher::aes_256_gcm();
        let plain = symm::decrypt_aead(cipher, &self.0, Some(nonce), &[], body, tag);
        plain.ok().map(Bytes::from)
    }
}

/// All dynamic TLS settings count, because a store is of no use without its password.
pub(super) fn is_secret(record: &MetadataRecord) -> bool {
    match record {
        MetadataRecord::ScramCredential(_) | MetadataRecord::ScramDecoyKey(_) => true,
        _ if is_link_secret(record) => true,
        MetadataRecord::Config(config) => {
            let key = &config.key;
            config.resource_type() == ConfigResource::Broker
                && config.resource_name != QUORUM_RESOURCE
                && config.resource_name != ANCESTORS_RESOURCE
                && (key.contains("ssl.")
                    || find_with_prefix(key).is_none_or(|def| def.is_sensitive()))
        }
        _ => false,
    }
}

/// Whether this is a batch of a Connect config topic with a connector's settings or the workers' session key. Only the
/// workers know the name of that topic.
pub(super) fn has_connector_secrets(batch: &Bytes) -> bool {
    let Ok(records) = batch::records(batch, BACKUP_PART_BYTES as usize) else {
        return false;
    };
    records.iter().flatten().any(|record| {
        let (key, value) = (
            record.key.unwrap_or_default(),
            record.value.unwrap_or_default(),
        );
        let has = |field: &[u8]| value.windows(field.len()).any(|window| window == field);
        let is_config = key.starts_with(b"connector-") || key.starts_with(b"task-");
        is_config && has(b"\"properties\"") || key == b"session-key" && has(b"\"algorithm\"")
    })
}
