//! The part of a connector's configuration that is stored with a plan: the keys that decide which object a record is in.
//!
//! It is JSON, deflated and in base64. A principal with Describe on the consumer group can read it, so it has no
//! secret, and no address or credential is ever taken from it. A principal that can commit the group's offsets can write
//! it, so it is signed with each of the connector's secrets. Without a valid signature, it can only set the layout of
//! objects in the current directory.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use hmac::{Hmac, KeyInit, Mac};
use ottla_connect::audit::hex;
use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Props, Settings};
use ottla_connect::rotate::segments::KEYS_BYTES_MAX;
use ottla_connect_sdk::base::{masking, secrets};
use ottla_connect_sdk::clients::converters::is_connection_key;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::connector::access::endpoint;
use crate::connector::keys::layout_tables;

const PIPELINE: [&str; 5] = [
    "transforms",
    "predicates",
    "key.converter",
    "value.converter",
    "header.converter",
];
const AUDIT_ENABLE: &str = "ottla.audit.enable";
const AUDIT_KEY: &str = "ottla.audit.key";
/// What is tried until it fits: the longest value, and whether converters and transforms are included. The worker does
/// not know whether a value longer than the first limit came from a config provider.
const ATTEMPTS: [(usize, bool); 3] = [(4096, true), (256, true), (256, false)];
const INFLATED_BYTES_MAX: u64 = 4 << 20;
const SIGNING_KEYS: [&str; 2] = [AUDIT_KEY, "aws.secret.access.key"];
/// A shorter secret could be guessed from its signature.
const SECRET_BYTES_MIN: usize = 32;
const SIGNATURE_BYTES: usize = 16;
/// The sink's keys that can lead out of the directory, or archive more of a record.
const SIGNED_ONLY: [&str; 9] = [
    "topics.dir",
    "directory.delim",
    "store.kafka.keys",
    "store.kafka.headers",
    "file.name.template",
    "file.name.prefix",
    "aws.s3.prefix",
    "aws_s3_prefix",
    "format.output.fields",
];

#[derive(Serialize, Deserialize)]
struct Stored {
    aiven: bool,
    /// A hash of the endpoint.
    store: String,
    bucket: String,
    region: String,
    /// Whether the chain is signed.
    signed: bool,
    /// Whether `keys` include the converters and transforms.
    pipeline: bool,
    /// `None` for a value that is secret or too long. The current configuration supplies it.
    keys: BTreeMap<String, Option<String>>,
}

pub(super) struct PlanKeys {
    vendor: Vendor,
    props: Props,
    store: String,
    bucket: String,
    region: String,
    is_audited: bool,
}

/// The keys of the bucket's name and region.
fn bucket_keys(vendor: Vendor) -> [&'static str; 2] {
    match vendor {
        Vendor::Aiven => ["aws.s3.bucket.name", "aws.s3.region"],
        Vendor::Confluent | Vendor::Ottla => ["s3.bucket.name", "s3.region"],
    }
}

impl PlanKeys {
    pub fn new(vendor: Vendor, props: &Props, settings: &Settings) -> PlanKeys {
        let [bucket, region] = bucket_keys(vendor).map(|key| settings.required_text(key).into());
        let endpoint = endpoint(vendor, settings).unwrap_or_default();
        PlanKeys {
            vendor,
            props: props.clone(),
            store: format!("{:.8}", hex(&Sha256::digest(endpoint))),
            bucket,
            region,
            is_audited: settings.boolean(AUDIT_ENABLE),
        }
    }

    /// `classes` has the converters' classes.
    fn is_stored(&self, key: &str, pipeline: bool, classes: &Props) -> bool {
        let is_in_pipeline = PIPELINE.iter().any(|prefix| key.starts_with(prefix))
            && !is_connection_key(key, classes)
            && !is_connection_key(key, &self.props);
        pipeline && is_in_pipeline
            || [AUDIT_ENABLE, "errors.tolerance"].contains(&key)
            || self.is_layout_key(key)
    }

    fn is_layout_key(&self, key: &str) -> bool {
        let mut definitions = layout_tables(self.vendor).into_iter().flatten();
        definitions.any(|def| def.name == key || def.formerly == Some(key))
    }

    fn macs(&self, body: &str) -> Vec<Hmac<Sha256>> {
        let name = self.props.get("name").map_or("", String::as_str);
        let secrets = SIGNING_KEYS.iter().filter_map(|key| self.props.get(*key));
        let secrets = secrets.filter(|secret| secret.len() >= SECRET_BYTES_MIN);
        let mac = |secret: &String| {
            let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes());
            let mac = mac.expect("a key of any length does");
            mac.chain_update(format!("plan keys\0{name}\0{body}"))
        };
        secrets.map(mac).collect()
    }

    fn sign(&self, mut text: String) -> String {
        for mac in self.macs(&text) {
            text.push('.');
            text += &URL_SAFE_NO_PAD.encode(&mac.finalize().into_bytes()[..SIGNATURE_BYTES]);
        }
        text
    }

    fn is_signed(&self, body: &str, signatures: &str) -> bool {
        let macs = self.macs(body);
        let signatures = signatures.split('.');
        let mut signatures = signatures.filter_map(|text| URL_SAFE_NO_PAD.decode(text).ok());
        signatures.any(|bytes| {
            let fits = |mac: &Hmac<Sha256>| mac.clone().verify_truncated_left(&bytes).is_ok();
            bytes.len() == SIGNATURE_BYTES && macs.iter().any(fits)
        })
    }

    /// Whether these keys differ from the current ones in more than the paths and formats below the directory.
    fn needs_signature(&self, props: &Props) -> bool {
        let keys = props.keys().chain(self.props.keys());
        let mut changed = keys.filter(|key| props.get(*key) != self.props.get(*key));
        changed.any(|key| !self.is_layout_key(key) || SIGNED_ONLY.contains(&key.as_str()))
    }

    /// The text for plans. `None` if not even the sink's own keys fit.
    pub fn encode(&self) -> Option<String> {
        let mut attempts = ATTEMPTS.into_iter().enumerate();
        let found = attempts.find_map(|(index, (longest, pipeline))| {
            let text = self.sign(deflate(&self.stored(longest, pipeline)));
            (text.len() <= KEYS_BYTES_MAX).then_some((index, text))
        });
        if found.as_ref().is_none_or(|(index, _)| *index > 0) {
            tracing::warn!(
                "connector {}: the configuration exceeds the {KEYS_BYTES_MAX} bytes that an upload plan has for it. \
                 Change it only when no upload is unfinished",
                self.props.get("name").map_or("", String::as_str)
            );
        }
        found.map(|(_, text)| text)
    }

    fn stored(&self, longest: usize, pipeline: bool) -> Stored {
        let keys = self.props.iter();
        let keys = keys.filter(|(key, _)| self.is_stored(key, pipeline, &self.props));
        let keys = keys.map(|(key, value)| {
            let is_public = value.len() <= longest
                && !masking::is_secret(key, value)
                && secrets::hide(value) == value.as_str();
            (key.clone(), is_public.then(|| value.clone()))
        });
        Stored {
            aiven: self.vendor == Vendor::Aiven,
            store: self.store.clone(),
            bucket: self.bucket.clone(),
            region: self.region.clone(),
            signed: self.props.contains_key(AUDIT_KEY),
            pipeline,
            keys: keys.collect(),
        }
    }

    /// The configuration that finishes a plan with this text. `None` if that is the current one, or if the text is of
    /// no use. The plan's layout hash then decides whether the current one fits.
    pub fn restore(&self, text: &str) -> Option<Props> {
        let (body, signatures) = text.split_once('.').unwrap_or((text, ""));
        let stored = inflate(body).filter(|s| s.aiven == (self.vendor == Vendor::Aiven))?;
        let planned = stored.keys.into_iter().filter_map(|(key, value)| {
            let value = value.or_else(|| self.props.get(&key).cloned())?;
            Some((key, value))
        });
        let planned: Props = planned.collect();
        let is_stored = |key: &str| self.is_stored(key, stored.pipeline, &planned);
        let kept = self.props.iter().filter(|(key, _)| !is_stored(key));
        let restored = kept.chain(planned.iter().filter(|(key, _)| is_stored(key)));
        let mut props: Props = restored.map(|(k, v)| (k.clone(), v.clone())).collect();
        // At another endpoint, the name may be somebody else's bucket.
        if stored.bucket != self.bucket && stored.store == self.store {
            let keys = bucket_keys(self.vendor).map(str::to_owned);
            props.extend(keys.into_iter().zip([stored.bucket, stored.region]));
        }
        // Auditing was turned off together with its key, so the chain ends before the plan.
        if stored.signed && !self.is_audited && !self.props.contains_key(AUDIT_KEY) {
            props.insert(AUDIT_ENABLE.into(), "false".into());
        }
        let is_trusted = !self.needs_signature(&props) || self.is_signed(body, signatures);
        (props != self.props && is_trusted).then_some(props)
    }
}

fn deflate(stored: &Stored) -> String {
    let json = serde_json::to_vec(stored).expect("text is JSON");
    let mut encoder = DeflateEncoder::new(Vec::new(), flate2::Compression::best());
    let deflated = encoder.write_all(&json).and_then(|()| encoder.finish());
    URL_SAFE_NO_PAD.encode(deflated.expect("a Vec takes all"))
}

fn inflate(text: &str) -> Option<Stored> {
    let (bytes, mut json) = (URL_SAFE_NO_PAD.decode(text).ok()?, Vec::new());
    let mut inflated = DeflateDecoder::new(&bytes[..]).take(INFLATED_BYTES_MAX);
    inflated.read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests;
