//! A bucket as one worker reaches it: slowly, with lost answers and outages.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::time::{Instant, sleep};

#[derive(Debug)]
pub struct Unreliable {
    pub bucket: Arc<InMemory>,
    /// It refuses every upload.
    pub forbidden: bool,
    pub down: Arc<AtomicBool>,
    pub seed: u64,
    pub began: Instant,
}

fn timeout() -> Error {
    Error::Generic {
        store: "model",
        source: "timed out".into(),
    }
}

impl Unreliable {
    /// Does not depend on the order in which requests are polled.
    fn draw(&self, path: &Path, end: u64) -> u64 {
        // The names of checkpoints have the real time in them.
        let path = Some(path).filter(|path| !path.as_ref().contains("checkpoint"));
        let mut hasher = DefaultHasher::new();
        (self.seed, path, end, self.began.elapsed()).hash(&mut hasher);
        hasher.finish() % end
    }

    async fn reach(&self, path: &Path) -> Result<()> {
        sleep(Duration::from_millis(self.draw(path, 25))).await;
        match self.down.load(Ordering::Relaxed) {
            true => Err(timeout()),
            false => Ok(()),
        }
    }
}

impl std::fmt::Display for Unreliable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an unreliable bucket")
    }
}

#[async_trait::async_trait]
impl ObjectStore for Unreliable {
    async fn put_opts(&self, path: &Path, body: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.reach(path).await?;
        if self.forbidden {
            return Err(Error::PermissionDenied {
                path: path.to_string(),
                source: "AccessDenied".into(),
            });
        }
        let result = self.bucket.put_opts(path, body, opts).await;
        self.reach(path).await?;
        match self.draw(path, 12) {
            0 => Err(timeout()),
            _ => result,
        }
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.bucket.put_multipart_opts(path, opts).await
    }

    async fn get_opts(&self, path: &Path, opts: GetOptions) -> Result<GetResult> {
        self.reach(path).await?;
        self.bucket.get_opts(path, opts).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.bucket.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.bucket.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.bucket.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, opts: CopyOptions) -> Result<()> {
        self.bucket.copy_opts(from, to, opts).await
    }
}
