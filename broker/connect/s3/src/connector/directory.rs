//! A bucket in a local directory: `store.url=file:///DIRECTORY`.
//!
//! The sink needs conditional writes with metadata and sorted listings, which `object_store`'s own file system lacks.
//! An object is the plain file `DIRECTORY/BUCKET/KEY`. Its metadata is a file below `DIRECTORY/.ottla`, which is also the
//! lock of its writers. The object gets its name only when both are synced.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::PathBuf;
use std::{fmt, path};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use ottla_connect::audit::hex;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::egress_policy::Guard;
use sha2::{Digest, Sha256};

pub const SCHEME: &str = "file://";
const METADATA: &str = ".ottla";
const METADATA_BYTES_MAX: u64 = 64 << 10;
const CHUNK_BYTES: u64 = 1 << 20;

/// The name of a bucket in URLs and plans. That of a local one is its absolute path.
pub fn bucket_name(endpoint: Option<&str>, bucket: &str) -> String {
    match endpoint.and_then(|url| url.strip_prefix(SCHEME)) {
        Some(root) => format!("{}/{bucket}", root.trim_end_matches('/')),
        None => bucket.to_owned(),
    }
}

/// The URL of a bucket with a name from [`bucket_name`].
pub fn bucket_url(name: &str) -> String {
    let scheme = if name.starts_with('/') {
        SCHEME
    } else {
        "s3://"
    };
    format!("{scheme}{name}")
}

#[derive(Clone, Debug)]
pub struct Directory {
    root: PathBuf,
    bucket: String,
}

impl Directory {
    /// Refuses a directory that the worker does not list. Nothing is read or created.
    pub fn new(root: &str, bucket: &str, guard: &Guard) -> Result<Directory, ConnectError> {
        let root = PathBuf::from(root);
        if !root.is_absolute() {
            return Err(ConnectError::config(format!(
                "{SCHEME} must be followed by an absolute path, as in {SCHEME}/var/lib/archive"
            )));
        }
        if !guard
            .archive_directories
            .iter()
            .any(|allowed| path::Path::new(allowed) == root)
        {
            return Err(ConnectError::config(format!(
                "the worker does not allow the directory {}: list it in the worker's ottla.connect.archive.dirs",
                root.display()
            )));
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_plain)
        {
            return Err(ConnectError::config(format!(
                "the bucket {bucket} must begin with a letter or digit, and may also contain -, _ and ."
            )));
        }
        let bucket = bucket.to_owned();
        Ok(Directory { root, bucket })
    }

    /// A [`Path`] has no `..`, so only a symbolic link could lead out of the directory.
    fn file(&self, key: &Path) -> io::Result<PathBuf> {
        // An unmounted volume must look neither empty nor writable.
        if let Err(error) = fs::metadata(&self.root) {
            return Err(io::Error::other(error));
        }
        let mut file = self.root.clone();
        for part in [self.bucket.as_str()]
            .into_iter()
            .chain(key.as_ref().split('/'))
        {
            file.push(part);
            if file.is_symlink() {
                let why = "symbolic links are not followed";
                return Err(io::Error::new(ErrorKind::InvalidInput, why));
            }
        }
        Ok(file)
    }

    fn metadata_file(&self, key: &Path) -> PathBuf {
        let hash = hex(&Sha256::digest(format!("{}/{key}", self.bucket)));
        self.root.join(METADATA).join(&hash[..2]).join(&hash[2..])
    }

    /// Syncs the directories that lead to a file.
    fn sync_parents(&self, file: &path::Path) -> io::Result<()> {
        let mut parents = (file.ancestors().skip(1)).take_while(|dir| dir.starts_with(&self.root));
        parents.try_for_each(|parent| File::open(parent)?.sync_all())
    }

    /// Returns `false` if the object exists.
    fn create(&self, key: &Path, body: &PutPayload, metadata: &[u8]) -> io::Result<bool> {
        let (file, metadata_file) = (self.file(key)?, self.metadata_file(key));
        for parent in [&file, &metadata_file]
            .into_iter()
            .filter_map(|file| file.parent())
        {
            fs::create_dir_all(parent)?;
        }
        let mut lock = File::options()
            .append(true)
            .create(true)
            .open(&metadata_file)?;
        lock.lock()?;
        if file.is_dir() {
            return Err(ErrorKind::IsADirectory.into());
        }
        let is_new = !file.try_exists()?;
        if is_new {
            lock.set_len(0)?;
            lock.write_all(metadata)?;
            lock.sync_all()?;
            self.sync_parents(&metadata_file)?;
            // The next attempt overwrites what a crash leaves here.
            let upload = metadata_file.with_extension("upload");
            let mut contents = File::create(&upload)?;
            body.iter()
                .try_for_each(|chunk| contents.write_all(chunk))?;
            contents.sync_all()?;
            fs::rename(&upload, &file)?;
        }
        // The writer of an existing object may have crashed before this.
        self.sync_parents(&file)?;
        Ok(is_new)
    }

    fn open(&self, key: &Path) -> io::Result<(File, ObjectMeta, Attributes)> {
        let path = self.file(key)?;
        let found = match fs::metadata(&path) {
            Err(error) if error.kind() != ErrorKind::NotADirectory => return Err(error),
            Ok(found) if found.is_file() => found,
            _ => return Err(ErrorKind::NotFound.into()),
        };
        let mut json = Vec::new();
        match File::open(self.metadata_file(key)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            opened => drop(opened?.take(METADATA_BYTES_MAX).read_to_end(&mut json)?),
        }
        // Without valid metadata, the sink treats the object as another writer's.
        let pairs: BTreeMap<String, String> = serde_json::from_slice(&json).unwrap_or_default();
        let mut attributes = Attributes::new();
        for (name, value) in pairs {
            attributes.insert(Attribute::Metadata(name.into()), value.into());
        }
        Ok((
            File::open(path)?,
            describe(key.clone(), &found)?,
            attributes,
        ))
    }

    /// The objects below `prefix` whose keys sort after `after`, in order.
    fn walk(&self, prefix: Path, after: &Path) -> io::Result<Vec<ObjectMeta>> {
        let is_absent = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        };
        let (mut objects, mut directories) = (Vec::new(), vec![prefix]);
        while let Some(directory) = directories.pop() {
            let entries = match fs::read_dir(self.file(&directory)?) {
                Err(error) if is_absent(&error) => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let key = format!("{directory}/{}", entry.file_name().to_string_lossy());
                let key =
                    Path::parse(key).map_err(|e| io::Error::new(ErrorKind::InvalidInput, e))?;
                if entry.file_type()?.is_dir() {
                    directories.push(key);
                } else if key > *after {
                    match entry.metadata() {
                        Err(error) if is_absent(&error) => {}
                        found => objects.push(describe(key, &found?)?),
                    }
                }
            }
        }
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(objects)
    }

    /// Runs file operations off the reactor. The sink retries only a `Generic` error.
    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        // The key is left out, because it can contain a record's values.
        let path = self.to_string();
        let done = tokio::task::spawn_blocking(move || work(&self)).await;
        done.unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| {
                let source = format!("{path}: {error}").into();
                match error.kind() {
                    ErrorKind::NotFound => Error::NotFound { path, source },
                    ErrorKind::PermissionDenied => Error::PermissionDenied { path, source },
                    ErrorKind::InvalidInput
                    | ErrorKind::InvalidFilename
                    | ErrorKind::AlreadyExists
                    | ErrorKind::IsADirectory
                    | ErrorKind::NotADirectory => Error::NotSupported { source },
                    _ => Error::Generic {
                        store: "directory",
                        source,
                    },
                }
            })
    }
}

fn describe(location: Path, file: &fs::Metadata) -> io::Result<ObjectMeta> {
    Ok(ObjectMeta {
        location,
        last_modified: file.modified()?.into(),
        size: file.len(),
        e_tag: None,
        version: None,
    })
}

fn unsupported<T>(operation: &str) -> Result<T> {
    let source = format!("an archive directory does not support {operation}").into();
    Err(Error::NotSupported { source })
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.root.join(&self.bucket).display().fmt(f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Directory {
    async fn put_opts(
        &self,
        key: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        if options.mode != PutMode::Create {
            return unsupported("overwriting");
        }
        let pairs = options
            .attributes
            .iter()
            .filter_map(|(attribute, value)| match attribute {
                Attribute::Metadata(name) => Some((
                    name.to_string(),
                    serde_json::Value::String(value.to_string()),
                )),
                _ => None,
            });
        let metadata = serde_json::Value::Object(pairs.collect()).to_string();
        let owned = key.clone();
        let create = move |store: &Directory| store.create(&owned, &body, metadata.as_bytes());
        match self.clone().run(create).await? {
            true => Ok(PutResult {
                e_tag: None,
                version: None,
                extensions: Default::default(),
            }),
            false => Err(Error::AlreadyExists {
                path: key.to_string(),
                source: "the file exists".into(),
            }),
        }
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        if options.range.is_some() {
            return unsupported("ranges");
        }
        let key = key.clone();
        let (file, meta, attributes) = self.clone().run(move |store| store.open(&key)).await?;
        let store = self.clone();
        let chunks = stream::try_unfold(file, move |file| {
            store.clone().run(move |_| {
                let mut chunk = Vec::new();
                (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
                Ok((!chunk.is_empty()).then(|| (Bytes::from(chunk), file)))
            })
        });
        Ok(GetResult {
            payload: GetResultPayload::Stream(chunks.boxed()),
            range: 0..meta.size,
            meta,
            attributes,
            extensions: Default::default(),
        })
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        after: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let (prefix, after) = (prefix.cloned().unwrap_or_default(), after.clone());
        let objects = self.clone().run(move |store| store.walk(prefix, &after));
        let objects = stream::once(objects).map_ok(|all| stream::iter(all).map(Ok::<_, Error>));
        objects.try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unsupported("delimiters")
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unsupported("multipart uploads")
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        keys.map(|_| unsupported("deletion")).boxed()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unsupported("copying")
    }
}
