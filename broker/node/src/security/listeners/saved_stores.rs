//! A copy of this node's dynamic TLS settings in its data directory. A node needs its stores to reach its peers, which
//! is before it has the metadata.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ottla_proto::config::{Origin, ServerConfig};
use ottla_security::SettingsError;

const FILE: &str = "dynamic-tls.json";
const TRUST_STORE: &str = "ssl.truststore.";

type Settings = BTreeMap<String, String>;

/// `config` with the saved settings. `None` if there are none.
pub fn apply(config: &ServerConfig) -> Result<Option<ServerConfig>, String> {
    let path = config.log_dir.join(FILE);
    let failed = |error: &dyn Display| {
        format!(
            "{}: {error}. Repair this file, or delete it to start with the static stores",
            path.display()
        )
    };
    let saved = read(&path).map_err(|error| failed(&error))?;
    let apply = || config.with_dynamic(&Settings::new(), &saved);
    let applied = (!saved.is_empty()).then(apply).transpose();
    applied.map_err(|error| failed(&error))
}

/// The saved keys of a data directory, if they can be read.
pub fn keys(directory: &Path) -> impl Iterator<Item = String> {
    read(&directory.join(FILE)).unwrap_or_default().into_keys()
}

/// Deletes the saved settings of a data directory. They are saved again once the node has the metadata.
pub fn delete(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(FILE)) {
        Err(error) if error.kind() == NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(directory)?.sync_all()),
    }
}

fn dynamic(config: &ServerConfig) -> impl Iterator<Item = (String, String)> {
    super::tls_settings(config)
        .filter(|(_, setting)| setting.origin == Origin::DynamicBroker)
        .map(|(key, setting)| (key.to_owned(), setting.value.clone()))
}

/// The dynamic settings of the trust stores.
pub fn trust(config: &ServerConfig) -> Settings {
    let trust = dynamic(config).filter(|(key, _)| key.contains(TRUST_STORE));
    trust.collect()
}

/// The TLS settings of `base`, but with the trust stores of `wanted`. An unusable key store must not keep a removed CA
/// trusted.
pub fn with_trust_of(
    base: &ServerConfig,
    wanted: &ServerConfig,
) -> Result<ServerConfig, SettingsError> {
    let others = dynamic(base).filter(|(key, _)| !key.contains(TRUST_STORE));
    let settings = others.chain(trust(wanted)).collect();
    let mixed = base.with_dynamic(&Settings::new(), &settings);
    mixed.map_err(|error| SettingsError(error.to_string()))
}

/// Why a node does not start with a trust store that a dynamic one has replaced.
pub fn refusal(config: &ServerConfig, cause: &SettingsError) -> SettingsError {
    SettingsError(format!(
        "cannot use the dynamic TLS settings: {cause}. A dynamic trust store is never replaced by the static one, \
         which may trust a removed CA. Put a valid store at that path. If the dynamic keys no longer exist, delete {}",
        config.log_dir.join(FILE).display()
    ))
}

/// Saves the dynamic TLS settings of `config`, if they have changed. Unless they are usable, the saved key stores stay:
/// a start has no working certificate to compare them with. Blocks on the disk.
pub(super) fn save(config: &ServerConfig, is_usable: impl FnOnce() -> bool) {
    let mut settings: Settings = dynamic(config).collect();
    let path = config.log_dir.join(FILE);
    let saved = read(&path).ok();
    if saved.as_ref() != Some(&settings) && !is_usable() {
        settings = saved.clone().unwrap_or_default();
        settings.retain(|key, _| !key.contains(TRUST_STORE));
        settings.extend(trust(config));
    }
    if saved.as_ref() == Some(&settings) {
        return;
    }
    if let Err(error) = write(&path, &settings) {
        tracing::warn!(path = %path.display(), %error, "failed to save the dynamic TLS settings for the next start");
    }
}

fn read(path: &Path) -> io::Result<Settings> {
    match fs::read(path) {
        // The parser's error could quote a password.
        Ok(bytes) => {
            serde_json::from_slice(&bytes).map_err(|_| io::Error::other("the file is malformed"))
        }
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Settings::new()),
        Err(error) => Err(error),
    }
}

fn write(path: &Path, settings: &Settings) -> io::Result<()> {
    let draft = path.with_extension("tmp");
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&draft)?;
    file.write_all(&serde_json::to_vec(settings)?)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}
