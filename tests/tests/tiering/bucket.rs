//! The object store of a test, inspected without the broker.

use std::fs;
use std::path::Path;

use ottla_tests::broker::Broker;
use tempfile::TempDir;

use super::{Log, wait_for};
use crate::connect::seaweed::{ACCESS_KEY, SECRET_KEY, Seaweed};

pub const ROOT: &str = "rsm.config.storage.root";
pub const ENDPOINT: &str = "rsm.config.storage.s3.endpoint.url";

pub enum Bucket {
    Directory(TempDir),
    S3(Box<Seaweed>),
}

/// A data object or an index page, as its name describes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    pub start: i64,
    /// The offset after its last record.
    pub end: i64,
    pub key: String,
}

impl Object {
    fn parse(key: String) -> Object {
        let (_, name) = key.rsplit_once('/').expect("a directory");
        let mut numbers = name.split('-').map(|number| number.parse().expect(name));
        let (start, end) = (numbers.next().expect(name), numbers.next().expect(name));
        Object { start, end, key }
    }

    pub fn is_page(&self) -> bool {
        self.key.ends_with(".index")
    }
}

impl Bucket {
    pub fn directory() -> Bucket {
        Bucket::Directory(tempfile::tempdir().expect("a directory"))
    }

    pub fn s3() -> Bucket {
        Bucket::S3(Box::new(Seaweed::start()))
    }

    pub fn path(&self) -> &Path {
        match self {
            Bucket::Directory(directory) => directory.path(),
            Bucket::S3(_) => panic!("not a directory"),
        }
    }

    pub fn seaweed(&self) -> &Seaweed {
        match self {
            Bucket::Directory(_) => panic!("not on SeaweedFS"),
            Bucket::S3(seaweed) => seaweed,
        }
    }

    /// The broker keys that name this bucket.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let Bucket::S3(seaweed) = self else {
            return vec![(ROOT, self.path().display().to_string())];
        };
        let settings = [
            (ENDPOINT, &*seaweed.endpoint()),
            ("rsm.config.storage.s3.bucket.name", &seaweed.bucket),
            ("rsm.config.storage.s3.region", "us-east-1"),
            ("rsm.config.storage.s3.path.style.access.enabled", "true"),
            ("rsm.config.storage.aws.access.key.id", ACCESS_KEY),
            ("rsm.config.storage.aws.secret.access.key", SECRET_KEY),
        ];
        settings.map(|(key, value)| (key, value.to_owned())).into()
    }

    /// Takes effect at the broker's next start.
    pub fn configure(&self, broker: &mut Broker) {
        for (key, value) in self.settings() {
            broker.set(key, &value);
        }
        broker.set_environment("AWS_EC2_METADATA_DISABLED", "true");
    }

    /// The names of all objects, sorted.
    pub fn keys(&self) -> Vec<String> {
        if let Bucket::S3(seaweed) = self {
            return seaweed.list();
        }
        let (mut keys, mut directories) = (Vec::new(), vec![self.path().to_owned()]);
        while let Some(directory) = directories.pop() {
            // A broker may remove the directory meanwhile.
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let path = entry.path();
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(path);
                } else {
                    let key = path.strip_prefix(self.path()).expect("inside the root");
                    keys.push(key.display().to_string());
                }
            }
        }
        keys.sort();
        keys
    }

    pub fn read(&self, key: &str) -> Vec<u8> {
        match self {
            Bucket::Directory(_) => fs::read(self.path().join(key)).expect(key),
            Bucket::S3(seaweed) => seaweed.read(key),
        }
    }

    pub fn write(&self, key: &str, bytes: &[u8]) {
        match self {
            Bucket::Directory(_) => fs::write(self.path().join(key), bytes).expect(key),
            Bucket::S3(seaweed) => seaweed.overwrite(key, bytes),
        }
    }

    pub fn remove(&self, key: &str) {
        match self {
            Bucket::Directory(_) => fs::remove_file(self.path().join(key)).expect(key),
            Bucket::S3(seaweed) => seaweed.delete(key),
        }
    }

    /// Whether a file in the directory contains the start of this record's value.
    pub fn has_record(&self, log: &Log, offset: i64) -> bool {
        let label = log.label(offset);
        let mut files = self.keys().into_iter().map(|key| self.path().join(key));
        files.any(|file| {
            // A broker may remove the file meanwhile.
            String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).contains(&label)
        })
    }

    /// Everything stored for the topic, under any cluster's name, by offset.
    pub fn objects(&self, log: &Log) -> Vec<Object> {
        let directory = format!("/topics/{}/", log.id);
        let mut keys = self.keys();
        keys.retain(|key| key.contains(&directory));
        let mut objects: Vec<_> = keys.into_iter().map(Object::parse).collect();
        objects.sort();
        objects
    }

    pub fn data_objects(&self, log: &Log) -> Vec<Object> {
        let mut objects = self.objects(log);
        objects.retain(|object| !object.is_page());
        objects
    }

    /// Waits until each offset from `start` to the log's end is in exactly one data object, and no other
    /// data object exists. The first may begin before `start`. Returns them.
    pub async fn wait_for_exactly(&self, log: &Log, start: i64) -> Vec<Object> {
        wait_for("objects without a gap or an orphan", async || {
            let objects = self.data_objects(log);
            let is_exact = match (objects.first(), objects.last()) {
                (Some(first), Some(last)) => {
                    (first.start..first.end).contains(&start)
                        && objects.windows(2).all(|pair| pair[0].end == pair[1].start)
                        && last.end == log.end
                }
                _ => false,
            };
            match is_exact {
                true => Ok(objects),
                false => Err(format!("{start}..{}: {objects:#?}", log.end)),
            }
        })
        .await
    }
}
