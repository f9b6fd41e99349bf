//! Requests to the object store, with timeouts, quotas and metrics. Callers retry.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt};
use ottla_log::StoreError;
use ottla_proto::limits::{REMOTE_REQUEST_BYTES_PER_S_MIN, REMOTE_REQUEST_WAIT_MS};
use tokio::time::{Instant, sleep_until, timeout};

/// S3's limit for one request.
const KEYS_PER_DELETION: usize = 1000;
/// A failure is forgotten if no request of its kind follows within this time.
const FAILURE_LIFETIME: Duration = Duration::from_secs(120);
const MESSAGE_CHARS: usize = 400;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    #[error("{0}")]
    Unavailable(String),
    #[error("object {0} is missing")]
    Missing(String),
    #[error("object {key} is corrupt: {detail}")]
    Corrupt { key: String, detail: String },
}

impl RemoteError {
    pub fn corrupt(key: &str, detail: impl ToString) -> RemoteError {
        RemoteError::Corrupt {
            key: key.to_owned(),
            detail: detail.to_string(),
        }
    }
}

/// Always a retriable error: an operator can put an object back.
impl From<RemoteError> for StoreError {
    fn from(error: RemoteError) -> StoreError {
        StoreError::Io(format!("remote storage: {error}").into())
    }
}

#[derive(Clone, Debug)]
pub struct Listed {
    pub key: String,
    pub size_bytes: u64,
    pub modified_ms: i64,
}

/// Keys are relative to the configured prefix.
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    name: String,
    prefix: Path,
    /// Set if the store is a directory.
    pub(crate) root: Option<PathBuf>,
    uploads: Quota,
    downloads: Quota,
    pace: Quota,
    /// By operation, since its last success.
    failures: Mutex<BTreeMap<&'static str, Failure>>,
    is_versioned: AtomicBool,
}

struct Failure {
    first: Instant,
    last: Instant,
    message: String,
}

impl Bucket {
    /// `name` is for messages.
    pub fn new(store: Arc<dyn ObjectStore>, name: String, prefix: Path) -> Bucket {
        Bucket {
            store,
            name,
            prefix,
            root: None,
            uploads: Quota::new(),
            downloads: Quota::new(),
            pace: Quota::new(),
            failures: Mutex::default(),
            is_versioned: AtomicBool::new(false),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn set_quotas(&self, upload_bytes_per_s: u64, download_bytes_per_s: u64) {
        self.uploads.set(upload_bytes_per_s);
        self.downloads.set(download_bytes_per_s);
    }

    pub fn set_pace(&self, bytes_per_s: u64) {
        self.pace.set(bytes_per_s);
    }

    /// Waits for the turn to prepare an object. Objects that are prepared together take every core from requests.
    pub async fn pace(&self, bytes: u64) {
        self.pace.take(bytes).await;
    }

    /// The last error of an operation that has kept failing for `at_least`.
    pub fn failure(&self, at_least: Duration) -> Option<String> {
        let mut failures = self.failures();
        failures.retain(|_, failure| failure.last.elapsed() < FAILURE_LIFETIME);
        let lasting = failures.values().find(|f| f.last - f.first >= at_least);
        lasting.map(|failure| failure.message.clone())
    }

    pub async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), RemoteError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        self.uploads.take(bytes).await;
        let path = self.path(key);
        let put = self.store.put(&path, parts.into_iter().collect());
        let done = self.request("put", key, bytes, put).await?;
        metrics::counter!("ottla_remote_bytes_total", "direction" => "upload").increment(bytes);
        let has_version = done.version.is_some_and(|id| !["", "null"].contains(&&*id));
        if has_version && !self.is_versioned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                bucket = self.name,
                "the bucket has versioning, so deleted records stay in noncurrent versions. Add a lifecycle rule that \
                 expires them"
            );
        }
        Ok(())
    }

    /// Reads `bytes` from `position`, or else the last `bytes`. Also returns the size of the object.
    pub async fn get(
        &self,
        key: &str,
        position: Option<u64>,
        bytes: u64,
    ) -> Result<(Bytes, u64), RemoteError> {
        self.downloads.take(bytes).await;
        let range = match position {
            Some(at) => GetRange::Bounded(at..at.saturating_add(bytes)),
            None => GetRange::Suffix(bytes),
        };
        let options = GetOptions::new().with_range(Some(range));
        let get = async {
            let found = self.store.get_opts(&self.path(key), options).await?;
            let size_bytes = found.meta.size;
            Ok((found.bytes().await?, size_bytes))
        };
        let found = self.request("get", key, bytes, get).await?;
        metrics::counter!("ottla_remote_bytes_total", "direction" => "download")
            .increment(found.0.len() as u64);
        Ok(found)
    }

    /// All objects below a directory, in key order.
    pub async fn list(&self, directory: &str) -> Result<Vec<Listed>, RemoteError> {
        let (path, mut all) = (self.path(directory), Vec::new());
        let mut pages = self.store.list(Some(&path)).chunks(KEYS_PER_DELETION);
        loop {
            let next = async { pages.next().await.into_iter().flatten().collect() };
            let page: Vec<_> = self.request("list", directory, 0, next).await?;
            let is_last = page.len() < KEYS_PER_DELETION;
            all.extend(
                page.into_iter()
                    .map(|meta: object_store::ObjectMeta| Listed {
                        key: self.key(&meta.location),
                        size_bytes: meta.size,
                        modified_ms: meta.last_modified.timestamp_millis(),
                    }),
            );
            if is_last {
                all.sort_unstable_by(|a, b| a.key.cmp(&b.key));
                return Ok(all);
            }
        }
    }

    /// The names of the directories in a directory.
    pub async fn directories(&self, directory: &str) -> Result<Vec<String>, RemoteError> {
        let path = self.path(directory);
        let list = self.store.list_with_delimiter(Some(&path));
        // One call reads all pages.
        let found = self.request("list", directory, 16 << 20, list).await?;
        let names = found.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    /// An object that does not exist is no error.
    pub async fn delete(&self, keys: &[String]) -> Result<(), RemoteError> {
        for keys in keys.chunks(KEYS_PER_DELETION) {
            let paths = Vec::from_iter(keys.iter().map(|key| Ok(self.path(key))));
            let delete = async {
                let mut results = self.store.delete_stream(stream::iter(paths).boxed());
                while let Some(result) = results.next().await {
                    match result {
                        Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            };
            let work = keys.len() as u64 * (16 << 10);
            self.request("delete", &keys[0], work, delete).await?;
        }
        Ok(())
    }

    /// Deletes the partial files that a crash has left in a directory store, which listings hide. An upload to that
    /// directory fails if it is under way.
    pub async fn delete_partial_uploads(&self, directory: &str) -> Result<(), RemoteError> {
        let Some(root) = &self.root else {
            return Ok(());
        };
        let path = root.join(self.path(directory).as_ref());
        let deleted = tokio::task::spawn_blocking(move || delete_staged(&path)).await;
        match deleted.unwrap_or_else(|error| Err(error.into())) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(RemoteError::Unavailable(format!(
                    "cannot clean {directory} in {}: {error}",
                    self.name
                )))
            }
            _ => Ok(()),
        }
    }

    fn path(&self, key: &str) -> Path {
        let parts = key.split('/').filter(|part| !part.is_empty());
        self.prefix.parts().chain(parts.map(Into::into)).collect()
    }

    fn key(&self, path: &Path) -> String {
        let rest = path.as_ref().strip_prefix(self.prefix.as_ref());
        rest.unwrap_or_default().trim_start_matches('/').to_owned()
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<&'static str, Failure>> {
        self.failures.lock().expect("never poisoned")
    }

    /// The timeout grows with `bytes`.
    async fn request<T>(
        &self,
        operation: &'static str,
        key: &str,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, RemoteError> {
        let seconds = REMOTE_REQUEST_WAIT_MS / 1000 + bytes / REMOTE_REQUEST_BYTES_PER_S_MIN;
        let began = Instant::now();
        let failed = |why: String| {
            RemoteError::Unavailable(format!("cannot {operation} {key} in {}: {why}", self.name))
        };
        let result = match timeout(Duration::from_secs(seconds), request).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(object_store::Error::NotFound { .. })) if operation == "get" => {
                Err(RemoteError::Missing(key.to_owned()))
            }
            Ok(Err(error)) => Err(failed(summary(&error))),
            Err(_) => Err(failed(format!("no response within {seconds} s"))),
        };
        let outcome = if result.is_ok() { "ok" } else { "error" };
        metrics::counter!("ottla_remote_requests_total", "operation" => operation, "outcome" => outcome)
            .increment(1);
        let mut failures = self.failures();
        let first = failures.remove(operation).map_or(began, |f| f.first);
        if let Err(RemoteError::Unavailable(message)) = &result {
            let failure = Failure {
                first,
                last: Instant::now(),
                message: message.clone(),
            };
            failures.insert(operation, failure);
        }
        result
    }
}

/// The library writes to `NAME#NUMBER`, and then renames that file.
fn delete_staged(directory: &std::path::Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let (entry, is_number) = (entry?, |text: &str| text.parse::<u32>().is_ok());
        if entry.file_type()?.is_dir() {
            delete_staged(&entry.path())?;
        } else if entry
            .file_name()
            .to_string_lossy()
            .rsplit_once('#')
            .is_some_and(|(_, end)| is_number(end))
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The root cause. Of S3's response it quotes only the code and the message, because other elements echo session tokens.
fn summary(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&e| e.source());
    let text = causes.last().unwrap_or(error).to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split('<').next()
    };
    let start = text
        .split('<')
        .next()
        .map(|s| s.trim_end_matches([':', ' ']));
    let parts = [start, element("Code"), element("Message")];
    let summary = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    let printable = summary.chars().filter(|c| !c.is_control());
    printable.take(MESSAGE_CHARS).collect()
}

/// Delays each transfer until the earlier ones are paid for.
struct Quota {
    bytes_per_s: AtomicU64,
    free_at: Mutex<Instant>,
    /// Serves transfers in order, so that a reader's next chunk does not wait behind its later ones.
    turn: tokio::sync::Mutex<()>,
}

impl Quota {
    fn new() -> Quota {
        Quota {
            bytes_per_s: AtomicU64::new(u64::MAX),
            free_at: Mutex::new(Instant::now()),
            turn: tokio::sync::Mutex::default(),
        }
    }

    fn set(&self, bytes_per_s: u64) {
        if self.bytes_per_s.swap(bytes_per_s, Ordering::Relaxed) != bytes_per_s {
            *self.free_at.lock().expect("never poisoned") = Instant::now();
        }
    }

    async fn take(&self, bytes: u64) {
        // Markers and footers must not wait behind data.
        if bytes < 16 << 10 {
            return;
        }
        let _turn = self.turn.lock().await;
        loop {
            let (now, rate) = (Instant::now(), self.bytes_per_s.load(Ordering::Relaxed));
            let at = {
                let mut free_at = self.free_at.lock().expect("never poisoned");
                if *free_at <= now {
                    *free_at = now + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
                    return;
                }
                *free_at
            };
            // The rate can change during the wait.
            sleep_until(at.min(now + Duration::from_secs(1))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_quotes_no_token() {
        let body = "Server returned 403: <?xml?><Error><Code>Denied</Code><Message>No.</Message><Token>t0k</Token>";
        let error = std::io::Error::other(body);
        assert_eq!(summary(&error), "Server returned 403: Denied: No.");
    }

    #[tokio::test]
    async fn only_partial_uploads_are_cleaned_up() {
        let root = tempfile::tempdir().unwrap();
        let store = object_store::local::LocalFileSystem::new_with_prefix(root.path()).unwrap();
        let mut bucket = Bucket::new(Arc::new(store), "test".into(), "prefix".into());
        bucket.root = Some(root.path().to_owned());
        bucket.put("topic/0/a.log", vec!["a".into()]).await.unwrap();
        let partial = root.path().join("prefix/topic/0/b.log#1");
        std::fs::write(&partial, "b").unwrap();
        for directory in ["topic", "absent"] {
            bucket.delete_partial_uploads(directory).await.unwrap();
        }
        assert!(!partial.exists());
        assert_eq!(bucket.list("topic").await.unwrap().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quota_spaces_transfers() {
        let (quota, began) = (Quota::new(), Instant::now());
        quota.set(1 << 20);
        for _ in 0..4 {
            quota.take(2 << 20).await;
        }
        assert_eq!(began.elapsed().as_secs(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quota_serves_transfers_in_order() {
        let (quota, mut transfers) = (Arc::new(Quota::new()), tokio::task::JoinSet::new());
        quota.set(1 << 20);
        for number in 0..8 {
            let quota = quota.clone();
            transfers.spawn(async move {
                quota.take(2 << 20).await;
                number
            });
            // With these arrivals, the order of the timers differs from that of the transfers.
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
        assert_eq!(transfers.join_all().await, Vec::from_iter(0..8));
    }

    #[tokio::test(start_paused = true)]
    async fn the_pace_delays_only_new_objects_and_follows_the_backlog() {
        let store = Arc::new(object_store::memory::InMemory::new());
        let bucket = Bucket::new(store, "test".into(), "".into());
        bucket.set_pace(1 << 20);
        bucket.pace(60 << 20).await;
        let mut next = std::pin::pin!(bucket.pace(1 << 20));
        let wait = Duration::from_secs(10);
        assert!(timeout(wait, &mut next).await.is_err());
        let put = bucket.put("prepared", vec![vec![0; 1 << 20].into()]);
        assert_eq!(timeout(wait, put).await, Ok(Ok(())));
        bucket.set_pace(64 << 20);
        assert!(timeout(wait, next).await.is_ok());
    }
}
