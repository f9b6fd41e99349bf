//! Reads and writes the manifests and checkpoints in the bucket.

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use ottla_connect::audit::MAX_MANIFEST_BYTES;
use ottla_connect::error::ConnectError;
use ottla_connect::sink::TopicPartition;
use ottla_connect_sdk::clients::egress_policy::trace;
use ottla_connect_sdk::clients::http::Pauses;

use crate::connector::store::{Bucket, NewObject, later_or_never, pause};

/// An audited folder. Names are relative to it.
#[derive(Clone)]
pub struct Archive {
    pub bucket: Bucket,
    /// Empty, or with a trailing slash.
    pub folder: String,
}

pub enum Lookup<T> {
    Found(T),
    Missing,
    /// S3 also answers so for a missing key if the role may not list the bucket.
    Denied,
}

pub struct File {
    /// Empty if the object is too large to be a manifest or checkpoint.
    pub bytes: Bytes,
    pub modified_ms: i64,
}

impl Archive {
    /// Creates a file that describes the offsets `first` to `last` of `source`.
    pub async fn put(
        &self,
        name: &str,
        bytes: Vec<u8>,
        source: TopicPartition,
        (first, last): (i64, i64),
    ) -> Result<(), ConnectError> {
        let object = NewObject {
            key: format!("{}{name}", self.folder),
            source,
            body: bytes.into(),
            first,
            last,
            content_type: "application/json",
        };
        self.bucket.put(object).await.map(|_| ())
    }

    pub async fn get(&self, name: &str) -> Result<Lookup<File>, ConnectError> {
        let (store, path) = (self.bucket.store(), self.path(name)?);
        let (store, path) = (&store, &path);
        self.retry(path, || async move {
            let response = store.get(path).await?;
            let modified_ms = response.meta.last_modified.timestamp_millis();
            let bytes = match response.meta.size <= MAX_MANIFEST_BYTES as u64 {
                true => response.bytes().await?,
                false => Bytes::new(),
            };
            Ok(File { bytes, modified_ms })
        })
        .await
    }

    /// What `parse` makes of the names in a folder, in any order. With `after`, only of those that sort after it.
    pub async fn list<T: Send>(
        &self,
        folder: &str,
        after: Option<&str>,
        parse: impl Fn(&str) -> Option<T> + Sync,
    ) -> Result<Lookup<Vec<T>>, ConnectError> {
        let (store, path) = (self.bucket.store(), self.path(folder)?);
        let after = after.map(|name| self.path(name)).transpose()?;
        let (store, path, after, parse) = (&store, &path, &after, &parse);
        self.retry(path, || async move {
            let mut objects = match after {
                Some(after) => store.list_with_offset(Some(path), after),
                None => store.list(Some(path)),
            };
            let mut found = Vec::new();
            while let Some(object) = objects.try_next().await? {
                let name = object.location.as_ref().strip_prefix(&self.folder);
                found.extend(name.and_then(parse));
            }
            Ok(found)
        })
        .await
    }

    fn path(&self, name: &str) -> Result<Path, ConnectError> {
        let key = format!("{}{name}", self.folder);
        Path::parse(&key).map_err(|e| ConnectError::config(format!("object {key}: {e}")))
    }

    async fn retry<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        path: &Path,
        request: impl Fn() -> F,
    ) -> Result<Lookup<T>, ConnectError> {
        let mut pauses = Pauses::new(self.bucket.retries.clone());
        loop {
            let error = match self.bucket.retries.requests.attempt(0, request()).await {
                Ok(found) => return Ok(Lookup::Found(found)),
                Err(object_store::Error::NotFound { .. }) => return Ok(Lookup::Missing),
                Err(object_store::Error::PermissionDenied { .. }) => return Ok(Lookup::Denied),
                Err(error) => error,
            };
            // The library reports the status of some failures only as text.
            match trace(&error) {
                text if text.contains("403 Forbidden") => return Ok(Lookup::Denied),
                text if text.contains("404 Not Found") => return Ok(Lookup::Missing),
                _ => {}
            }
            let why = later_or_never(path.as_ref(), error)?;
            pause(&mut pauses, path.as_ref(), why).await?;
        }
    }
}
