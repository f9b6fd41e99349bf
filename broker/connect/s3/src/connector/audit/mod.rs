//! The audit chain as the sink writes it (`ottla.audit.enable`).
//!
//! When all objects of a segment are stored, its manifest is written, and then the offset advances.
//!
//! | file | contents |
//! | --- | --- |
//! | `auditor.rs` | the sink's interface; schedules lookups and checkpoints |
//! | `locate.rs`, `recent.rs` | where a chain continues when its partition is opened |
//! | `chain.rs` | appends manifests |
//! | `rewinds.rs` | the index of the manifests at which a chain goes back |
//! | `publish.rs` | writes checkpoints |
//! | `archive.rs` | access to the bucket |
//! | `reader.rs` | the same for the REST API |

mod archive;
mod auditor;
mod chain;
mod locate;
mod publish;
mod reader;
mod recent;
pub(crate) mod rewinds;

use std::sync::Arc;

use ottla_connect::audit::{MANIFESTS, Scheme, SigningKey};
use ottla_connect::config::classes::Vendor;
use ottla_connect::config::{Settings, whole_regex};
use ottla_connect::error::ConnectError;
use ottla_connect::partition::Naming;
use sha2::{Digest, Sha256};

use super::directory::{bucket_name, bucket_url};
pub use auditor::{Auditor, Clusters, Opening};
pub use chain::Chain;
pub use reader::ArchiveReader;

/// The audit settings of a connector.
#[derive(Clone)]
pub struct Audit {
    connector: String,
    /// The folder that has the objects and the manifests: empty, or with a slash at its end.
    folder: String,
    /// `s3://BUCKET/FOLDER` or `file:///DIRECTORY/BUCKET/FOLDER`
    url: String,
    archive_tag: u64,
    key: Option<Arc<SigningKey>>,
    accepts_gaps: bool,
    checkpoint_interval_ms: i64,
    checkpoint_topic: Option<String>,
    topics: Arc<[String]>,
    topics_pattern: Option<regex::Regex>,
}

impl Audit {
    pub fn of(
        vendor: Vendor,
        settings: &Settings,
        naming: &Naming,
    ) -> Result<Option<Audit>, ConnectError> {
        if !settings.boolean("ottla.audit.enable") {
            return Ok(None);
        }
        if !naming.is_stable() {
            return Err(ConnectError::config(match vendor {
                Vendor::Aiven => {
                    "ottla.audit.enable needs names that follow from the records: set \
                     file.name.timestamp.source to event"
                }
                Vendor::Confluent | Vendor::Ottla => {
                    "ottla.audit.enable needs paths that follow from the records: set \
                     timestamp.extractor to Record or RecordField"
                }
            }));
        }
        let id = settings.required_text("ottla.audit.key.id");
        let key = settings.secret("ottla.audit.key");
        let key = key.map(|text| SigningKey::parse(id, text)).transpose();
        let key = key.map_err(|e| ConnectError::config(format!("ottla.audit.key: {e}")))?;
        let pattern = settings.text("topics.regex").filter(|p| !p.is_empty());
        let pattern = pattern.map(whole_regex).transpose();
        let (bucket, endpoint) = match vendor {
            Vendor::Aiven => ("aws.s3.bucket.name", "aws.s3.endpoint"),
            Vendor::Confluent | Vendor::Ottla => ("s3.bucket.name", "store.url"),
        };
        let folder = folder(vendor, settings);
        let bucket = bucket_name(settings.text(endpoint), settings.required_text(bucket));
        let url = format!("{}/{folder}", bucket_url(&bucket));
        let url = url.trim_end_matches('/').to_owned();
        let checkpoint_topic = settings.text("ottla.audit.checkpoint.topic");
        Ok(Some(Audit {
            connector: settings.required_text("name").to_owned(),
            archive_tag: archive_tag(settings.text(endpoint).unwrap_or_default(), &url),
            folder,
            url,
            key: key.map(Arc::new),
            accepts_gaps: settings.boolean("ottla.audit.accept.gaps"),
            checkpoint_interval_ms: settings.long("ottla.audit.checkpoint.interval.ms"),
            checkpoint_topic: checkpoint_topic.map(str::to_owned),
            topics: settings.list("topics").into(),
            topics_pattern: pattern
                .map_err(|e| ConnectError::config(format!("topics.regex: {e}")))?,
        }))
    }

    fn scheme(&self) -> Scheme {
        self.key
            .as_ref()
            .map_or(Scheme::Unsigned, |key| key.scheme())
    }

    fn reads(&self, topic: &str) -> bool {
        let pattern = self.topics_pattern.as_ref();
        self.topics.iter().any(|t| t == topic) || pattern.is_some_and(|p| p.is_match(topic))
    }

    /// The object's name as manifests have it. A name among the manifests is the record's fault.
    pub fn name<'a>(&self, key: &'a str) -> Result<&'a str, ConnectError> {
        let name = key.trim_start_matches('/').strip_prefix(&self.folder);
        let name = name
            .ok_or_else(|| ConnectError::data(format!("object {key} is not in {}", self.folder)))?;
        match name.strip_prefix(MANIFESTS) {
            Some(rest) if rest.starts_with('/') => Err(ConnectError::data(format!(
                "object {key}: {MANIFESTS} is reserved for manifests"
            ))),
            _ => Ok(name),
        }
    }
}

/// A 62-bit hash with bit 62 set, so that it is never taken for an absent tag.
fn archive_tag(endpoint: &str, url: &str) -> u64 {
    let hash = Sha256::digest(format!("{} {url}", endpoint.trim_end_matches('/')));
    let bits = u64::from_be_bytes(hash[..8].try_into().expect("eight bytes"));
    bits >> 2 | 1 << 62
}

/// What stands before all objects' names, up to the last slash.
pub fn folder(vendor: Vendor, settings: &Settings) -> String {
    let before = match vendor {
        Vendor::Aiven => {
            let prefix = settings.required_text("aws.s3.prefix");
            let fixed = prefix.split("{{").next().unwrap_or_default();
            fixed.rfind('/').map_or("", |end| &fixed[..end])
        }
        Vendor::Confluent | Vendor::Ottla => match settings.required_text("directory.delim") {
            "/" => settings.required_text("topics.dir"),
            _ => "",
        },
    };
    let segments = before.split('/').filter(|segment| !segment.is_empty());
    segments.map(|segment| format!("{segment}/")).collect()
}

#[cfg(test)]
mod tests;
