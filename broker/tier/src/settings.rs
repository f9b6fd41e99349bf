//! Opens the bucket that a broker's configuration names. The keys are those of Aiven's plug-in for Kafka.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use ottla_proto::config::{ServerConfig, Values};

use crate::Bucket;

const ENABLE: &str = "remote.log.storage.system.enable";
const BUCKET: &str = "rsm.config.storage.s3.bucket.name";
const ROOT: &str = "rsm.config.storage.root";

type Credentials = fn(AmazonS3Builder) -> AmazonS3Builder;
static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// Sets the source of credentials for a configuration without an access key.
pub fn install_credentials(default_chain: Credentials) {
    CREDENTIALS.get_or_init(|| default_chain);
}

pub fn is_enabled(config: &ServerConfig) -> bool {
    config.values().get(ENABLE) == Some("true")
}

/// Sends no request. `default_root` is created and used if the configuration names no bucket. The error says what to change.
pub fn open(config: &ServerConfig, default_root: Option<PathBuf>) -> Result<Bucket, String> {
    if !is_enabled(config) {
        return Err(format!("{ENABLE} is false"));
    }
    let values = config.values();
    if is_true(values, "rsm.config.encryption.enabled") {
        return Err(
            "rsm.config.encryption.enabled is not supported; use the bucket's default encryption"
                .into(),
        );
    }
    let backend = text(values, "rsm.config.storage.backend.class");
    let backend = backend.and_then(|class| class.rsplit('.').next());
    let prefix = text(values, "rsm.config.key.prefix").unwrap_or_default();
    let prefix = Path::parse(prefix).map_err(|e| format!("rsm.config.key.prefix: {e}"))?;
    let (store, name, root) = match (backend, text(values, BUCKET), text(values, ROOT)) {
        (None, Some(_), Some(_)) => return Err(format!("set either {BUCKET} or {ROOT}")),
        (None | Some("S3Storage"), Some(bucket), _) => s3(values, bucket)?,
        (None | Some("FileSystemStorage"), _, Some(root)) => directory(root.into())?,
        (Some("S3Storage"), None, _) => return Err(format!("{BUCKET} is not set")),
        (None | Some("FileSystemStorage"), ..) => {
            let root = default_root.ok_or(format!("neither {BUCKET} nor {ROOT} is set"))?;
            let created = std::fs::create_dir_all(&root);
            created.map_err(|e| format!("cannot create {}: {e}", root.display()))?;
            directory(root)?
        }
        (Some(other), ..) => {
            return Err(format!(
                "the storage backend {other} is not supported; use S3Storage or FileSystemStorage"
            ));
        }
    };
    let name = match prefix.as_ref() {
        "" => name,
        prefix => format!("{name}/{prefix}"),
    };
    let mut bucket = Bucket::new(store, name, prefix);
    bucket.root = root;
    Ok(bucket)
}

fn text<'a>(values: &'a Values, key: &str) -> Option<&'a str> {
    values.get(key).filter(|value| !value.is_empty())
}

fn is_true(values: &Values, key: &str) -> bool {
    text(values, key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// A store, its name, and its directory if it is one.
type Named = (Arc<dyn ObjectStore>, String, Option<PathBuf>);

fn directory(root: PathBuf) -> Result<Named, String> {
    let name = root.display().to_string();
    let store = LocalFileSystem::new_with_prefix(&root).ok();
    let store = store
        .filter(|_| root.is_dir())
        .ok_or(format!("{ROOT}: {name} is not a directory"))?;
    let store = store.with_fsync(true).with_automatic_cleanup(true);
    Ok((Arc::new(store), name, Some(root)))
}

fn s3(values: &Values, bucket: &str) -> Result<Named, String> {
    let text = |key: &str| text(values, &format!("rsm.config.storage.{key}"));
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    if let Some(region) = text("s3.region") {
        builder = builder.with_region(region);
    }
    // Both become parts of the host name.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let mut names = [bucket].into_iter().chain(text("s3.region"));
    if let Some(name) = names.find(|name| !name.chars().all(is_plain)) {
        return Err(format!(
            "a bucket or region may contain only letters, digits, -, _ and ., unlike {name}"
        ));
    }
    let mut options = ClientOptions::new().with_timeout_disabled();
    // With a custom endpoint, the library always puts the bucket in the path.
    match text("s3.endpoint.url") {
        Some(url) => {
            let rest = url.strip_prefix("http://").or(url.strip_prefix("https://"));
            let is_valid = |rest: &str| rest.chars().all(|c| is_plain(c) || ":/[]".contains(c));
            if !rest.is_some_and(|rest| !rest.is_empty() && is_valid(rest)) {
                return Err(
                    "rsm.config.storage.s3.endpoint.url must be http(s)://HOST[:PORT]".into(),
                );
            }
            options = options.with_allow_http(url.starts_with("http:"));
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, url.trim_end_matches('/'));
        }
        None => {
            let keys = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
            let inherited = keys.iter().find_map(|key| builder.get_config_value(key));
            let in_path = is_true(values, "rsm.config.storage.s3.path.style.access.enabled")
                || inherited.is_some()
                || bucket.contains('.');
            options =
                options.with_allow_http(inherited.is_some_and(|url| url.starts_with("http:")));
            builder = builder.with_virtual_hosted_style_request(!in_path);
        }
    }
    builder = match (text("aws.access.key.id"), text("aws.secret.access.key")) {
        (Some(id), _) if id.chars().any(char::is_control) => {
            return Err("rsm.config.storage.aws.access.key.id has a control character".into());
        }
        (Some(id), Some(secret)) => {
            let credential = object_store::aws::AwsCredential {
                key_id: id.to_owned(),
                secret_key: secret.to_owned(),
                token: None,
            };
            let provider = object_store::StaticCredentialProvider::new(credential);
            builder.with_credentials(Arc::new(provider))
        }
        (None, None) => CREDENTIALS.get().ok_or("there are no AWS credentials")?(builder),
        _ => {
            return Err(
                "set both rsm.config.storage.aws.access.key.id and rsm.config.storage.aws.secret.access.key".into(),
            );
        }
    };
    let retry = RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(5),
        ..RetryConfig::default()
    };
    let built = builder
        .with_client_options(options)
        .with_retry(retry)
        .build();
    let store = built.map_err(|error| format!("invalid S3 settings: {error}"))?;
    Ok((Arc::new(store), format!("s3://{bucket}"), None))
}
