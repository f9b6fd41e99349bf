//! The bucket: creates an object once, and recognizes its own objects.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, GetOptions, ObjectStore, PutMode, PutOptions, PutPayload, TagSet,
};
use ottla_connect::audit::hex;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::base::denial::Denial;
use ottla_connect_sdk::clients::aws::{had_no_effect, is_denied, is_permanent};
use ottla_connect_sdk::clients::egress_policy::{is_refused, trace};
use ottla_connect_sdk::clients::http::{Pauses, RequestError, Retries};

use super::digest;
use super::tags::Tagging;

pub const FIRST_OFFSET: &str = "ottla-first-offset";
pub const LAST_OFFSET: &str = "ottla-last-offset";
pub const TOPIC: &str = "ottla-topic";
pub const PARTITION: &str = "ottla-partition";
pub const SHA256: &str = "ottla-sha256";

/// An object as it is put.
#[derive(Clone, Debug)]
pub struct NewObject {
    pub key: String,
    /// Where its records are.
    pub source: TopicPartition,
    pub body: PutPayload,
    pub first: i64,
    pub last: i64,
    pub content_type: &'static str,
}

impl NewObject {
    /// The metadata by which the object is recognized.
    fn marks(&self, sha256: &str) -> [(&'static str, String); 5] {
        [
            (TOPIC, self.source.topic.to_string()),
            (PARTITION, self.source.partition.to_string()),
            (FIRST_OFFSET, self.first.to_string()),
            (LAST_OFFSET, self.last.to_string()),
            (SHA256, sha256.to_owned()),
        ]
    }
}

/// An object in the store.
#[derive(Clone, Debug)]
pub struct Stored {
    /// From its metadata; empty if the sink did not write it.
    pub sha256: String,
    pub bytes: u64,
    pub modified_ms: i64,
    /// Its user metadata, without the `x-amz-meta-` prefix.
    pub marks: HashMap<String, String>,
}

impl Stored {
    /// Whether another program wrote it.
    pub fn is_foreign(&self) -> bool {
        self.sha256.is_empty()
    }
}

/// The result of a conditional upload. `sha256` is that of the body that was offered.
#[derive(Debug)]
pub enum Created {
    New { sha256: String },
    Exists { sha256: String, found: Stored },
}

/// Counts the requests that may have stored something. Negative once it is revoked.
#[derive(Debug, Default)]
pub struct Attempts(AtomicI64);

impl Attempts {
    /// Whether a request may have stored something.
    pub fn any(&self) -> bool {
        self.0.load(SeqCst) > 0
    }

    fn begin(&self) -> bool {
        let count = |n| (n >= 0).then_some(n + 1);
        self.0.try_update(SeqCst, SeqCst, count).is_ok()
    }

    fn refused(&self) {
        self.0.fetch_sub(1, SeqCst);
    }

    /// Forbids further requests if none can have stored anything, and returns whether that is so.
    pub fn revoke(&self) -> bool {
        matches!(
            self.0.compare_exchange(0, -1, SeqCst, SeqCst),
            Ok(_) | Err(-1)
        )
    }
}

#[derive(Clone)]
pub struct Bucket {
    pub name: String,
    pub(super) store: Arc<dyn ObjectStore>,
    /// As `store`, with the headers that only an upload may have.
    pub(super) uploads: Arc<dyn ObjectStore>,
    pub(super) tagging: Option<Arc<Tagging>>,
    pub retries: Retries,
    pub(super) concealment: super::concealment::Concealment,
}

impl Bucket {
    #[cfg(test)]
    pub fn of_store(store: Arc<dyn ObjectStore>) -> Bucket {
        let pause = Duration::from_millis(1);
        Bucket {
            name: "bucket".into(),
            uploads: store.clone(),
            store,
            tagging: None,
            concealment: Default::default(),
            retries: Retries {
                most: u32::MAX,
                first: pause,
                last: pause,
                count: Arc::default(),
                requests: Arc::default(),
            },
        }
    }

    /// The client, for reading and listing. It does not retry.
    pub fn store(&self) -> Arc<dyn ObjectStore> {
        self.store.clone()
    }

    /// Uploads an untagged object and returns its SHA-256. An existing object must have the same offsets and bytes.
    pub async fn put(&self, object: NewObject) -> Result<String, ConnectError> {
        let (sha256, found) = match self
            .upload(&object, None, &[], &Attempts::default())
            .await?
        {
            Created::New { sha256 } => return Ok(sha256),
            Created::Exists { sha256, found } => (sha256, found),
        };
        let same = object.marks(&sha256).into_iter().all(|(name, value)| {
            // Older objects do not say where their records were.
            let may_lack = [TOPIC, PARTITION].contains(&name);
            found
                .marks
                .get(name)
                .map_or(may_lack, |mark| *mark == value)
        });
        if same && found.bytes == object.body.content_length() as u64 {
            return Ok(sha256);
        }
        Err(failed(format!(
            "object {} exists and does not match offsets {} to {} of {}-{} with SHA-256 {sha256}: \
             another task or connector writes here, or the offsets were reset. A restart of the task \
             finds the end of the audit chain again",
            object.key, object.first, object.last, object.source.topic, object.source.partition
        )))
    }

    /// Uploads an object of so many records, with tags if configured, unless one of its name exists. Transient errors are
    /// retried without limit.
    pub async fn create(
        &self,
        object: NewObject,
        records: u64,
        more_marks: &[(&'static str, String)],
        attempts: &Attempts,
    ) -> Result<Created, ConnectError> {
        let tags = self
            .tagging
            .as_ref()
            .map(|tagging| tagging.tags(object.first, object.last, records));
        let created = self.upload(&object, tags, more_marks, attempts).await;
        created.map_err(|error| self.concealment.error(&object.key, error))
    }

    async fn upload(
        &self,
        object: &NewObject,
        tags: Option<TagSet>,
        more_marks: &[(&'static str, String)],
        attempts: &Attempts,
    ) -> Result<Created, ConnectError> {
        use object_store::Error::{AlreadyExists, NotFound, PermissionDenied, Precondition};
        let (key, path) = (&object.key, path(&object.key)?);
        let hash = digest::sha256(&object.body);
        let sha256 = hex(&hash);
        let mut attributes = Attributes::new();
        attributes.insert(Attribute::ContentType, object.content_type.into());
        for (name, value) in object.marks(&sha256).iter().chain(more_marks) {
            attributes.insert(Attribute::Metadata((*name).into()), value.clone().into());
        }
        let mut options = PutOptions {
            mode: PutMode::Create,
            attributes,
            tags: tags.unwrap_or_default(),
            ..PutOptions::default()
        };
        let tags_are_optional = self
            .tagging
            .as_ref()
            .is_some_and(|tagging| tagging.optional);
        let mut tagging_error = None;
        let mut pauses = Pauses::new(self.retries.clone());
        while attempts.begin() {
            let request = self
                .uploads
                .put_opts(&path, object.body.clone(), options.clone());
            let request = digest::knowing(object.body.clone(), hash, request);
            let bytes = object.body.content_length();
            let Err(error) = self.retries.requests.attempt(bytes, request).await else {
                if let Some(why) = tagging_error {
                    let warning = format!("object {key} was uploaded without tags: {why}");
                    tracing::warn!("{}", self.concealment.text(key, &warning));
                }
                return Ok(Created::New { sha256 });
            };
            if had_no_effect(&error) {
                attempts.refused();
            }
            let why = match error {
                AlreadyExists { .. } | Precondition { .. } => match self.head_once(&path).await {
                    Ok(found) => return Ok(Created::Exists { sha256, found }),
                    Err(NotFound { .. }) => {
                        RequestError::new("conflict with a concurrent upload of the same name")
                    }
                    Err(error @ PermissionDenied { .. }) => {
                        return Err(Denial::Destination.mark(failed(format!(
                            "object {key} may already exist, and checking it needs s3:GetObject and s3:ListBucket: {}",
                            trace(&error)
                        ))));
                    }
                    Err(error) => later_or_never(key, error)?,
                },
                error if tags_are_optional && !options.tags.is_empty() && is_permanent(&error) => {
                    options.tags = TagSet::default();
                    tagging_error = Some(trace(&error));
                    continue;
                }
                error => later_or_never(key, error)?,
            };
            self.pause(&mut pauses, key, why).await?;
        }
        Err(failed(format!("object {key}: the upload was withdrawn")))
    }

    /// The object of this name. `None` if there is none, or if the credentials may not read it. Transient errors are
    /// retried without limit.
    pub async fn head(&self, key: &str) -> Result<Option<Stored>, ConnectError> {
        use object_store::Error::{NotFound, PermissionDenied};
        let path = path(key)?;
        let mut pauses = Pauses::new(self.retries.clone());
        loop {
            match self.head_once(&path).await {
                Ok(found) => return Ok(Some(found)),
                Err(NotFound { .. } | PermissionDenied { .. }) => return Ok(None),
                Err(error) => {
                    self.pause(&mut pauses, key, later_or_never(key, error)?)
                        .await?
                }
            }
        }
    }

    /// The object's contents, or `None` if it has more than `bytes_max`. Transient errors are retried without limit.
    pub async fn download(&self, key: &str, bytes_max: u64) -> Result<Option<Bytes>, ConnectError> {
        let path = path(key)?;
        let mut pauses = Pauses::new(self.retries.clone());
        loop {
            let request = async {
                let found = self.store.get_opts(&path, GetOptions::default()).await?;
                match found.meta.size <= bytes_max {
                    true => found.bytes().await.map(Some),
                    false => Ok(None),
                }
            };
            match self
                .retries
                .requests
                .attempt(bytes_max as usize, request)
                .await
            {
                Ok(contents) => return Ok(contents),
                Err(error) => {
                    self.pause(&mut pauses, key, later_or_never(key, error)?)
                        .await?
                }
            }
        }
    }

    async fn pause(
        &self,
        pauses: &mut Pauses,
        key: &str,
        why: RequestError,
    ) -> Result<(), ConnectError> {
        let why = why.map(|text| self.concealment.text(key, text));
        pause(pauses, &self.concealment.text(key, key), why).await
    }

    async fn head_once(&self, path: &Path) -> object_store::Result<Stored> {
        let options = GetOptions {
            head: true,
            ..GetOptions::default()
        };
        let request = self.store.get_opts(path, options);
        let found = self.retries.requests.attempt(0, request).await?;
        let marks = found
            .attributes
            .iter()
            .filter_map(|(attribute, value)| match attribute {
                Attribute::Metadata(name) => Some((name.to_string(), value.as_ref().to_owned())),
                _ => None,
            });
        let marks: HashMap<String, String> = marks.collect();
        Ok(Stored {
            sha256: marks.get(SHA256).cloned().unwrap_or_default(),
            bytes: found.meta.size,
            modified_ms: found.meta.last_modified.timestamp_millis(),
            marks,
        })
    }
}

fn failed(message: String) -> ConnectError {
    ConnectError::new(ErrorKind::Connect, message)
}

fn path(key: &str) -> Result<Path, ConnectError> {
    Path::parse(key).map_err(|e| failed(format!("object {key}: {e}")))
}

pub(super) async fn pause(
    pauses: &mut Pauses,
    key: &str,
    why: RequestError,
) -> Result<(), ConnectError> {
    let who = format!("object {key}");
    let waited = pauses.wait(&who, why, Duration::ZERO).await;
    waited.map_err(|e| failed(e.to_string()))
}

/// The cause of a retry. A permanent error fails the task: it is never a record's fault.
pub(super) fn later_or_never(
    key: &str,
    error: object_store::Error,
) -> Result<RequestError, ConnectError> {
    let text = trace(&error);
    if is_refused(&error) {
        return Err(ConnectError::config(format!("object {key}: {text}")));
    }
    if is_permanent(&error) {
        let failure = failed(format!("object {key}: {text}"));
        return Err(Denial::Destination.mark_if(is_denied(&error), failure));
    }
    let summary = without_body(&text).to_owned();
    Ok(RequestError::with_summary(text, summary))
}

/// object_store has the status and the body of most responses only in its message, as `status code: STATUS: BODY`.
fn without_body(text: &str) -> &str {
    let after_status = text.split_once("status code: ");
    match after_status.and_then(|(_, rest)| rest.split_once(": ")) {
        Some((_, body)) => &text[..text.len() - body.len() - ": ".len()],
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use object_store::ObjectStoreExt;
    use ottla_connect::config::Props;
    use ottla_connect::config::classes::Vendor;

    use super::*;

    /// What an upload to the bucket `accessdenied` leads to, if the server responds with this status and error code.
    async fn upload(status: u16, code: &str) -> Result<RequestError, ConnectError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let body = format!("<Error><Code>{code}</Code><Key>card 4111</Key></Error>");
        let response = (StatusCode::from_u16(status).unwrap(), body);
        let routes = axum::Router::new().fallback(move || std::future::ready(response.clone()));
        tokio::spawn(async { axum::serve(listener, routes).await });
        let keys = [
            ("name", "c"),
            ("connector.class", "S3Sink"),
            ("format.class", "JsonFormat"),
            ("flush.size", "3"),
            ("store.url", &*url),
            ("s3.bucket.name", "accessdenied"),
            ("aws.access.key.id", "x"),
            ("aws.secret.access.key", "y"),
        ];
        let props = Props::from_iter(keys.map(|(k, v)| (k.to_owned(), v.to_owned())));
        let settings = crate::connector::settings(Vendor::Confluent, &props).unwrap();
        let bucket = Bucket::of(Vendor::Confluent, &settings, &Default::default()).unwrap();
        let (store, path) = (bucket.store(), Path::from("key"));
        let put = store.put(&path, PutPayload::from_static(b"x")).await;
        later_or_never("key", put.unwrap_err())
    }

    #[tokio::test]
    async fn a_buckets_name_does_not_make_a_failure_a_denial() {
        let mut missing = upload(404, "NoSuchBucket").await.unwrap_err();
        assert!(missing.message.contains("accessdenied"), "{missing}");
        assert_eq!(Denial::take(&mut missing), None);
        let mut denied = upload(403, "AccessDenied").await.unwrap_err();
        assert_eq!(Denial::take(&mut denied), Some(Denial::Destination));
    }

    #[tokio::test]
    async fn the_summary_of_a_server_error_has_its_status_and_no_body() {
        let error = upload(503, "SlowDown").await.unwrap();
        assert!(error.shown(true).contains("card 4111"), "{error}");
        let summary = error.shown(false);
        assert!(summary.ends_with("503 Service Unavailable"), "{summary}");
    }
}
